//! Quotas that the contract's owner sets.

use super::*;
use synod_kv::{NamespaceCommand, Namespaces, QuotaDecision};

const MIB: u64 = 1 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn the_owners_quotas_outlast_the_leader_and_size_the_clients_memory() {
    let mut cluster = Cluster::with(|it| it.quota_bytes = MIB * it.token.0).await;
    let decision = NamespaceCommand::DecideQuotas(QuotaDecision {
        number: 1,
        shared_bytes: 700 * MIB,
        app_bytes: 5 * MIB,
        all_apps_bytes: 300 * MIB,
        signature: Vec::new(),
    });
    let namespaces: Handle<Namespaces> = cluster.node(3).log.handle();
    namespaces.submit(decision).await.unwrap().unwrap();
    let is_decided =
        |it: Metrics| (it.quota_bytes, it.namespaces_quota_bytes) == (700 * MIB, 300 * MIB);
    for node in cluster.clients.values() {
        node.until("the owner's quotas apply", is_decided).await;
        let memory_bytes = || node.etcd.shared().admission.memory_bytes() as u64;
        eventually("clients get the rest", || memory_bytes() == 24 * MIB).await;
    }
    cluster.fail_over(2).await;
    let leader = cluster.node(2);
    leader.put("a", "").await;
    let next = leader.log.root().0 + 1;
    let written = leader.log.wait_applied(next, 3 * crate::shared::TICK).await;
    assert!(written.is_err() && is_decided(leader.etcd.metrics()));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_voter_has_to_confirm_that_quotas_fit() {
    let cluster = Cluster::start().await;
    for node in cluster.clients.values() {
        eventually("it has the log", || node.etcd.shared().log.get().is_some()).await;
    }
    let (asking, small) = (cluster.node(2).etcd, cluster.node(3).view);
    small.memory_bytes.store(100 * MIB, Ordering::SeqCst);
    assert_eq!(asking.check_quotas(50 * MIB, 40 * MIB).await, Ok(()));
    let too_small = QuotaObstacle::TooSmall(Token(3), "too small".to_owned());
    assert_eq!(
        asking.check_quotas(50 * MIB, 60 * MIB).await,
        Err(too_small)
    );
    cluster.world.links.cut.lock().unwrap().insert(3);
    let silent = QuotaObstacle::Silent(Token(3));
    assert_eq!(asking.check_quotas(MIB, MIB).await, Err(silent));
    cluster.end().await;
}
