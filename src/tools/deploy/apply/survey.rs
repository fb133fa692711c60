//! Asks every node of the file how it is.

use crate::cluster::Cluster;
use crate::nodes;
use anyhow::Result;
use std::collections::BTreeMap;
use synod_api::client::Client;
use synod_api::types::Status;

pub(super) const ALL_LOST: &str = "every node has lost its disk. To restore a backup, run `synod deploy --restore`. To \
    start with an empty log instead, run `synod recover` (docs/cluster/recover.md)";

pub(super) type Statuses = BTreeMap<u64, Status>;

pub(super) fn client(cluster: &Cluster<'_>, node: u64) -> Result<Client> {
    // A node that has left the file can still be a voter.
    let wanted = cluster.spec.nodes.get(&node);
    let index = wanted.and_then(|it| cluster.journal.find(node, &it.host));
    let url = index.and_then(|it| cluster.journal.cvms[it].url.as_deref());
    nodes::client(cluster.folder, url)
}

pub(super) async fn statuses(cluster: &Cluster<'_>) -> Result<Statuses> {
    let mut all = Statuses::new();
    for &node in cluster.spec.nodes.keys() {
        all.insert(node, client(cluster, node)?.status().await?);
    }
    Ok(all)
}

pub(super) fn has_recovered(all: &Statuses) -> bool {
    all.values().any(|it| it.is_leader && it.takes_writes)
}

pub(super) async fn all_logs_are_lost(cluster: &Cluster<'_>) -> bool {
    let is_lost = |it: &Status| nodes::waits_for_log(it) && it.log.position.index == 0;
    statuses(cluster)
        .await
        .is_ok_and(|all| all.values().all(is_lost))
}
