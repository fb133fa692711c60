//! The check of `synod check` and `synod doctor` that reports hashes inside their delay, and lists that cannot be read.

use super::findings::Finding;
use synod_api::Client;
use synod_api::types::{Admission, HashState};

const NAME: &str = "allowed hashes";

/// The most serious finding among the nodes. `None` if none follows the contract.
pub(super) async fn look(nodes: impl IntoIterator<Item = &Client>) -> Option<Finding> {
    let mut found = Vec::new();
    for node in nodes {
        // A node of release 0.1.0 lacks the route, and another check reports a node that does not answer.
        found.extend(node.admission().await.ok().as_ref().and_then(judge));
    }
    found
        .into_iter()
        .max_by_key(|it| (it.ok == Some(false), it.remedy.is_some()))
}

fn judge(admission: &Admission) -> Option<Finding> {
    let delay_s = admission.delay_s?;
    let own = admission.members.iter().find(|it| it.standing == "self");
    let node = own.map_or_else(
        || "the node".to_owned(),
        |it| format!("node {}", it.token_id),
    );
    if let Some(why) = &admission.error {
        let detail = format!("{node} cannot read the contract's allowed hashes: {why}");
        let remedy = "Use endpoints that serve eth_getLogs for the whole delay. The node's log has the details.";
        return Some(Finding::bad(NAME, detail, remedy));
    }
    let Some(now) = admission.block_time else {
        return Some(Finding::unseen(
            NAME,
            format!("skipped: {node} has not read them yet"),
        ));
    };
    // The hashes of a new cluster are inside the delay, but they bring no other code.
    let all_run = |hash: &String| {
        let mut verified = admission
            .members
            .iter()
            .filter(|it| it.compose_hash.is_some())
            .peekable();
        verified.peek().is_some()
            && verified.all(|it| {
                it.compose_hash.as_ref() == Some(hash) || it.image_hash.as_ref() == Some(hash)
            })
    };
    let mut hashes = admission.hashes.iter();
    if let Some(pending) = hashes.find(|it| it.state == HashState::Pending && !all_run(&it.hash)) {
        let left_s = pending.effective_at.unwrap_or(now).saturating_sub(now);
        let detail = format!("{} is admitted in {left_s} s", pending.hash);
        let remedy = "Inspect what it runs, or leave the cluster before then. GET /admission lists all new hashes.";
        return Some(Finding::warning(NAME, detail, remedy));
    }
    let is_own = |hash: &String| {
        own.is_some_and(|own| {
            [&own.compose_hash, &own.image_hash]
                .iter()
                .any(|it| it.as_ref() == Some(hash))
        })
    };
    let mut hashes = admission.hashes.iter();
    if let Some(unlisted) = hashes
        .find(|it| !matches!(it.state, HashState::Allowed | HashState::Pending) && is_own(&it.hash))
    {
        let detail = format!(
            "the membership contract does not accept {node}, which runs {}, so other versions refuse it",
            unlisted.hash
        );
        let remedy =
            "Upgrade the node, or allow its compose hash, image and device as in docs/owner.md.";
        return Some(Finding::warning(NAME, detail, remedy));
    }
    Some(Finding::good(
        NAME,
        format!("no new one is inside the delay of {delay_s} s"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn finding(state: &str, error: Option<&str>) -> Finding {
        with_peer("cd", state, error)
    }

    fn with_peer(hash: &str, state: &str, error: Option<&str>) -> Finding {
        let admission = json!({
            "delay_s": 60, "block_time": 1_000, "error": error,
            "hashes": [{"kind": "compose", "hash": "ab", "state": state, "effective_at": 1_040}],
            "members": [
                {"token_id": 1, "standing": "self", "compose_hash": "ab"},
                {"token_id": 2, "standing": "admitted", "compose_hash": hash},
            ],
        });
        judge(&serde_json::from_value(admission).unwrap()).unwrap()
    }

    #[test]
    fn pending_and_removed_hashes_warn_and_unreadable_lists_fail() {
        let outcome = |it: Finding| (it.ok, it.remedy.is_some());
        assert_eq!(outcome(finding("allowed", None)), (Some(true), false));
        assert_eq!(outcome(finding("pending", None)), (Some(true), true));
        assert_eq!(
            outcome(with_peer("ab", "pending", None)),
            (Some(true), false)
        );
        assert!(finding("pending", None).detail.contains("40 s"));
        assert_eq!(outcome(finding("removed", None)), (Some(true), true));
        assert_eq!(
            outcome(finding("allowed", Some("timeout"))),
            (Some(false), true)
        );
        assert_eq!(judge(&Admission::default()), None);
    }
}
