//! The limits on requests, streams, watchers and memory.

use super::*;
use synod_kv::{Error as KvError, REQUEST_BYTES_MAX, TXN_DEPTH_MAX};

const TXN: &str = "/etcdserverpb.KV/Txn";

#[tokio::test(flavor = "multi_thread")]
async fn oversized_requests_are_refused_in_both_protocols() {
    let cluster = Cluster::start().await;
    let node = cluster.node(2);
    let text = "etcdserver: request is too large";
    for len in [REQUEST_BYTES_MAX + 1, 2 * REQUEST_BYTES_MAX] {
        let value = "x".repeat(len);
        let refused = node.try_put("a", &value, 0).await.unwrap_err();
        assert_eq!(error(&refused), (Code::InvalidArgument, text));
        let (status, body) = node
            .post("kv/put", json!({"key": "YQ==", "value": b64(&value)}))
            .await;
        assert_eq!((status.as_u16(), &body["error"]), (400, &json!(text)));
    }
    // The length prefix is enough, and the rest never has to arrive.
    let prefix = stream::iter([Ok::<_, Infallible>(vec![0, 255, 255, 255, 255])]);
    let body = Body::from_stream(stream::StreamExt::chain(prefix, stream::pending()));
    let request = Request::post(PUT).header("content-type", "application/grpc");
    let response = node.http(request.body(body).unwrap()).await;
    assert_eq!(response.headers()["grpc-status"], "3");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_value_passes_through_a_follower() {
    let cluster = Cluster::start().await;
    let (node, value) = (cluster.node(2), "x".repeat(REQUEST_BYTES_MAX - 100));
    node.ok("kv/put", json!({"key": "YQ==", "value": b64(&value)}))
        .await;
    let request = pb::RangeRequest {
        key: bytes("a"),
        ..Default::default()
    };
    assert!(node.range(request).await.unwrap().kvs[0].value == value);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn deep_and_wide_transactions_are_refused_in_both_protocols() {
    let cluster = Cluster::start().await;
    let node = cluster.node(1);
    let wrap = |success| pb::TxnRequest {
        success,
        ..Default::default()
    };
    let nested = |depth| {
        (1..depth).fold(pb::TxnRequest::default(), |txn, _| {
            wrap(vec![pb::RequestOp {
                request_txn: Some(txn),
                ..Default::default()
            }])
        })
    };
    for (txn, refusal) in [
        (nested(TXN_DEPTH_MAX), None),
        (nested(TXN_DEPTH_MAX + 1), Some(KvError::TooDeep)),
        (nested(60), Some(KvError::TooDeep)),
        (
            wrap(vec![pb::RequestOp::default(); 20_000]),
            Some(KvError::TooManyOps),
        ),
    ] {
        let expected = refusal.map(|why| why.message());
        let (_, body) = node
            .post("kv/txn", serde_json::to_string(&txn).unwrap())
            .await;
        assert_eq!(body["error"].as_str(), expected);
        let result = node.grpc::<pb::TxnRequest, pb::TxnResponse>(TXN, txn).await;
        assert_eq!(result.as_ref().err().map(Status::message), expected);
    }
    let brackets = format!("{{\"x\":{}", "[".repeat(1 << 20));
    assert_eq!(
        node.post("kv/put", brackets).await.1["error"],
        KvError::TooDeep.message()
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_and_streams_are_bounded() {
    let limit =
        |it: &mut Settings| (it.streams_max, it.watchers_max, it.stream_watchers_max) = (2, 3, 2);
    let cluster = Cluster::with(limit).await;
    let node = cluster.node(1);
    let (mut first, mut second) = (node.watch().await, node.watch().await);
    let third: Result<Watch, _> = node.stream(WATCH, &[]).await;
    assert_eq!(third.err().unwrap().code(), Code::ResourceExhausted);
    for is_refused in [false, false, true] {
        assert_eq!(first.create(json!({})).await.canceled, is_refused);
    }
    assert!(
        second
            .create(json!({"key": b64(&"k".repeat(2_000))}))
            .await
            .canceled
    );
    for is_refused in [false, true] {
        assert_eq!(second.create(json!({})).await.canceled, is_refused);
    }
    drop(first);
    node.until("the first stream is freed", |it| {
        (it.streams, it.watchers) == (1, 1)
    })
    .await;
    assert!(!node.watch().await.create(json!({})).await.canceled);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watcher_that_never_reads_is_cancelled_and_freed() {
    let cluster = Cluster::with(|it| it.stall_timeout = Duration::from_secs(1)).await;
    let node = cluster.node(1);
    let request = json!({"create_request": {"key": "YQ=="}}).to_string();
    let mut body = node.open("watch", request).await.into_body();
    assert_eq!(node.etcd.metrics().watchers, 1);
    for _ in 0..20 {
        node.put("a", &"x".repeat(30_000)).await;
    }
    let is_freed = |it: Metrics| {
        (it.slow_watchers, it.watchers, it.streams, it.buffered_bytes) == (1, 0, 0, 0)
    };
    node.until("the watcher is cancelled", is_freed).await;
    assert_eq!(line(&mut body).await["result"]["created"], true);
    let reason = line(&mut body).await;
    assert_eq!(
        reason["error"]["message"],
        *crate::transport::SLOW_CLIENT.message
    );
    assert!(body.frame().await.is_none());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unread_responses_and_unfinished_requests_use_bounded_memory() {
    let limit =
        |it: &mut Settings| (it.request_bytes_max, it.response_bytes_max) = (100_000, 100_000);
    let cluster = Cluster::with(limit).await;
    let (node, value) = (cluster.node(1), "x".repeat(40_000));
    node.put("a", &value).await;
    let get = r#"{"key":"YQ==","serializable":true}"#;
    let unread = node.open("kv/range", get).await;
    assert!(node.etcd.metrics().buffered_bytes > 40_000);
    let mut second = Box::pin(node.open("kv/range", get));
    assert!((&mut second).now_or_never().is_none());
    node.put("small", "").await;
    drop(unread);
    assert_eq!(second.await.status(), 200);
    assert_eq!(node.etcd.metrics().buffered_bytes, 0);

    let start = stream::iter([Ok::<_, Infallible>(format!("{{\"value\":\"{value}{value}"))]);
    let body = Body::from_stream(stream::StreamExt::chain(start, stream::pending()));
    let mut unfinished = Box::pin(node.open("kv/put", body));
    assert!((&mut unfinished).now_or_never().is_none());
    assert_eq!(
        node.try_put("a", &value, 0).await.unwrap_err().code(),
        Code::ResourceExhausted
    );
    drop(unfinished);
    node.put("a", &value).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_range_of_many_keys_is_complete() {
    let cluster = Cluster::start().await;
    let node = cluster.node(1);
    node.fill("k/").await;
    let keys = cluster.node(3).keys("k/").await;
    assert!(keys.len() == 20 * 128 && keys.is_sorted());
    cluster.end().await;
}

impl Client {
    /// Puts 2,560 keys with this prefix, which is too many for a read without a scan.
    pub(super) async fn fill(&self, prefix: &str) {
        for batch in 0..20 {
            let put =
                |at| json!({"request_put": {"key": b64(&format!("{prefix}{batch:02}{at:03}"))}});
            let txn = json!({"success": Vec::from_iter((0..128).map(put))});
            self.ok("kv/txn", txn).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_keeps_its_turn_until_its_response_has_memory() {
    let cluster = Cluster::with(|it| it.response_bytes_max = 100_000).await;
    let node = cluster.node(1);
    node.fill("k/").await;
    let get = json!({"key": b64("k/"), "range_end": b64("k0")});
    let unread = node.open("kv/range", get.to_string()).await;
    let scans = &node.etcd.shared().scope.pools.scans;
    assert_eq!(scans.used(), 0);
    let client = node.clone();
    let waiting = tokio::spawn(async move { client.ok("kv/range", get).await });
    eventually("the scan begins", || scans.used() == 1).await;
    // Two more scans begin and end meanwhile, which is usually longer than the first one takes.
    for _ in 0..2 {
        node.ok("maintenance/hashkv", "").await;
    }
    assert_eq!(scans.used(), 1);
    drop(unread);
    assert_eq!(waiting.await.unwrap()["count"], "2560");
    assert_eq!(scans.used(), 0);

    // An observer scans for the head of its queue, and then waits without a turn.
    let mut observed = node
        .open("election/observe", r#"{"name":"aw=="}"#)
        .await
        .into_body();
    assert_eq!(
        line(&mut observed).await["result"]["kv"]["key"],
        b64("k/00000")
    );
    assert_eq!(scans.used(), 0);
    cluster.end().await;
}
