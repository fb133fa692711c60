//! One-line summaries of a node's `/status`.

use synod_api::types::Status;

/// The node's phase and leader in one line.
pub(crate) fn line(status: &Status) -> String {
    let (node, term, phase) = (status.token_id, status.term, status.phase.replace('_', " "));
    // While the node waits for something, the last elected leader may not be leading.
    match status.leader_token.filter(|_| status.missing.is_empty()) {
        Some(leader) => format!("node {node}: {phase}, term {term}: node {leader} leads"),
        None => format!("node {node}: {phase}"),
    }
}

/// Describes how often owners ran `synod recover`, or returns `None` if they never did.
pub(crate) fn recoveries(times: u64) -> Option<String> {
    let how_often = match times {
        0 => return None,
        1 => "once".to_owned(),
        more => format!("{more} times"),
    };
    Some(format!("owners accepted a loss of log entries {how_often}"))
}
