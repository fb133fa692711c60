//! Warns if voters share a processor, because one physical attack then compromises all of them.

use crate::operate::findings::Finding;
use std::collections::BTreeMap;
use synod_api::Client;
use synod_api::types::{MemberVerdict, Members};

const NAME: &str = "processors";
const REMEDY: &str = "Move each voter to its own host. Until then, clients with signer_quorum count them as one signer.";

/// `None` with fewer than two voters.
pub(super) async fn look(node: &Client, members: &Members) -> Option<Finding> {
    let mut voters = Vec::new();
    for member in members.members.iter().filter(|member| member.seated) {
        let path = format!("/members/{}/verdict", member.token_id);
        let verdict: MemberVerdict = node.get(&path).await.unwrap_or_default();
        let mut checks = verdict.checks.into_iter();
        let ppid = checks.find(|it| it.name == "PPID" && it.outcome != "not_reached");
        voters.push((member.token_id, ppid.map(|check| check.found)));
    }
    (voters.len() > 1).then(|| judge(&voters))
}

fn judge(voters: &[(u64, Option<String>)]) -> Finding {
    let mut hosts = BTreeMap::<_, Vec<_>>::new();
    for (token, processor) in voters {
        hosts
            .entry(processor.as_deref())
            .or_default()
            .push(token.to_string());
    }
    let unknown = hosts.remove(&None);
    let shared = hosts.values().filter(|tokens| tokens.len() > 1);
    let shared = shared.map(|tokens| format!("voters {} share one processor", tokens.join(", ")));
    let shared = Vec::from_iter(shared).join("; ");
    match unknown {
        _ if !shared.is_empty() => Finding::warning(NAME, shared, REMEDY),
        Some(tokens) => Finding::unseen(
            NAME,
            format!(
                "skipped: no verified evidence of node {}",
                tokens.join(", ")
            ),
        ),
        None => Finding::good(NAME, format!("each of {} voters has its own", voters.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_processors_count_as_shared_or_distinct() {
        for (processors, ok, warns) in [
            ("abc", Some(true), false),
            ("a?a", Some(true), true),
            ("a??", None, false),
        ] {
            let known = processors
                .chars()
                .map(|it| (it != '?').then(|| it.to_string()));
            let found = judge(&Vec::from_iter((1..).zip(known)));
            assert_eq!((found.ok, found.remedy.is_some()), (ok, warns), "{found:?}");
        }
    }
}
