//! What clients see without a leader, after an unknown outcome, and from a node that must not serve.

use super::*;

fn get(serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest {
        key: bytes("a"),
        serializable,
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_has_not_caught_up_serves_no_state() {
    let cluster = Cluster::start().await;
    let node = cluster.node(2);
    node.put("a", "").await;
    let mut watch = node.watch().await;
    watch.create(json!({"key": "YQ=="})).await;
    node.view.is_readable.store(false, Ordering::SeqCst);
    assert_eq!(watch.error().await.code(), Code::Unavailable);
    assert_eq!(
        node.range(get(true)).await.unwrap_err().code(),
        Code::Unavailable
    );
    assert_eq!(
        node.post("watch", json!({"create_request": {}})).await.0,
        503
    );
    let members = node.ok("cluster/member/list", "").await;
    assert_eq!(members["header"]["raft_term"], Value::Null);
    node.view.is_readable.store(true, Ordering::SeqCst);
    assert_eq!(node.range(get(true)).await.unwrap().count, 1);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_wait_for_a_leader_unless_they_require_one() {
    let mut cluster = Cluster::with(|it| it.leader_timeout = Duration::from_millis(1)).await;
    let node = cluster.node(3);
    let requires_leader = [("hasleader", "true")];
    let mut strict: Watch = node.stream(WATCH, &requires_leader).await.unwrap();
    let mut patient = node.watch().await;
    patient.create(json!({"key": "YQ=="})).await;
    cluster.world.name(0);
    cluster.announce(0);

    let no_leader = (Code::Unavailable, "etcdserver: no leader");
    assert_eq!(error(&strict.error().await), no_leader);
    let refused: Result<Watch, _> = node.stream(WATCH, &requires_leader).await;
    assert_eq!(error(&refused.err().unwrap()), no_leader);
    assert_eq!(node.range(get(true)).await.unwrap().count, 0);
    let mut hurried = tonic::Request::new(get(false));
    hurried.set_timeout(Duration::from_millis(30));
    let late = node
        .grpc::<pb::RangeRequest, pb::RangeResponse>(RANGE, hurried)
        .await;
    assert_eq!(
        error(&late.unwrap_err()),
        (Code::Unavailable, "etcdserver: request timed out")
    );

    let mut put = Box::pin(node.put("a", ""));
    assert!((&mut put).now_or_never().is_none());
    cluster.elect(2).await;
    assert_eq!(put.await, 2);
    assert_eq!(patient.next().await.header.unwrap().raft_term, 3);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_login_for_a_stream_outlasts_an_election() {
    fn strict<T>(message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request
            .metadata_mut()
            .insert("hasleader", "true".parse().unwrap());
        request
    }
    let mut cluster = Cluster::with(|it| it.leader_timeout = Duration::from_secs(600)).await;
    let node = cluster.node(3);
    node.put("a", "").await;
    cluster.world.name(0);
    cluster.announce(0);
    let login = node.grpc::<pb::AuthenticateRequest, pb::AuthenticateResponse>(
        "/etcdserverpb.Auth/Authenticate",
        strict(pb::AuthenticateRequest::default()),
    );
    let no_leader = (Code::Unavailable, "etcdserver: no leader");
    let election = async {
        let read = node.grpc::<pb::RangeRequest, pb::RangeResponse>(RANGE, strict(get(false)));
        assert_eq!(error(&read.await.unwrap_err()), no_leader);
        cluster.elect(2).await;
    };
    let (login, ()) = tokio::join!(login, election);
    assert_ne!(login.as_ref().err().map(error), Some(no_leader));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_keep_alive_is_not_reported_as_success() {
    let cluster = Cluster::start().await;
    let node = cluster.node(3);
    node.view.is_readable.store(false, Ordering::SeqCst);
    let (status, body) = node.post("lease/keepalive", json!({"ID": 5})).await;
    assert_eq!(
        (status.as_u16(), &body["error"]["grpc_code"]),
        (503, &json!(14))
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_with_an_unknown_outcome_is_not_repeated() {
    let cluster = Cluster::start().await;
    cluster.world.tap(|from, _, request, answer| {
        let is_put = request.windows(6).any(|it| it == b"marker");
        !(from == 3 && is_put && answer.is_some())
    });
    let lost = cluster.node(3).try_put("a", "marker", 0).await.unwrap_err();
    assert_eq!(
        error(&lost),
        (Code::Unavailable, "etcdserver: request timed out")
    );
    let range = cluster.node(1).range(get(false)).await.unwrap();
    assert!(range.kvs.iter().all(|kv| kv.version == 1));
    cluster.end().await;
}
