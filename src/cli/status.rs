//! One-line summaries of a node's `/status`.

use serde_json::Value;

/// One sentence; it changes when something has happened.
pub(crate) fn line(node: u64, status: &Value) -> String {
    let phase = status["phase"].as_str().unwrap_or("?").replace('_', " ");
    let leader = status["leader_token"].as_u64();
    // whom the contract elected last leads nobody while something is missing
    let missing = status["missing"].as_array();
    match leader.filter(|_| missing.is_none_or(Vec::is_empty)) {
        Some(leader) => format!(
            "node {node}: {phase}, term {}: node {leader} leads",
            status["term"]
        ),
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
