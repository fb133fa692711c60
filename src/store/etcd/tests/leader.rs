//! The leader's duties: lease expiry, the quota and automatic compaction.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_expires_under_a_new_leader_and_then_nothing_is_written() {
    let mut cluster = Cluster::start().await;
    let node = cluster.node(3);
    let mut watch = node.watch().await;
    watch
        .create(json!({"key": b64("short"), "filters": ["NOPUT"]}))
        .await;
    node.grant(7, 600).await;
    node.try_put("long", "", 7).await.unwrap();
    node.grant(8, 4).await;
    node.try_put("short", "", 8).await.unwrap();
    cluster.fail_over(2).await;
    assert_eq!(
        watch.next().await.events[0].kind,
        pb::EventType::Delete as i32
    );
    assert_eq!(node.keys("long").await, ["long"]);
    let leader = cluster.node(2);
    leader
        .until("the expiry is counted", |it| it.leases_expired == 1)
        .await;

    // On a busy machine one renewal of all leases may still be under way.
    leader.ok("lease/revoke", json!({"ID": 7})).await;
    let applied = leader.log.root().0;
    assert!(
        leader
            .log
            .wait_applied(applied + 2, 5 * crate::shared::TICK)
            .await
            .is_err()
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_compacts_before_the_quota_is_reached() {
    const QUOTA_BYTES: u64 = 1 << 20;
    let cluster = Cluster::with(|it| it.quota_bytes = QUOTA_BYTES * it.token.0).await;
    let node = cluster.node(2);
    node.until("the leader's quota applies", |it| {
        it.quota_bytes == QUOTA_BYTES
    })
    .await;
    for _ in 0..60 {
        node.put("a", &"x".repeat(40_000)).await;
        node.until("there is room", |it| it.size_bytes < QUOTA_BYTES * 3 / 4)
            .await;
    }
    let metrics = cluster.node(1).etcd.metrics();
    assert!(metrics.compactions > 0 && !metrics.no_space);
    assert!(metrics.compacted_revision < metrics.revision);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_retention_the_history_fills_the_quota() {
    let cluster =
        Cluster::with(|it| (it.retention, it.quota_bytes) = (Retention::Off, 200_000)).await;
    let node = cluster.node(1);
    node.until("the quota applies", |it| it.quota_bytes == 200_000)
        .await;
    while node.try_put("a", &"x".repeat(8_000), 0).await.is_ok() {}
    let applied = node.log.root().0;
    assert!(
        node.log
            .wait_applied(applied + 1, 3 * crate::shared::TICK)
            .await
            .is_err()
    );
    let metrics = node.etcd.metrics();
    assert_eq!((metrics.no_space, metrics.compacted_revision), (true, 0));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retention_keeps_a_number_of_revisions_or_a_period() {
    for (retention, oldest) in [
        (Retention::Revisions(3), 8..=8),
        (Retention::Age(Duration::ZERO), 2..=11),
    ] {
        let cluster = Cluster::with(|it| it.retention = retention).await;
        let node = cluster.node(2);
        cluster.announce(0);
        for _ in 0..10 {
            node.put("a", "").await;
        }
        cluster.announce(1);
        node.until("it compacts", |it| oldest.contains(&it.compacted_revision))
            .await;
        cluster.end().await;
    }
}
