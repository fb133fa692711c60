//! Says that this node's log is damaged, and what the node is doing about it.

use synod_api::types::Condition;
use synod_cluster::{Cluster, RepairStep};
use synod_log::Log;

pub(super) const CODE: &str = "log_damaged";
/// A finished repair stays listed until this long after the start, because it may take less than a second.
const LISTED_MS: u64 = 600_000;

pub(super) fn condition(now: u64, log: &Log, cluster: &Cluster) -> Option<Condition> {
    let (cause, doing) = match log.damage() {
        Some(what) => (
            format!("The log of this node is damaged: {what}"),
            doing(cluster.repair_step()?, log),
        ),
        None => {
            let what = log.repaired_damage()?;
            let doing = match cluster.mute().may_speak() {
                false => "It votes again once it has fetched the rest of the log from a leader.",
                true if now < LISTED_MS => "It has caught up since.",
                true => return None,
            };
            let cause = format!("This node has set a damaged log aside: {what}");
            (cause, doing.to_owned())
        }
    };
    let action = format!("{doing} Check its disk.");
    Some(Condition::warning(CODE, cause, action))
}

fn doing(step: RepairStep, log: &Log) -> String {
    let text = match step {
        RepairStep::HandingOver => "It is handing its leadership over.",
        RepairStep::WaitingForPeers => {
            "It keeps voting, and repairs the log once the other voters have a quorum without it. Start any that are \
             down, and do not restart this node unless they are lost."
        }
        RepairStep::WaitingForChain => {
            "The repair needs a restart, which waits until the node reaches the chain."
        }
        RepairStep::WaitingForGas => {
            "The repair needs a restart, which waits for gas. Fund the node, or refill its budget (docs/owner.md)."
        }
        RepairStep::WaitingForSpace => &format!(
            "It keeps voting, because the repair lacks disk space. Free or add {} MiB, and do not restart it before that.",
            log.repair_lacks_bytes().div_ceil(1 << 20)
        ),
        RepairStep::Restarting => "It is restarting to repair the log.",
    };
    text.to_owned()
}
