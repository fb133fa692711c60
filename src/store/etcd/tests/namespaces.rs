//! Attested applications: each sees only its own keyspace, and gets only its share of the node.

use super::*;
use synod_kv::{Error as KvError, Namespaces, REQUEST_BYTES_MAX};
use synod_wire::Address;

const A: Address = Address([0xaa; 20]);
const B: Address = Address([0xbb; 20]);

impl Client {
    fn of(&self, app: Address) -> Self {
        let access = Arc::new(Attested(app));
        Self {
            access,
            ..self.clone()
        }
    }

    /// The operator and two applications.
    pub(super) fn callers(&self) -> [Self; 3] {
        [self.clone(), self.of(A), self.of(B)]
    }

    async fn until_namespaces(&self, what: &str, holds: impl Fn(&Namespaces) -> bool) {
        let log = self.log.handle::<Namespaces>();
        eventually(what, || log.read_local(|all| holds(all))).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_revisions_and_watches_are_separate() {
    let cluster = Cluster::start().await;
    let callers = cluster.node(2).callers();
    let mut watches = Vec::new();
    for caller in &callers {
        assert!(caller.keys("k").await.is_empty());
        let mut watch = caller.watch().await;
        watch.create(json!({"range_end": "AA=="})).await;
        watches.push(watch);
    }
    assert_eq!(cluster.node(2).etcd.metrics().namespaces, 0);
    for revision in 2..5 {
        for (at, (caller, watch)) in callers.iter().zip(&mut watches).enumerate() {
            let key = format!("k{at}");
            assert_eq!(caller.put(&key, "").await, revision);
            let events = watch.next().await.events;
            let kv = events[0].kv.as_ref().unwrap();
            assert_eq!((events.len(), &kv.key), (1, &bytes(&key)));
            assert_eq!(kv.mod_revision, revision);
        }
    }
    let [operator, a, b] = cluster.node(3).callers();
    let everything = json!({"key": "AA==", "range_end": "AA=="});
    for caller in [&operator, &a] {
        assert_eq!(
            caller.ok("kv/deleterange", &everything).await["deleted"],
            "1"
        );
        caller.ok("kv/compaction", json!({"revision": 5})).await;
    }
    let old = json!({"key": "AA==", "range_end": "AA==", "revision": 2});
    let txn = json!({"success": [{"request_range": old}]});
    let read = b.ok("kv/txn", &txn).await;
    assert_eq!(read["header"]["revision"], "4");
    assert_eq!(read["responses"][0]["response_range"]["count"], "1");
    let refused = a.post("kv/txn", &txn).await.1;
    assert_eq!(refused["error"], KvError::Compacted.message());

    drop(watches);
    let etcd = cluster.node(2).etcd;
    eventually("idle applications hold nothing", || {
        etcd.shared().apps.is_empty()
    })
    .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_locks_and_elections_are_separate() {
    let cluster = Cluster::start().await;
    let callers = cluster.node(2).callers();
    for (at, caller) in callers.iter().enumerate() {
        let (own, value) = (10 + at as i64, b64(&at.to_string()));
        caller.grant(7, 600).await;
        caller.grant(own, 600).await;
        caller.try_put("leased", "", 7).await.unwrap();
        caller
            .ok("lock/lock", json!({"name": "bA==", "lease": own}))
            .await;
        let campaign = json!({"name": "ZQ==", "lease": own, "value": value});
        caller.ok("election/campaign", campaign).await;
        let mut observed = caller
            .open("election/observe", r#"{"name":"ZQ=="}"#)
            .await
            .into_body();
        assert_eq!(line(&mut observed).await["result"]["kv"]["value"], value);
        let leases = caller.ok("lease/leases", "").await;
        assert_eq!(leases["leases"].as_array().unwrap().len(), 2);
    }
    let [operator, a, b] = callers;
    operator.ok("lease/revoke", json!({"ID": 7})).await;
    assert_eq!(a.keys("leased").await, ["leased"]);
    for other in [&operator, &b] {
        assert_eq!(other.post("lease/revoke", json!({"ID": 11})).await.0, 404);
        let found = other
            .ok("lease/timetolive", json!({"ID": 11, "keys": true}))
            .await;
        assert_eq!(found["TTL"], "-1");
        let renewed = other.ok("lease/keepalive", json!({"ID": 11})).await;
        assert!(renewed["result"]["TTL"].is_null());
    }

    let waiter = a.clone();
    let waiting = tokio::spawn(async move {
        waiter
            .ok("lock/lock", json!({"name": "bA==", "lease": 7}))
            .await
    });
    a.until("the waiter watches", |it| it.watchers == 2).await;
    a.ok("lock/unlock", json!({"key": b64("l/b")})).await;
    assert_eq!(waiting.await.unwrap()["key"], b64("l/7"));
    assert_eq!(b.keys("l/").await, ["l/c"]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_alarms_status_and_hashes_are_separate() {
    let quotas = |it: &mut Settings| (it.app_quota_bytes, it.all_apps_quota_bytes) = (5_000, 6_000);
    let cluster = Cluster::with(quotas).await;
    let ([operator, a, b], value) = (cluster.node(1).callers(), "x".repeat(3_000));
    operator
        .until("the quotas apply", |it| it.namespaces_quota_bytes == 6_000)
        .await;
    let view = async |caller: &Client| {
        let status = caller.ok("maintenance/status", "").await;
        let hash = caller.ok("maintenance/hashkv", "").await;
        let alarms = caller.ok("maintenance/alarm", "").await;
        json!([
            status["dbSize"],
            status["errors"],
            status["header"]["revision"],
            hash["hash"],
            alarms["alarms"]
        ])
    };
    for path in ["maintenance/snapshot", "synod/import"] {
        assert_eq!(a.post(path, "").await.0, 403);
    }
    let blank = view(&operator).await;
    a.put("a", &value).await;
    let refused = a.try_put("b", &value, 0).await.unwrap_err();
    assert_eq!(refused.message(), KvError::NoSpace.message());
    assert_eq!((&view(&operator).await, &view(&b).await), (&blank, &blank));

    operator
        .until("one namespace is full", |it| {
            it.namespaces_no_space == 1 && !it.no_space
        })
        .await;
    let disarm = json!({"action": "DEACTIVATE", "alarm": "NOSPACE"});
    operator.ok("maintenance/alarm", &disarm).await;
    let own = view(&a).await;
    assert!((0..5).all(|at| own[at] != blank[at]), "{own} {blank}");
    let metrics = operator.etcd.metrics();
    assert_eq!(
        (metrics.revision, metrics.keys, metrics.no_space),
        (1, 0, false)
    );
    assert_eq!(
        (metrics.namespaces, metrics.namespaces_size_bytes),
        (1, 3_193)
    );

    b.put("a", &value).await;
    let refused = b.try_put("b", "", 0).await.unwrap_err();
    let full = (Code::ResourceExhausted, KvError::NamespacesFull.message());
    assert_eq!(error(&refused), full);
    operator.put("a", &value.repeat(3)).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_renews_and_then_expires_the_leases_of_every_namespace() {
    let mut cluster = Cluster::start().await;
    cluster.announce(0);
    let apps = Vec::from_iter((0..20).map(|id| cluster.node(3).of(Address([id; 20]))));
    for app in &apps {
        app.grant(7, 2).await;
        app.try_put("a", "", 7).await.unwrap();
    }
    let mut watch = apps[19].watch().await;
    watch.create(json!({"key": "YQ=="})).await;
    let log = cluster.node(3).log;
    let granted_ms = log.read_local(|kv| kv.log.log_time_ms);
    let (applied, next) = (cluster.node(1).log.root().0, cluster.node(2).log);
    next.wait_applied(applied, TIMEOUT).await.unwrap();
    cluster.world.elect(2).await;
    let is_renewed = |all: &Namespaces| all.expiring_by(granted_ms + 1_999).count() == 0;
    apps[0]
        .until_namespaces("the term renews the leases", is_renewed)
        .await;

    cluster.announce(2);
    let deleted = pb::EventType::Delete as i32;
    assert_eq!(watch.next().await.events[0].kind, deleted);
    cluster
        .node(2)
        .until("all expire", |it| it.leases_expired == 20)
        .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_compacts_each_namespace_by_retention() {
    let cluster = Cluster::with(|it| it.retention = Retention::Revisions(3)).await;
    let [operator, a, b] = cluster.node(2).callers();
    cluster.announce(0);
    for (caller, puts) in [(&a, 10), (&b, 6)] {
        for _ in 0..puts {
            caller.put("a", "").await;
        }
    }
    cluster.announce(1);
    let is_compacted =
        |all: &Namespaces| [A, B].map(|app| all.get(app).compacted_revision()) == [8, 4];
    operator.until_namespaces("it compacts", is_compacted).await;
    let applied = operator.log.root().0;
    let next = operator
        .log
        .wait_applied(applied + 1, 3 * crate::shared::TICK)
        .await;
    assert!(next.is_err(), "the leader has nothing more to write");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_leader_compacts_before_either_quota_is_reached() {
    let cluster = Cluster::with(|it| {
        (it.app_quota_bytes, it.all_apps_quota_bytes) = (100_000, 120_000);
        it.retention = Retention::Revisions(1_000);
    })
    .await;
    let ([operator, a, b], value) = (cluster.node(1).callers(), "x".repeat(10_000));
    operator
        .until("the quotas apply", |it| {
            it.namespaces_quota_bytes == 120_000
        })
        .await;
    for _ in 0..12 {
        a.put("a", &value).await;
        a.until("there is room", |it| it.namespaces_size_bytes < 80_000)
            .await;
    }
    // The first application is idle now, and its history has to make room for the second one's keys.
    for key in 0..9 {
        b.put(&key.to_string(), &value).await;
        let has_room = |all: &Namespaces| all.used_bytes() + all.history_bytes() <= 120_000;
        b.until_namespaces("there is room", has_room).await;
    }
    assert_eq!(a.keys("a").await, ["a"]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_application_that_uses_up_its_share_leaves_room_for_others() {
    let cluster = Cluster::with(|it| (it.streams_max, it.watchers_max) = (4, 7)).await;
    let [operator, a, b] = cluster.node(1).callers();
    let mut watch = a.watch().await;
    for is_cancelled in [false, false, true] {
        assert_eq!(watch.create(json!({})).await.canceled, is_cancelled);
    }
    let second: Result<Watch, _> = a.stream(WATCH, &[]).await;
    assert_eq!(second.err().unwrap().code(), Code::ResourceExhausted);
    for other in [operator, b] {
        assert!(!other.watch().await.create(json!({})).await.canceled);
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_forwards_the_largest_value_and_then_reads_it_locally() {
    let cluster = Cluster::start().await;
    let (app, value) = (cluster.node(2).of(A), "x".repeat(REQUEST_BYTES_MAX - 12));
    app.put("a", &value).await;
    let request = pb::RangeRequest {
        key: bytes("a"),
        serializable: true,
        ..Default::default()
    };
    assert!(app.range(request).await.unwrap().kvs[0].value == value);
    cluster.end().await;
}
