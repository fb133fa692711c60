//! Watches: their order, options, progress and compaction.

use super::*;

fn revisions(response: &pb::WatchResponse) -> Vec<i64> {
    let kvs = response
        .events
        .iter()
        .map(|event| event.kv.as_ref().unwrap());
    kvs.map(|kv| kv.mod_revision).collect()
}

fn header_revision(response: &pb::WatchResponse) -> i64 {
    response.header.as_ref().unwrap().revision
}

#[tokio::test(flavor = "multi_thread")]
async fn a_json_watch_streams_history_and_then_new_events() {
    let cluster = Cluster::start().await;
    let node = cluster.node(2);
    node.put("a", "b").await;
    let request = json!({"create_request": {"key": "YQ==", "start_revision": 1, "prev_kv": true}});
    let mut body = node.open("watch", request.to_string()).await.into_body();
    assert_eq!(line(&mut body).await["result"]["created"], true);
    let put = json!({"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "Yg=="});
    assert_eq!(
        line(&mut body).await["result"]["events"],
        json!([{"kv": put}])
    );
    node.ok("kv/deleterange", json!({"key": "YQ=="})).await;
    let deleted =
        json!([{"type": "DELETE", "kv": {"key": "YQ==", "mod_revision": "3"}, "prev_kv": put}]);
    assert_eq!(line(&mut body).await["result"]["events"], deleted);
    node.etcd.shutdown();
    let stopped = json!({
        "grpc_code": 14, "http_code": 503, "http_status": "Service Unavailable",
        "message": "etcdserver: server stopped",
    });
    assert_eq!(line(&mut body).await, json!({"error": stopped}));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_have_ids_filters_and_start_revisions() {
    let cluster = Cluster::start().await;
    let node = cluster.node(3);
    let mut watch = node.watch().await;
    // A write that this node has acknowledged is in the past of a new watcher.
    let before = node.put("a", "0").await;
    let deletes = json!({"key": "YQ==", "watch_id": 1, "filters": ["NOPUT"]});
    assert_eq!(
        header_revision(&watch.create(deletes.clone()).await),
        before
    );
    for refused in [deletes, json!({"key": "Yg==", "range_end": "YQ=="})] {
        let response = watch.create(refused).await;
        assert_eq!((response.watch_id, response.canceled), (-1, true));
    }
    assert_eq!(watch.create(json!({"key": "YQ=="})).await.watch_id, 0);
    let future = json!({"key": "YQ==", "start_revision": before + 2, "filters": [1]});
    assert_eq!(watch.create(future).await.watch_id, 2);

    node.put("a", "1").await;
    let response = watch.next().await;
    assert_eq!(
        (response.watch_id, revisions(&response)),
        (0, vec![before + 1])
    );
    watch.request(json!({"cancel_request": {"watch_id": 9}}));
    watch.request(json!({"cancel_request": {}}));
    let response = watch.next().await;
    assert_eq!((response.watch_id, response.canceled), (0, true));
    node.put("a", "2").await;
    let response = watch.next().await;
    assert_eq!(
        (response.watch_id, revisions(&response)),
        (2, vec![before + 2])
    );
    node.ok("kv/deleterange", json!({"key": "YQ=="})).await;
    let response = watch.next().await;
    assert_eq!(
        (response.watch_id, revisions(&response)),
        (1, vec![before + 3])
    );

    drop(watch);
    node.until("the stream is freed", |it| {
        (it.watchers, it.streams) == (0, 0)
    })
    .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn events_and_progress_stay_in_order_under_load_and_a_change_of_leader() {
    const WRITERS: i64 = 4;
    const PUTS: i64 = 40;
    let mut cluster = Cluster::start().await;
    let mut watch = cluster.node(3).watch().await;
    for _ in 0..3 {
        watch
            .create(json!({"key": b64("k/"), "range_end": b64("k0")}))
            .await;
    }
    let last = 1 + 2 * WRITERS * PUTS;
    let watching = tokio::spawn(async move {
        let (mut seen, mut reports) = ([1; 3], 0);
        watch.request(json!({"progress_request": {}}));
        loop {
            let response = watch.next().await;
            let Ok(id) = usize::try_from(response.watch_id) else {
                assert_eq!(seen, [header_revision(&response); 3]);
                reports += 1;
                if seen[0] == last {
                    return reports;
                }
                tokio::time::sleep(Duration::from_millis(1)).await;
                watch.request(json!({"progress_request": {}}));
                continue;
            };
            for revision in revisions(&response) {
                seen[id] += 1;
                assert_eq!(revision, seen[id]);
            }
            assert_eq!(header_revision(&response), seen[id]);
        }
    });
    for round in 0..2 {
        if round == 1 {
            cluster.fail_over(2).await;
        }
        let node = cluster.node(2);
        let write = async |writer| {
            for _ in 0..PUTS {
                node.put(&format!("k/{writer}"), "").await;
            }
        };
        futures_util::future::join_all((0..WRITERS).map(write)).await;
    }
    assert!(within(watching).await.unwrap() > 1);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_cancels_a_watcher_that_needs_history_but_not_an_idle_one() {
    let cluster = Cluster::start().await;
    let node = cluster.node(2);
    let mut watch = node.watch().await;
    let idle = watch.create(json!({"key": b64("idle")})).await.watch_id;
    for _ in 0..4 {
        node.put("a", "").await;
    }
    watch.request(json!({"progress_request": {}}));
    assert_eq!(header_revision(&watch.next().await), 5);
    node.ok("kv/compaction", json!({"revision": 5, "physical": true}))
        .await;
    assert_eq!(watch.next().await.watch_id, idle);
    let late = watch
        .create(json!({"key": "YQ==", "start_revision": 4}))
        .await
        .watch_id;
    let response = watch.next().await;
    assert_eq!(
        (
            response.watch_id,
            response.canceled,
            response.compact_revision
        ),
        (late, true, 5)
    );
    node.put("idle", "").await;
    let response = watch.next().await;
    assert_eq!((response.watch_id, revisions(&response)), (idle, vec![6]));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_watchers_that_ask_get_progress_notifications() {
    let cluster = Cluster::with(|it| it.progress_interval = Duration::from_millis(20)).await;
    let node = cluster.node(1);
    let revision = node.put("other", "").await;
    let mut watch = node.watch().await;
    watch.create(json!({"key": "YQ=="})).await;
    watch
        .create(json!({"key": "YQ==", "progress_notify": true, "start_revision": 99}))
        .await;
    // No progress may be reported for all watchers while one of them starts later.
    watch.request(json!({"progress_request": {}}));
    let id = watch
        .create(json!({"key": "YQ==", "progress_notify": true}))
        .await
        .watch_id;
    for _ in 0..3 {
        let response = watch.next().await;
        assert_eq!(
            (response.watch_id, header_revision(&response)),
            (id, revision)
        );
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_batches_are_split_between_revisions_and_within_one_only_as_fragments() {
    let cluster = Cluster::start().await;
    let node = cluster.node(1);
    for key in 0..8 {
        node.put(&format!("k/{key}"), &"x".repeat(60_000)).await;
    }
    let range = json!({"key": b64("k/"), "range_end": b64("k0")});
    node.ok("kv/deleterange", &range).await;
    for (fragment, deletes) in [
        (false, vec![(8, false)]),
        (true, vec![(4, true), (4, false)]),
    ] {
        let mut request = range.clone();
        (request["start_revision"], request["prev_kv"]) = (json!(2), json!(true));
        request["fragment"] = json!(fragment);
        let mut watch = node.watch().await;
        watch.create(request).await;
        for expected in [[2, 3], [4, 5], [6, 7], [8, 9]] {
            let response = watch.next().await;
            assert_eq!(
                (header_revision(&response), response.fragment),
                (expected[1], false)
            );
            assert_eq!(revisions(&response), expected);
        }
        for (count, is_fragment) in deletes {
            let response = watch.next().await;
            assert_eq!(
                (revisions(&response), response.fragment),
                (vec![10; count], is_fragment)
            );
        }
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_revision_waits_for_memory_and_then_arrives_whole() {
    let cluster = Cluster::with(|it| it.event_bytes_max = 2 << 20).await;
    let node = cluster.node(1);
    node.fill("k/").await;
    let range = json!({"key": b64("k/"), "range_end": b64("k0")});
    let mut watch = node.watch().await;
    watch.create(range.clone()).await;
    let memory = &node.etcd.shared().admission.event_bytes;
    let taken = memory
        .take(None, crate::admission::Class::Bulk, usize::MAX)
        .await;
    node.ok("kv/deleterange", &range).await;
    let waiting = tokio::spawn(async move { watch.next().await });
    node.until("the watcher waits", |it| it.waiting == 1).await;
    drop(taken);
    assert_eq!(revisions(&waiting.await.unwrap()), [22; 2_560]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_watcher_can_resume_after_a_compaction() {
    let cluster = Cluster::start().await;
    for node in cluster.node(1).callers() {
        let mut watch = node.watch().await;
        watch.create(json!({"key": b64("quiet")})).await;
        for _ in 0..4 {
            node.put("a", "").await;
        }
        watch.request(json!({"progress_request": {}}));
        watch.next().await;
        node.ok("kv/compaction", json!({"revision": 4})).await;
        let progress = watch.next().await;
        assert_eq!(
            (
                progress.watch_id,
                header_revision(&progress),
                progress.canceled
            ),
            (0, 5, false)
        );
        node.put("quiet", "").await;
        let mut resumed = node.watch().await;
        resumed
            .create(json!({"key": b64("quiet"), "start_revision": 5}))
            .await;
        assert_eq!(revisions(&resumed.next().await), [6]);
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn python_etcd3_gets_no_progress_that_it_did_not_ask_for() {
    let cluster = Cluster::start().await;
    let node = cluster.node(1);
    let create = |id, progress| {
        json!({"create_request": {"key": b64("quiet"), "watch_id": id, "progress_notify": progress}}).to_string()
    };
    let request = Request::post("/v3/watch").header("user-agent", "grpc-python/1.60.0");
    let requests = create(1, false) + &create(2, true) + r#"{"progress_request":{}}"#;
    let response = node.http(request.body(requests.into()).unwrap()).await;
    let mut lines = response.into_body().into_data_stream();
    let mut next_id = async || {
        let line = within(futures_util::StreamExt::next(&mut lines))
            .await
            .unwrap()
            .unwrap();
        serde_json::from_slice::<Value>(&line).unwrap()["result"]["watch_id"].take()
    };
    for id in ["1", "2", "-1"] {
        assert_eq!(next_id().await, id);
    }
    for _ in 0..4 {
        node.put("a", "").await;
    }
    node.ok("kv/compaction", json!({"revision": 2})).await;
    assert_eq!(next_id().await, "2");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quiet_json_watch_keeps_its_connection_busy() {
    let cluster = Cluster::with(|it| it.progress_interval = Duration::from_millis(5)).await;
    let node = cluster.node(1);
    let revision = node.put("other", "").await;
    let mut grpc = node.watch().await;
    grpc.create(json!({"key": "YQ=="})).await;
    let request = json!({"create_request": {"key": "YQ=="}});
    let mut body = node.open("watch", request.to_string()).await.into_body();
    assert_eq!(line(&mut body).await["result"]["created"], true);
    for _ in 0..2 {
        assert_eq!(
            line(&mut body).await["result"]["header"]["revision"],
            revision.to_string()
        );
    }
    let written = node.put("a", "").await;
    assert_eq!(revisions(&grpc.next().await), [written]);
    cluster.end().await;
}
