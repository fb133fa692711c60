//! The one list of what is wrong. `/status`, the commands, the console and the alerts all show it.
//!
//! Most conditions are [`derive`](derive())d from the fields of the API.
//! A task that knows more calls `SharedStatus::set_conditions`. A new code needs a row in
//! `docs/cluster/operate.md`, and an entry in `alerting::ALERTS` if it should reach the webhook.

pub(crate) mod alerting;
mod hashes;
pub(crate) mod members;
pub mod restart;
#[cfg(test)]
mod tests;

use super::status::{Missing, Phase};
use crate::clock::unix_seconds;
use synod_api::types::{Admission, Condition, FullStatus, Member, SigningStatus, Status};

pub(crate) const STOPPED_LOG_REMEDY: &str = "If the disk has failed, restart the node on a working disk. If its log has \
    diverged, stop this node, move the `log` directory out of its data directory, and restart it (docs/cluster/operate.md). Keep \
    that directory: it may hold writes that the other nodes lack. Without a shell, replace the node's disk (docs/cluster/alerts.md).";
pub(crate) const FULL_DISK_REMEDY: &str = "Free some disk space, or enlarge the disk (docs/cluster/alerts.md). The node resumes automatically.";
pub(crate) const TCB_REMEDY: &str = "Update the host's firmware, microcode and TDX module, then restart the CVM (docs/cluster/tcb-updates.md).";
pub(crate) const OVERDUE_ANCHOR_REMEDY: &str = "Check anchor.error in the leader's /status, its gas and its RPC endpoints. \
    Its host may be dropping the transactions.";
pub(crate) const ANCHOR_CONFLICT_REMEDY: &str = "The disk may have been rolled back. If the other nodes accept writes, \
    stop this node and move its log directory aside, or replace its disk. Otherwise keep every disk, restart all nodes and \
    follow their /status (docs/cluster/anchors.md).";
pub(crate) const ANCHORED_LOG_REMEDY: &str = "Start the members that still have the current disks. If those are \
    permanently lost and a backup is newer than the remaining disks, restore it (docs/cluster/recover.md). As a last step, the \
    owners of a majority of nodes can accept the data loss with synod recover.";

/// One node's responses to `/status`, `/members` and `/admission`.
pub struct Facts<'a> {
    /// The response to `/status`.
    pub status: &'a FullStatus,
    /// The state of signing, if the node reports it.
    pub signing: Option<&'a SigningStatus>,
    /// The response to `/members`.
    pub members: &'a [Member],
    /// The response to `/admission`.
    pub admission: &'a Admission,
}

/// The conditions that the facts show, the most severe first.
pub fn derive(facts: &Facts) -> Vec<Condition> {
    let (full, status) = (facts.status, &facts.status.status);
    let mut all = Vec::from_iter(availability(status));
    all.extend(facts.signing.into_iter().flat_map(|it| trust(it, status)));
    all.extend(status.alarms.iter().map(|it| alarm(it)));
    all.extend(anchor(full));
    all.extend(hashes::condition(facts.admission));
    all.extend(facts.members.iter().filter_map(members::condition));
    all.extend(chain(status));
    all.extend(registration(facts.members));
    let tcb = full.admission.tcb.as_ref().filter(|it| it.needs_update());
    all.extend(tcb.map(|it| Condition::warning("tcb_update", &it.detail, TCB_REMEDY)));
    all.sort_by_key(|it| it.severity);
    all
}

/// Why this node does not serve. The first cause hides the others, which follow from it.
fn availability(status: &Status) -> Option<Condition> {
    if let Some(why) = &status.log.fault {
        let cause = format!("The log of node {} has stopped: {why}", status.token_id);
        return Some(Condition::critical(
            "log_stopped",
            cause,
            STOPPED_LOG_REMEDY,
        ));
    }
    if let Some(why) = &status.log.full {
        let cause = format!("The disk of node {} is full: {why}", status.token_id);
        return Some(Condition::critical("disk_full", cause, FULL_DISK_REMEDY));
    }
    if let Some(missing) = status.missing.first() {
        let cause = Missing::sentence(&missing.what, &missing.expected, &missing.found);
        let code = waiting_code(&missing.what, &status.phase);
        return Some(Condition::critical(code, cause, &missing.remedy));
    }
    let (phase, summary) = (status.phase.as_str(), &status.summary);
    if phase == Phase::Fenced.name() {
        let action =
            "To make it a member again, its owner has to adopt it (docs/cluster/owner.md).";
        return Some(Condition::critical(phase, summary, action));
    }
    let action = "Wait. If this lasts, read this node's log output and the leader's status.";
    (phase != Phase::Serving.name() && !summary.is_empty())
        .then(|| Condition::warning("starting", summary, action))
}

/// During the start, the phase is the code.
fn waiting_code<'a>(what: &str, phase: &'a str) -> &'a str {
    let running = [Phase::Joining, Phase::ReadOnly, Phase::WaitingForMajority];
    if !running.map(Phase::name).contains(&phase) {
        return phase;
    }
    match what {
        Missing::QUORUM | Missing::LOG_QUORUM => "no_quorum",
        Missing::COLD_START => "cold_start_blocked",
        Missing::LEADER => "no_leader",
        Missing::REPLICATION => "leader_unreachable",
        Missing::ANCHOR => "writes_paused",
        Missing::ANCHORED_LOG => "anchored_log_missing",
        Missing::GAS | Missing::GAS_BUDGET => "no_gas",
        Missing::REGISTRATION => "registration_expired",
        Missing::DISK => "disk_stuck",
        Missing::REPAIR => "log_damaged",
        Missing::RPC | Missing::BLOCKS => "no_chain",
        Missing::ADMISSION => "rejected",
        _ => "writes_stalled",
    }
}

fn trust(signing: &SigningStatus, status: &Status) -> Vec<Condition> {
    let distrusted = signing.distrusted.iter().map(|member| {
        let (cause, action) = split(&member.detail);
        match member.reason.as_str() {
            "contradiction" => Condition::critical("contradiction", cause, action),
            _ => Condition::warning("no_confidence", cause, action),
        }
        .about(member.token_id)
    });
    let is_due = signing.strict && status.phase == Phase::Serving.name();
    let refusal = signing.refusal.as_ref().filter(|_| is_due).map(|why| {
        let cause = format!("Node {} signs no checkpoints: {why}", status.token_id);
        let action = "Restart no other voter until it signs again.";
        Condition::warning("not_signing", cause, action)
    });
    distrusted.chain(refusal).collect()
}

/// A text's first sentence, and the rest.
fn split(text: &str) -> (&str, &str) {
    text.split_once(". ").unwrap_or((text, ""))
}

/// `alarms` holds sentences, in which released nodes mark the store's alarms with these words.
fn alarm(text: &str) -> Condition {
    let (cause, action) = split(text);
    if text.contains("NOSPACE") {
        return Condition::critical("kv_no_space", cause, format!("{action}."));
    }
    if text.contains("memory_full") {
        let node = cause.split(' ').find_map(|word| word.parse().ok());
        let mut condition = Condition::critical("memory_full", cause, format!("{action}."));
        condition.node = node;
        return condition;
    }
    let action = "Its leader may be compromised. GET /proofs returns the entry.";
    Condition::warning("alarm", text, action)
}

fn anchor(full: &FullStatus) -> Option<Condition> {
    let (anchor, node) = (full.anchor.as_ref()?, full.status.token_id);
    if anchor.conflict {
        let cause = format!(
            "The log of node {node} does not contain the entries that are anchored on chain"
        );
        // Without a majority there is no log to fetch, and a recovery may need this one.
        let action = match full.status.phase == Phase::WaitingForMajority.name() {
            true => ANCHORED_LOG_REMEDY,
            false => ANCHOR_CONFLICT_REMEDY,
        };
        return Some(Condition::critical("anchor_conflict", cause, action));
    }
    let cause = "The anchor is overdue, so a rollback of all disks could undo recent writes";
    let action = match &anchor.error {
        Some(why) => {
            format!("Check the leader's gas and RPC endpoints. Its last attempt failed: {why}")
        }
        None => OVERDUE_ANCHOR_REMEDY.to_owned(),
    };
    anchor
        .overdue
        .then(|| Condition::critical("anchor_overdue", cause, action))
}

fn chain(status: &Status) -> Vec<Condition> {
    let node = status.token_id;
    let unreachable = status.chain.why.as_ref().map(|why| {
        let cause = format!("The chain is unreachable from node {node}: {why}");
        let action = "Repair its RPC endpoints. Until then it can neither rejoin after a restart nor admit a node that has \
            restarted.";
        Condition::warning("chain_unreachable", cause, action)
    });
    let gas = status.chain.gas.as_ref().filter(|it| it.low).map(|gas| {
        let cause = format!(
            "The wallet or the gas budget of node {node} is low: it holds {} ether",
            gas.balance
        );
        let action = format!(
            "Add funds with `synod contract fund {node}`, or refill the budget (docs/cluster/owner.md)."
        );
        Condition::warning("gas_low", cause, action)
    });
    unreachable.into_iter().chain(gas).collect()
}

fn registration(members: &[Member]) -> Option<Condition> {
    let own = members.iter().find(|it| it.state == "SELF")?;
    let cause = format!("The registration of node {} has expired", own.token_id);
    let action = "The node registers again by itself. If this lasts, its log output says why.";
    (1..unix_seconds())
        .contains(&own.evidence.registered_until)
        .then(|| Condition::warning("attestation_expires", cause, action))
}
