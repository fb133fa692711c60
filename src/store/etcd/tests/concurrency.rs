//! Locks and elections.

use super::*;
use tokio::task::JoinHandle;

type Locking = JoinHandle<(StatusCode, Value)>;

/// Starts a `Lock` call with a new lease, and waits until its key exists.
async fn enqueue(node: &Client, lease: i64) -> Locking {
    node.grant(lease, 600).await;
    let client = node.clone();
    let request = json!({"name": b64("l"), "lease": lease});
    let locking = tokio::spawn(async move { client.post("lock/lock", request).await });
    until_key(node, &format!("l/{lease:x}"), true).await;
    locking
}

async fn until_key(node: &Client, key: &str, exists: bool) {
    within(async { while node.keys(key).await.is_empty() == exists {} }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_passes_in_order_and_skips_waiters_that_are_gone() {
    let mut cluster = Cluster::start().await;
    let (two, three) = (cluster.node(2), cluster.node(3));
    // Go's concurrency package holds the lock with a plain put.
    two.put("l/ff", "").await;
    let expired = enqueue(&two, 0xa1).await;
    let left = enqueue(&three, 0xa2).await;
    let first = enqueue(&three, 0xa4).await;
    let second = enqueue(&two, 0xa3).await;

    two.ok("lease/revoke", json!({"ID": 0xa1})).await;
    assert_eq!(
        expired.await.unwrap().1["error"],
        "mutex: session is expired"
    );
    left.abort();
    until_key(&two, "l/a2", false).await;
    cluster.fail_over(2).await;
    assert!(!first.is_finished());

    two.ok("kv/deleterange", json!({"key": b64("l/ff")})).await;
    assert_eq!(first.await.unwrap().1["key"], b64("l/a4"));
    let again = two
        .ok("lock/lock", json!({"name": b64("l"), "lease": 0xa4}))
        .await;
    assert!(!second.is_finished());
    two.ok("lock/unlock", json!({"key": again["key"]})).await;
    assert_eq!(second.await.unwrap().1["key"], b64("l/a3"));
    assert_eq!(three.keys("l/").await, ["l/a3"]);
    three
        .until("no call waits", |it| (it.streams, it.watchers) == (0, 0))
        .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_leaves_during_its_first_write_does_not_keep_the_lock() {
    let cluster = Cluster::start().await;
    let node = cluster.node(2);
    node.grant(5, 600).await;
    *cluster.world.links.far.lock().unwrap() = Duration::from_millis(20);
    let locking = node.post("lock/lock", json!({"name": b64("l"), "lease": 5}));
    assert!(locking.now_or_never().is_none());
    node.until("the key came and went", |it| {
        (it.revision, it.keys, it.streams) == (3, 0, 0)
    })
    .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn contenders_on_all_nodes_exclude_each_other() {
    let cluster = Cluster::start().await;
    let (holders, fence) = (AtomicU64::new(0), AtomicU64::new(0));
    let contend = async |number: u64| {
        let node = cluster.node(1 + number % 3);
        for _ in 0..4 {
            let lock = node.ok("lock/lock", json!({"name": b64("l")})).await;
            assert_eq!(holders.fetch_add(1, Ordering::SeqCst), 0);
            let held = node.ok("kv/range", json!({"key": lock["key"]})).await;
            let token = held["kvs"][0]["create_revision"]
                .as_str()
                .unwrap()
                .parse()
                .unwrap();
            assert!(fence.swap(token, Ordering::SeqCst) < token);
            holders.fetch_sub(1, Ordering::SeqCst);
            node.ok("lock/unlock", json!({"key": lock["key"]})).await;
        }
    };
    futures_util::future::join_all((0..6).map(contend)).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn observers_see_each_leader_and_each_proclamation() {
    let cluster = Cluster::start().await;
    let (one, two, name) = (cluster.node(1), cluster.node(2), b64("e"));
    let leader = async || two.post("election/leader", json!({"name": name})).await.1;
    assert_eq!(leader().await["error"], "election: no leader");
    let observing = cluster
        .node(3)
        .stream("/v3electionpb.Election/Observe", &[])
        .await;
    let Duplex::<_, pb::LeaderResponse> {
        requests,
        mut responses,
    } = observing.unwrap();
    requests
        .send(pb::LeaderRequest { name: bytes("e") })
        .unwrap();
    drop(requests);
    let mut observed = async || {
        within(responses.message())
            .await
            .unwrap()
            .unwrap()
            .kv
            .unwrap()
            .value
    };

    one.grant(5, 600).await;
    one.grant(6, 600).await;
    let campaign = |lease, value| json!({"name": name, "lease": lease, "value": b64(value)});
    let first = one.ok("election/campaign", campaign(5, "a")).await["leader"].clone();
    assert_eq!(
        first,
        json!({"name": name, "key": b64("e/5"), "rev": "2", "lease": "5"})
    );
    assert_eq!(observed().await, "a");
    let proclaim = |value| json!({"leader": first, "value": b64(value)});
    let succession = async {
        until_key(&one, "e/6", true).await;
        one.ok("election/proclaim", proclaim("b")).await;
        one.ok("election/proclaim", proclaim("c")).await;
        assert_eq!(leader().await["kv"]["value"], b64("c"));
        one.ok("election/resign", json!({"leader": first})).await;
    };
    let (second, ()) = tokio::join!(two.ok("election/campaign", campaign(6, "d")), succession);
    assert_eq!(second["leader"]["key"], b64("e/6"));
    for value in ["b", "c", "d"] {
        assert_eq!(observed().await, value);
    }
    let deposed = one.post("election/proclaim", proclaim("e")).await.1;
    assert_eq!(deposed["error"], "election: not leader");
    cluster.end().await;
}
