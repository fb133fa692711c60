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
        let (anchor, node) = (node.anchor.as_ref()?, node.status.token_id);
        Some(if anchor.conflict {
            let detail = format!("the log of node {node} lacks the {} anchored entries", anchor.size);
            Finding::bad(NAME, detail, "Its disk may have been rolled back. See `synod status URL` and docs/anchors.md.")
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
