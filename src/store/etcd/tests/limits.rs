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
async fn endless_spaces_are_refused_at_the_size_limit() {
    let cluster = Cluster::start().await;
    for (path, start) in [("kv/put", ""), ("kv/put", "{}"), ("watch", "")] {
        // The body never ends, so only the limit can end the call before its timeout.
        let spaces = stream::repeat(vec![b' '; REQUEST_BYTES_MAX / 4]);
        let parts = stream::StreamExt::chain(
            stream::iter([start.into()]),
            stream::StreamExt::take(spaces, 7),
        );
        let parts = stream::StreamExt::chain(parts, stream::pending());
        let body = Body::from_stream(stream::StreamExt::map(parts, Ok::<_, Infallible>));
        let request = Request::post(format!("/v3/{path}")).body(body).unwrap();
        let response = cluster.node(1).http(request).await;
        let answer = axum::body::to_bytes(response.into_body(), usize::MAX);
        let answer = String::from_utf8(answer.await.unwrap().into()).unwrap();
        assert!(answer.contains("request is too large"), "{path}: {answer}");
    }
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
