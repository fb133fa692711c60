//! Slow, greedy and large clients, and what they leave to the others.

use super::*;

/// Records whether it was closed. Its rate limit can be exhausted for ever.
#[derive(Default)]
struct Link {
    is_throttled: bool,
    is_closed: AtomicBool,
}

impl Connection for Link {
    fn pace(&self) -> BoxFuture<'_, ()> {
        match self.is_throttled {
            true => std::future::pending().boxed(),
            false => async {}.boxed(),
        }
    }

    fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
    }
}

impl Client {
    async fn over(&self, link: &Arc<Link>, path: &str, body: Value) -> Response<Body> {
        let request =
            Request::post(format!("/v3/{path}")).extension::<Arc<dyn Connection>>(link.clone());
        self.http(request.body(body.to_string().into()).unwrap())
            .await
    }

    /// Puts four values of 1 MB, and returns their range.
    async fn put_large(&self) -> Value {
        for key in 0..4 {
            self.put(&format!("k/{key}"), &"x".repeat(1_000_000)).await;
        }
        json!({"key": b64("k/"), "range_end": b64("k0")})
    }

    fn refusals(&self) -> Vec<(&'static str, u64)> {
        self.etcd
            .metrics()
            .refused
            .into_iter()
            .filter(|it| it.1 > 0)
            .collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_response_delays_nobody_until_it_alone_keeps_its_values_alive() {
    let cluster = Cluster::with(|it| it.response_bytes_max = 1 << 20).await;
    let (node, link) = (cluster.node(1), Arc::default());
    let range = node.put_large().await;
    let unread = node.over(&link, "kv/range", range.clone()).await;
    assert_eq!(node.keys("k/").await.len(), 4);
    assert_eq!(node.refusals(), []);
    within(async {
        while !link.is_closed.load(Ordering::SeqCst) {
            let revision = node.put("k/0", &"y".repeat(1_000_000)).await;
            node.ok("kv/compaction", json!({"revision": revision}))
                .await;
        }
    })
    .await;
    assert!(unread.into_body().collect().await.is_err());
    assert_eq!(node.refusals(), [("slow_reader", 1)]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_reader_is_closed_only_when_another_needs_its_memory() {
    let limit = |it: &mut Settings| {
        (it.response_bytes_max, it.stall_timeout) = (120_000, Duration::from_millis(1))
    };
    let cluster = Cluster::with(limit).await;
    let (node, get) = (cluster.node(1), json!({"key": "YQ=="}));
    let mut watch = node
        .open("watch", json!({"create_request": get}).to_string())
        .await
        .into_body();
    let revision = node.put("a", &"x".repeat(40_000)).await;
    let (links, mut unread) = (<[Arc<Link>; 3]>::default(), Vec::new());
    for link in &links {
        unread.push(node.over(link, "kv/range", get.clone()).await);
    }
    assert_eq!(
        links.map(|it| it.is_closed.load(Ordering::SeqCst)),
        [true, false, false]
    );
    drop(unread);
    // The watcher has stalled for longer, but it holds no memory.
    line(&mut watch).await;
    assert_eq!(
        line(&mut watch).await["result"]["events"][0]["kv"]["mod_revision"],
        revision.to_string()
    );
    assert_eq!(node.refusals(), [("slow_reader", 1)]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_writes_wait_while_keep_alives_and_small_calls_pass() {
    let cluster = Cluster::with(|it| (it.memory_bytes, it.streams_max) = (1 << 20, 1)).await;
    let (node, value) = (cluster.node(1), "x".repeat(300_000));
    node.grant(7, 600).await;
    let _watch = node.watch().await;
    assert_eq!(node.post("watch", "").await.0, 429);
    let start = stream::iter([Ok::<_, Infallible>(format!("{{\"value\":\"{value}"))]);
    let body = Body::from_stream(stream::StreamExt::chain(start, stream::pending()));
    let mut unfinished = Box::pin(node.open("kv/put", body));
    assert!((&mut unfinished).now_or_never().is_none());
    let writes = [0, 1].map(|_| {
        let (node, value) = (node.clone(), value.clone());
        tokio::spawn(async move { node.put("a", &value).await })
    });
    node.until("the writes wait", |it| it.waiting == 2).await;
    // There is no memory for a third to wait in.
    assert_eq!(
        node.try_put("a", &value, 0).await.unwrap_err().code(),
        Code::ResourceExhausted
    );
    assert_eq!(node.refusals(), [("calls", 1), ("streams", 1)]);

    node.put("small", "").await;
    let link = Arc::new(Link {
        is_throttled: true,
        ..Link::default()
    });
    assert!(
        node.over(&link, "auth/status", json!({}))
            .now_or_never()
            .is_none()
    );
    let renewed = parse(node.over(&link, "lease/keepalive", json!({"ID": 7})).await).await;
    assert_eq!(renewed.1["result"]["TTL"], "600");
    drop(unfinished);
    futures_util::future::try_join_all(writes).await.unwrap();
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_result_that_could_never_fit_is_refused_before_it_is_read() {
    let cluster = Cluster::with(|it| it.memory_bytes = 1 << 20).await;
    let node = cluster.node(1);
    node.fill("k/").await;
    let get = json!({"request_range": {"key": b64("k/"), "range_end": b64("k0")}});
    node.ok(
        "kv/txn",
        json!({"success": [get], "failure": [get, get, get]}),
    )
    .await;
    assert_eq!(
        node.post("kv/txn", json!({"success": [get, get, get]}))
            .await
            .0,
        429
    );
    assert_eq!(node.refusals(), [("response_size", 1)]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_through_a_follower_returns_more_than_the_leader_can_forward() {
    let cluster = Cluster::start().await;
    let node = cluster.node(2);
    let mut range = node.put_large().await;
    let (get, put) = (
        json!({"request_range": range}),
        json!({"request_put": {"key": b64("k/new")}}),
    );
    let txn = node.ok("kv/txn", json!({"success": [get, put, get]})).await;
    let [before, after] = [0, 2].map(|at| {
        txn["responses"][at]["response_range"]["kvs"]
            .as_array()
            .unwrap()
    });
    assert!(after.len() == 5 && after[..4] == *before);
    range["prev_kv"] = json!(true);
    let deleted = node.ok("kv/deleterange", range).await;
    assert!(deleted["prev_kvs"].as_array() == Some(after));
    assert_eq!(deleted["header"]["revision"], "7");
    cluster.end().await;
}
