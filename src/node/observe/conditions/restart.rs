//! The one answer to "is it safe to restart this member?".
//!
//! A restart is safe if the other voters keep writing without the member, and can admit its new session. A restart may
//! also be the repair, so trouble that only the member has, and that new options can end, is a warning.

use std::collections::BTreeMap;
use synod_api::types::{Condition, MemberVersion, Restart, UpgradeStatus};
use synod_log::format::audit::Health;

/// A restart pays for a registration, which costs about as much as an election, and may have to pay for an election.
const RESTART_ELECTIONS: u64 = 2;

/// What the members have reported. A member of an older release reports nothing, and is assumed to be well.
#[derive(Default)]
pub(crate) struct Reports {
    pub health: BTreeMap<u64, Health>,
    /// Members that did not respond, although their heartbeats may arrive.
    pub silent: Vec<u64>,
    pub strict_signing: bool,
}

/// The answer that the node has given for `member`. That of an older release is worked out from its list of members.
pub fn answer(status: &UpgradeStatus, member: &MemberVersion) -> Restart {
    let derived = || Reports::default().judge(&status.members, member);
    member.restart.clone().unwrap_or_else(derived)
}

impl Reports {
    pub(crate) fn judge(&self, members: &[MemberVersion], member: &MemberVersion) -> Restart {
        if !member.voter {
            return Vec::new().into();
        }
        let voters = members.iter().filter(|it| it.voter);
        let others: Vec<_> = voters.filter(|it| it.token_id != member.token_id).collect();
        if !member.leader && !others.iter().any(|it| it.leader && self.is_ready(it)) {
            let action = "Wait for one. If that lasts, the nodes' conditions give the cause.";
            return vec![Condition::critical(
                "no_leader",
                "The cluster has no working leader",
                action,
            )]
            .into();
        }
        // The cluster already does without it.
        if !member.caught_up {
            return Vec::new().into();
        }
        let mut all = Vec::from_iter(self.quorum(&others));
        if all.iter().all(|it| !it.is_critical()) {
            all.extend(self.chain(&others));
            all.extend(self.signing(member, &others));
            all.extend(self.election_gas(&others));
        }
        all.extend(self.own(member.token_id, others.len()));
        all.into()
    }

    fn is_ready(&self, member: &MemberVersion) -> bool {
        member.caught_up
            && !self.silent.contains(&member.token_id)
            && self.reports(member, |it| !it.stopped)
    }

    fn reports(&self, member: &MemberVersion, is_well: impl Fn(&Health) -> bool) -> bool {
        self.health.get(&member.token_id).is_none_or(is_well)
    }

    /// The other voters that are not ready or not well, if fewer than `needed` remain.
    fn lacking(
        &self,
        others: &[&MemberVersion],
        needed: usize,
        is_well: impl Fn(&Health) -> bool,
    ) -> Option<String> {
        let failing = others
            .iter()
            .filter(|it| !self.is_ready(it) || !self.reports(it, &is_well));
        let names: Vec<_> = failing.map(|it| format!("node {}", it.token_id)).collect();
        (others.len() - names.len() < needed).then(|| names.join(" and "))
    }

    fn quorum(&self, others: &[&MemberVersion]) -> Option<Condition> {
        if let Some(nodes) = self.lacking(others, needed(others), |_| true) {
            let cause = format!("The other voters have no quorum. Down or recovering: {nodes}");
            let action = "Start them or wait until they have caught up. Deactivate a voter that is lost for good.";
            return Some(Condition::critical("no_quorum", cause, action));
        }
        let cause = "Writes stop during the restart, because there are fewer than three voters";
        (others.len() < 2)
            .then(|| Condition::warning("writes_stop", cause, "Add voters to avoid that."))
    }

    /// A node learns of a new session from the chain, and the leader may need a new term before it serves one.
    fn chain(&self, others: &[&MemberVersion]) -> Option<Condition> {
        let leader = others
            .iter()
            .find(|it| it.leader && !self.reports(it, |it| it.reads_chain));
        let nodes = self
            .lacking(others, needed(others), |it| it.reads_chain)
            .or_else(|| Some(format!("node {}, the leader", leader?.token_id)))?;
        let cause =
            format!("The other voters could not admit the new session. Without the chain: {nodes}");
        let action = "Repair their RPC endpoints. If they need other ones, restart them first, or all nodes at once if \
            they are a majority.";
        Some(Condition::critical("peers_without_chain", cause, action))
    }

    /// A member that does not sign has no confirmation to lose.
    fn signing(&self, member: &MemberVersion, others: &[&MemberVersion]) -> Option<Condition> {
        if !self.strict_signing || !self.reports(member, |it| it.signs) {
            return None;
        }
        let nodes = self.lacking(others, needed(others), |it| it.signs)?;
        let cause = format!(
            "Too few voters could confirm its log, so it would not sign again. Not signing: {nodes}"
        );
        let action = "Wait until they sign. `synod status` on each says what it waits for.";
        Some(Condition::critical("not_signing", cause, action))
    }

    fn election_gas(&self, others: &[&MemberVersion]) -> Option<Condition> {
        let nodes = self.lacking(others, others.len().min(1), |it| {
            it.elections_left != Some(0)
        })?;
        let cause = format!("No other voter can pay for an election. Without gas: {nodes}");
        Some(Condition::critical(
            "no_gas",
            cause,
            "Fund one of them with `synod contract fund`.",
        ))
    }

    /// Why the member itself might not come back.
    fn own(&self, node: u64, others: usize) -> Vec<Condition> {
        let Some(health) = self.health.get(&node) else {
            return Vec::new();
        };
        let is_short = |elections: Option<u64>| elections.is_some_and(|it| it < RESTART_ELECTIONS);
        // With fewer than three voters, writes stop until the member is back.
        let repairable = |code, cause: String, action: &str| match others {
            0 | 1 => Condition::critical(code, cause, action),
            _ => Condition::warning(code, cause, action),
        };
        let mut all = Vec::new();
        if is_short(health.elections_left) {
            let cause = format!("Node {node} cannot pay to register again");
            let action = format!("Fund it first: synod contract fund {node}");
            all.push(Condition::critical("no_gas", cause, action));
        }
        if is_short(health.elections_in_budget) {
            let cause = format!("The gas budget of node {node} does not cover a registration");
            all.push(repairable(
                "gas_budget_spent",
                cause,
                "Refill the budget (docs/cluster/owner.md), or raise it.",
            ));
        }
        if !health.reads_chain {
            let cause = format!("Node {node} cannot reach the chain, which it needs to rejoin");
            all.push(repairable(
                "chain_unreachable",
                cause,
                "Repair its RPC endpoints, or give it other ones.",
            ));
        }
        if health.is_damaged {
            let cause = format!(
                "The log of node {node} is damaged, so after a restart it may be unable to vote without a leader"
            );
            all.push(repairable(
                "log_damaged",
                cause,
                "Wait for the repair. `synod status` on that node says what it needs.",
            ));
        }
        all.into_iter().map(|it| it.about(node)).collect()
    }
}

/// A majority of all voters, or all the others if they are fewer.
fn needed(others: &[&MemberVersion]) -> usize {
    let voters = others.len() + 1;
    others.len().min(voters / 2 + 1)
}
