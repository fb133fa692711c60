//! The check of `synod check` that reports an overdue anchor, and a log that contradicts the anchor.

use super::findings::Finding;
use synod_api::types::FullStatus;

const NAME: &str = "anchor";

/// The first failure among the nodes, or else the first anchor. `None` if no node has an anchor contract.
pub(super) fn look(nodes: &[FullStatus]) -> Option<Finding> {
    // Only the leader knows why anchoring fails.
    let error = nodes
        .iter()
        .find_map(|node| node.anchor.as_ref()?.error.as_deref());
    let findings = nodes.iter().filter_map(|node| {
        let is_level_1 = node.feature_level == Some(1);
        let (anchor, node) = (node.anchor.as_ref()?, node.status.token_id);
        Some(if anchor.conflict {
            let detail = format!("the log of node {node} lacks the {} anchored entries", anchor.size);
            Finding::bad(NAME, detail, "Its disk may have been rolled back. See `synod status URL` and docs/anchors.md.")
        } else if is_level_1 && !anchor.writes_paused {
            let detail = "nothing is anchored at feature level 1";
            Finding::warning(NAME, detail, "Update every node, then run `synod upgrade`.")
        } else if anchor.overdue {
            let why = error.map(|why| format!(": {why}")).unwrap_or_default();
            let detail = format!("node {node} has had unanchored entries for {} s{why}", anchor.unanchored_s);
            Finding::bad(NAME, detail, "Check the leader's gas and RPC endpoints. Its host may be dropping the transactions.")
        } else {
            Finding::good(NAME, format!("{} entries are anchored", anchor.size))
        })
    });
    findings.min_by_key(|finding| finding.ok)
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_api::types::AnchorStatus;

    fn node(level: u8, overdue: bool, conflict: bool) -> FullStatus {
        let mut anchor = AnchorStatus::default();
        (anchor.overdue, anchor.conflict) = (overdue, conflict);
        FullStatus {
            anchor: Some(anchor),
            feature_level: Some(level),
            ..FullStatus::default()
        }
    }

    #[test]
    fn one_failing_node_fails_the_check_and_level_1_only_warns() {
        let outcome =
            |nodes: &[FullStatus]| look(nodes).map(|it| (it.ok == Some(true), it.remedy.is_some()));
        let good = || node(2, false, false);
        assert_eq!(outcome(&[FullStatus::default()]), None);
        assert_eq!(outcome(&[good()]), Some((true, false)));
        assert_eq!(
            outcome(&[good(), node(2, true, false)]),
            Some((false, true))
        );
        assert_eq!(
            outcome(&[good(), node(1, false, true)]),
            Some((false, true))
        );
        assert_eq!(outcome(&[node(1, true, false)]), Some((true, true)));
    }
}
