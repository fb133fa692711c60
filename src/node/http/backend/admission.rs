//! Shows which members reject this node, and how its platform stands under Intel's TCB levels.

use super::NodeBackend;
use crate::observe::status::{Missing, Phase, StatusSnapshot};
use synod_api::types::{AdmissionStatus, Rejection};
use synod_net::links::Notice;
use synod_wire::Token;

const REMEDY: &str = "Run a compose file, dstack image and firmware that the other members' policy allows. See \
    rejected_by in /status for the expected and actual values.";

impl NodeBackend {
    pub(super) fn admission_status(&self) -> AdmissionStatus {
        AdmissionStatus {
            rejected_by: self.rejected_by(),
            tcb: self.metrics.tcb(),
            rollback_tolerance: self.board.rollback_tolerance().to_string(),
        }
    }

    pub(super) fn rejected_by(&self) -> Vec<Rejection> {
        let late = self.late.get();
        let notices = late.map_or_else(Vec::new, |late| late.links.rejected_by());
        let rejection = |(from, Notice([check, expected, found])): (Token, Notice)| Rejection {
            token_id: from.0,
            check,
            expected,
            found,
        };
        notices.into_iter().map(rejection).collect()
    }
}

/// Names the rejection as what a node is waiting for, if it cannot reach a quorum without the members that reject it.
pub(super) fn explain(facts: &mut StatusSnapshot, rejections: &[Rejection]) {
    let (Some(first), Some(view)) = (rejections.first(), &facts.view) else {
        return;
    };
    let rejects = |token: u64| rejections.iter().any(|it| it.token_id == token);
    let voters = view.members.iter().filter(|m| m.active && m.seated);
    let willing = voters.filter(|m| !rejects(m.token.0)).count() as u64;
    let waits = matches!(facts.phase, Phase::Joining | Phase::WaitingForMajority);
    if !waits || willing >= view.quorum() {
        return;
    }
    let nodes = rejections.iter().map(|it| format!("node {}", it.token_id));
    let missing = Missing {
        what: "admission by the other members",
        expected: "evidence that their policy allows".to_owned(),
        found: format!(
            "a rejection by {} (failed check: {})",
            nodes.collect::<Vec<_>>().join(", "),
            first.check
        ),
        remedy: REMEDY.to_owned(),
    };
    (facts.summary, facts.missing) = crate::observe::status::waiting(missing);
}
