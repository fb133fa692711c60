//! The conditions of other members: rejected, down, stopped, or lost for so long that an owner should act.

use std::collections::BTreeMap;
use std::time::Duration;
use synod_api::types::{Condition, Member};
use tokio::time::Instant;

pub(crate) const STOPPED: &str = "member_stopped";
pub(crate) const DAMAGED: &str = "member_damaged";
pub(crate) const LOST: &str = "voter_lost";

pub(super) fn condition(member: &Member) -> Option<Condition> {
    let node = member.token_id;
    // A rejected member looks dead too, but starting it would not help.
    let condition = if member.evidence.standing == "refused" {
        let cause = format!("Node {node} is not admitted: {}", member.evidence.verdict);
        let action = format!(
            "See /members/{node}/verdict. Restart it with code that the policy allows, or deactivate it."
        );
        Condition::warning("member_rejected", cause, action)
    } else if !is_heard(member) {
        let cause = format!(
            "Node {node} is {}: its heartbeats do not arrive",
            member.state
        );
        let action = "Start it, or restore the network. It then catches up by itself.";
        Condition::warning("member_down", cause, action)
    } else {
        return None;
    };
    Some(condition.about(node))
}

fn is_heard(member: &Member) -> bool {
    matches!(member.state.as_str(), "SELF" | "ALIVE")
}

/// A member has reported that its log has stopped.
pub(crate) fn stopped(node: u64) -> Condition {
    let cause =
        format!("The log of node {node} has stopped, so it neither votes nor stores entries");
    let action = format!("The status of node {node} gives the cause and the repair.");
    Condition::critical(STOPPED, cause, action).about(node)
}

/// A member has reported that it has set a damaged log aside, and has not caught up since.
pub(crate) fn damaged(node: u64) -> Condition {
    let cause = format!(
        "Node {node} has set a damaged log aside, and does not vote until it has caught up"
    );
    let action =
        format!("It needs a leader. If none is elected, follow the status of node {node}.");
    Condition::warning(DAMAGED, cause, action).about(node)
}

/// `place` is the options that name the contract.
pub(crate) fn lost(node: u64, after: Duration, place: &str) -> Condition {
    let cause = format!(
        "Node {node} has been down for over {} s. While it is one of three voters, a crash of another node can stop \
         writes until an owner runs synod recover",
        after.as_secs()
    );
    let action = format!(
        "Start it. If it will not return soon, deactivate it now, while the other two have a quorum, and soon add a new \
         node, because two voters survive no failure: synod contract deactivate {node} {place}"
    );
    Condition::warning(LOST, cause, action).about(node)
}

/// Since when each silent voter has been silent, and in which incarnation. A new registration is a sign of life.
#[derive(Default)]
pub(crate) struct Absences(BTreeMap<(u64, u64), Instant>);

impl Absences {
    /// The one voter of three that has been silent for `after`. A deactivation needs the other two, and helps only them.
    pub(crate) fn lost_voter(
        &mut self,
        members: &[Member],
        after: Duration,
        now: Instant,
    ) -> Option<u64> {
        let voters = || members.iter().filter(|it| it.seated);
        let silent = || voters().filter(|it| !is_heard(it));
        let since = |it: &Member| {
            let key = (it.token_id, it.incarnation);
            (key, self.0.get(&key).copied().unwrap_or(now))
        };
        self.0 = silent().map(since).collect();
        let working = voters().filter(|it| is_heard(it) && !it.muted).count();
        let voter = silent()
            .next()
            .filter(|_| voters().count() == 3 && working == 2)?;
        let is_lost = voter.evidence.standing != "refused"
            && now - self.0[&(voter.token_id, voter.incarnation)] >= after;
        is_lost.then_some(voter.token_id)
    }
}
