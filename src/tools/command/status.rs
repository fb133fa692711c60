//! One-line summaries of a node's `/status`.

use std::time::Duration;
use synod_api::types::Status;

/// A node has its status in memory, so a node that takes longer is stuck.
pub const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// The node's phase and leader in one line.
pub fn line(status: &Status) -> String {
    let (node, phase) = (status.token_id, status.phase.replace('_', " "));
    // While the node waits for something, the last elected leader may not be leading.
    match status.leader_token.filter(|_| status.missing.is_empty()) {
        Some(leader) => format!(
            "node {node}: {phase}, {}: node {leader} leads",
            term(status, leader)
        ),
        None => format!("node {node}: {phase}"),
    }
}

/// Names the term of `leader`. After a fast election, the log's term is still that of an earlier leader.
pub fn term(status: &Status, leader: u64) -> String {
    let term = status.log_terms.last().map_or(status.term, |it| it.term);
    let mut leaders = status.log_terms.iter().filter(|it| it.term == term);
    match leaders.all(|it| it.leader == leader) {
        true => format!("term {term}"),
        false => "between terms".to_owned(),
    }
}

/// Describes how often owners ran `synod recover`, or returns `None` if they never did.
pub fn recoveries(times: u64) -> Option<String> {
    let how_often = match times {
        0 => return None,
        1 => "once".to_owned(),
        more => format!("{more} times"),
    };
    Some(format!("owners accepted a loss of log entries {how_often}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_is_shown_only_with_the_leader_that_it_elected() {
        let golden = include_str!("../../../tests/golden/status.json");
        let mut status: Status = serde_json::from_str(golden).unwrap();
        let mut next = status.log_terms[0].clone();
        status.term = 2;
        assert_eq!(term(&status, 3), "term 1");
        for (number, shown) in [(1, "between terms"), (2, "term 2")] {
            (next.term, next.leader) = (number, 2);
            status.log_terms.push(next.clone());
            assert_eq!(term(&status, 2), shown);
        }
    }
}
