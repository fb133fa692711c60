//! The conditions of the contract's allowed hashes: one inside its delay, one that is withdrawn, or an unreadable list.

use synod_api::types::{Admission, Condition, HashState, MemberSoftware};
use synod_attest::date::utc;

/// The most serious one. `None` also if the node does not follow the contract, or has not read it yet.
pub(super) fn condition(admission: &Admission) -> Option<Condition> {
    let own = admission.members.iter().find(|it| it.standing == "self");
    let node = own.map_or_else(
        || "this node".to_owned(),
        |it| format!("node {}", it.token_id),
    );
    if let Some(why) = &admission.error {
        let cause = format!("The contract's allowed hashes cannot be read by {node}: {why}");
        let action = "Use endpoints that serve eth_getLogs for the whole delay. The node's log has the details.";
        return Some(Condition::critical("hashes_unreadable", cause, action));
    }
    let runs = |member: &MemberSoftware, hash: &String| {
        [member.compose_hash.as_ref(), member.image_hash.as_ref()].contains(&Some(hash))
    };
    // The hashes of a new cluster are inside the delay, but they bring no other code.
    let all_run = |hash: &String| {
        let members = admission.members.iter();
        let mut verified = members.filter(|it| it.compose_hash.is_some()).peekable();
        verified.peek().is_some() && verified.all(|it| runs(it, hash))
    };
    let hashes = || admission.hashes.iter();
    if let Some(pending) = hashes().find(|it| it.state == HashState::Pending && !all_run(&it.hash))
    {
        let from = pending
            .effective_at
            .map_or_else(|| "the end of its delay".to_owned(), utc);
        let cause = format!("{} is admitted from {from}", pending.hash);
        let action = "Inspect what it runs, or leave the cluster before then. GET /admission lists all new hashes.";
        return Some(Condition::warning("upgrade_pending", cause, action));
    }
    let own = own?;
    let unlisted = hashes().find(|it| {
        !matches!(it.state, HashState::Allowed | HashState::Pending) && runs(own, &it.hash)
    })?;
    let cause = format!(
        "The membership contract does not accept {node}, which runs {}, so other versions refuse it",
        unlisted.hash
    );
    let action = "Upgrade the node, or allow its compose hash, image and device as in docs/cluster/owner.md.";
    Some(Condition::warning("hash_not_allowed", cause, action))
}
