//! Chooses the advice for a node that waits for its owner after a loss of data.

use crate::observe::messages;
use synod_election::{Cluster, Health, Loss};

/// `holds_backup` says whether this node has started on a restored log.
pub(super) fn advice(loss: Loss, cluster: &Cluster, holds_backup: bool) -> String {
    let online = cluster
        .peers()
        .filter(|(_, health, ..)| *health != Health::Failed);
    let logs = online.filter_map(|(token, _, _, beat)| Some((beat?.position, token)));
    match (loss, logs.filter(|(end, _)| end.index > 0).max()) {
        (Loss::NoLog, _) if holds_backup => messages::HOLDS_BACKUP.to_owned(),
        (Loss::NoLog, Some((end, peer))) => messages::lost_beside(peer, end.index),
        (Loss::NoLog, None) | (Loss::Short { .. }, _) => messages::lost(loss),
    }
}
