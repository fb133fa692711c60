//! Says that this node's log is damaged, and what the node is doing about it.

use synod_api::types::Condition;
use synod_election::{Cluster, RepairStep};
use synod_log::Log;
use synod_wire::Token;

pub(super) const CODE: &str = "log_damaged";
/// A finished repair stays listed for this long, because it may take less than a second.
const LISTED_MS: u64 = 600_000;

/// It names the node, because `synod check` lists the conditions of all nodes together.
pub(super) fn condition(now: u64, me: Token, log: &Log, cluster: &Cluster) -> Option<Condition> {
    let (cause, doing) = match log.damage() {
        Some(what) => (
            format!("The log of node {me} is damaged: {what}"),
            doing(cluster.repair_step(), log),
        ),
        None => {
            let is_refilling = !cluster.mute().may_speak();
            let (what, doing) = match log.repaired_damage() {
                Some(what) if is_refilling => (
                    what.to_owned(),
                    "It votes again once it has fetched the rest of the log from a leader.",
                ),
                Some(what) if now < LISTED_MS => (what.to_owned(), "It has caught up since."),
                Some(_) | None => {
                    let repaired = log.repaired_in_place();
                    let (what, _) =
                        repaired.filter(|(_, age)| age.as_millis() < LISTED_MS.into())?;
                    (what, "It has repaired the files, and lost nothing.")
                }
            };
            (
                format!("The log of node {me} was damaged: {what}"),
                doing.to_owned(),
            )
        }
    };
    let action = format!("{doing} Check its disk.");
    Some(Condition::warning(CODE, cause, action))
}

fn doing(step: Option<RepairStep>, log: &Log) -> String {
    let Some(step) = step else {
        return "It is fetching the damaged part from its peers.".to_owned();
    };
    let text = match step {
        RepairStep::HandingOver => "It is handing its leadership over.",
        RepairStep::WaitingForPeers => {
            "No peer has supplied the damaged part, and the node keeps voting. Start any voters that are down, and do \
             not restart this node unless they are lost."
        }
        RepairStep::WaitingForChain => {
            "The repair needs a restart, which waits until the node reaches the chain."
        }
        RepairStep::WaitingForGas => {
            "The repair needs a restart, which waits for gas. Fund the node, or refill its budget (docs/cluster/owner.md)."
        }
        RepairStep::WaitingForSpace => &format!(
            "It keeps voting, because the repair lacks disk space. Free or add {} MiB, and do not restart it before that.",
            log.repair_lacks_bytes().div_ceil(1 << 20)
        ),
        RepairStep::Restarting => "It is restarting to repair the log.",
    };
    text.to_owned()
}
