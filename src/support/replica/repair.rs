//! Carries out the core's decisions to restart, because of a damaged log or a false view of the chain.

use crate::host::Host;
use synod_election::{Cluster, Damage, Ended, RepairStep};
use synod_log::Log;

/// Returns the end of this incarnation once it should start again to repair its log, or to forget a false view.
pub(crate) fn advance(cluster: &mut Cluster, log: &Log, host: &dyn Host) -> Option<Ended> {
    if cluster.must_forget_false_view(|| host.affords_restart()) {
        let why = "an RPC endpoint has shown this node an election that the chain does not have";
        tracing::warn!("restarting, because {why}");
        return Some(Ended::Anew(why.to_owned()));
    }
    let has_stopped_raft = log.stop_reason().is_some();
    let damage = log.damage();
    let stopped = (has_stopped_raft && damage.is_some()).then(Default::default);
    cluster.set_damage(
        log.unrepaired_damage()
            .or(stopped)
            .map(|intact_peers| Damage {
                intact_peers,
                has_stopped_raft,
                affords_restart: host.affords_restart(),
                has_space: log.repair_lacks_bytes() == 0,
            }),
    );
    if cluster.should_save_state() {
        log.save_state();
    }
    let what = damage.filter(|_| cluster.repair_step() == Some(RepairStep::Restarting))?;
    log.request_repair();
    tracing::warn!("restarting to repair the damaged log");
    Some(Ended::Anew(format!("the log needs a repair: {what}")))
}
