//! The JSON gateway's shapes and errors, routing and access. The expected shapes were recorded from etcd 3.4.23.

use super::*;

fn header(member: &str, revision: &str) -> Value {
    json!({"cluster_id": "72340172838076673", "member_id": member, "revision": revision, "raft_term": "1"})
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_have_the_shapes_of_etcds_gateway() {
    let cluster = Cluster::start().await;
    let (leader, follower) = (cluster.node(1), cluster.node(2));
    let put = follower.ok(
        "kv/put",
        json!({"key": "YQ==", "value": "Yg==", "unknown": 1}),
    );
    assert_eq!(put.await, json!({"header": header("2", "2")}));
    let first = json!({"key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "Yg=="});
    let put = leader.ok(
        "kv/put",
        json!({"key": "YQ==", "value": null, "prevKv": true}),
    );
    assert_eq!(
        put.await,
        json!({"header": header("1", "3"), "prev_kv": first})
    );
    let range = json!({"key": "YQ==", "rangeEnd": "eg==", "sortOrder": "DESCEND", "sort_target": 2, "revision": "2"});
    let expected = json!({"header": header("2", "3"), "kvs": [first], "count": "1"});
    assert_eq!(follower.ok("kv/range", range).await, expected);

    let txn = json!({
        "compare": [{"key": "YQ==", "target": "MOD", "mod_revision": 0, "result": "GREATER"}],
        "success": [
            {"request_delete_range": {"key": "YQ=="}},
            {"requestTxn": {"success": [{"request_put": {"key": "Yw=="}}]}},
        ],
    });
    let inner = json!({"revision": "4"});
    let responses = json!([
        {"response_delete_range": {"header": inner, "deleted": "1"}},
        {"response_txn": {"header": {}, "succeeded": true, "responses": [{"response_put": {"header": inner}}]}},
    ]);
    let expected = json!({"header": header("2", "4"), "succeeded": true, "responses": responses});
    assert_eq!(follower.ok("kv/txn", &txn).await, expected);
    assert_eq!(
        leader.ok("kv/txn", txn).await,
        json!({"header": header("1", "4")})
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leases_work_on_the_new_and_the_old_paths() {
    let cluster = Cluster::start().await;
    let node = cluster.node(3);
    let granted = node
        .ok("lease/grant", json!({"ID": i64::MAX, "TTL": "600"}))
        .await;
    let id = i64::MAX.to_string();
    assert_eq!(
        granted,
        json!({"header": header("3", "1"), "ID": id, "TTL": "600"})
    );
    node.try_put("a", "", i64::MAX).await.unwrap();
    let status = node
        .ok("kv/lease/timetolive", json!({"ID": id, "keys": true}))
        .await;
    assert_eq!(
        (&status["grantedTTL"], &status["keys"]),
        (&json!("600"), &json!(["YQ=="]))
    );
    assert_eq!(
        node.ok("lease/leases", "").await["leases"],
        json!([{"ID": id}])
    );

    // Messages of a stream may arrive in any pieces.
    let requests = format!(" {{\"ID\":{id},\"x\":\"}}\\\"\"}}\n{{\"ID\":77}}\n").into_bytes();
    let pieces = requests
        .into_iter()
        .map(|byte| Ok::<_, Infallible>(vec![byte]));
    let response = node.open("lease/keepalive", Body::from_stream(stream::iter(pieces)));
    let mut body = response.await.into_body();
    let renewed = json!({"header": header("3", "2"), "ID": id, "TTL": "600"});
    assert_eq!(line(&mut body).await, json!({"result": renewed}));
    let unknown = json!({"header": header("3", "2"), "ID": "77"});
    assert_eq!(line(&mut body).await, json!({"result": unknown}));
    assert!(body.frame().await.is_none());

    node.ok("kv/lease/revoke", json!({"ID": id})).await;
    assert_eq!(
        node.ok("lease/timetolive", json!({"ID": id})).await["TTL"],
        "-1"
    );
    assert!(node.keys("a").await.is_empty());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_have_etcds_statuses_codes_and_texts() {
    let cluster = Cluster::start().await;
    let node = cluster.node(2);
    node.grant(5, 600).await;
    let future = "mvcc: required revision is a future revision";
    for (path, body, status, code, text) in [
        ("kv/put", "", 400, 3, "key is not provided"),
        ("kv/range", "{}", 400, 3, "key is not provided"),
        (
            "kv/range",
            r#"{"key":"YQ==","revision":9}"#,
            400,
            11,
            future,
        ),
        (
            "kv/range",
            r#"{"key":"YQ==","sort_order":7}"#,
            400,
            3,
            "invalid sort option",
        ),
        (
            "kv/put",
            r#"{"key":"YQ==","lease":9}"#,
            404,
            5,
            "requested lease not found",
        ),
        ("kv/txn", r#"{"success":[{}]}"#, 400, 3, "key not found"),
        ("lease/grant", r#"{"ID":5}"#, 412, 9, "lease already exists"),
        (
            "auth/authenticate",
            "{}",
            412,
            9,
            "authentication is not enabled",
        ),
    ] {
        let text = format!("etcdserver: {text}");
        let expected = json!({"error": text, "message": text, "code": code});
        let (found, body) = node.post(path, body).await;
        assert_eq!((found.as_u16(), body), (status, expected));
    }
    for body in [
        r#"{"key":"secret"#,
        r#"{"key":"secret!"}"#,
        r#"{"key":"YQ==","lease":"secret"}"#,
        r#"{"key":"YQ==","lease":1.5}"#,
        r#"{"key":"YQ==",secret}"#,
        r#"{"key":"YQ=="}{"key":"YQ=="}"#,
        r#"["secret"]"#,
    ] {
        let (status, error) = node.post("kv/put", body).await;
        assert_eq!(
            (status.as_u16(), &error["code"]),
            (400, &json!(3)),
            "{body}"
        );
        assert!(!error.to_string().contains("secret"), "{error}");
    }
    assert!(node.keys("a").await.is_empty());
    let puts = node.etcd.metrics().requests.remove(0);
    assert_eq!((puts.method, puts.total, puts.failed), ("KV.Put", 9, 9));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unsupported_methods_say_what_to_use() {
    let cluster = Cluster::start().await;
    let node = cluster.node(1);
    for (json_path, grpc_path, advice) in [
        (
            "cluster/member/add",
            "/etcdserverpb.Cluster/MemberAdd",
            "synod contract",
        ),
        (
            "maintenance/downgrade",
            "/etcdserverpb.Maintenance/Downgrade",
            "synod upgrade",
        ),
    ] {
        let status = node.grpc::<(), ()>(grpc_path, ()).await.unwrap_err();
        assert_eq!(status.code(), Code::Unimplemented);
        assert!(status.message().contains(advice));
        let (http, body) = node.post(json_path, "{}").await;
        assert_eq!(
            (http.as_u16(), &body["message"]),
            (501, &json!(status.message()))
        );
    }
    assert_eq!(node.post("nothing", "").await.0, 404);
    let get = |path| Request::get(path).body(Body::empty()).unwrap();
    assert_eq!(node.http(get("/v3/kv/range")).await.status(), 405);
    let version = parse(node.http(get("/version")).await).await.1;
    assert_eq!(
        version,
        json!({"etcdserver": "3.5.13", "etcdcluster": "3.5.0"})
    );
    assert!(Etcd::accepts(&get("/version")) && !Etcd::accepts(&get("/status")));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn maintenance_reports_members_hashes_and_alarms() {
    let cluster = Cluster::start().await;
    let (leader, follower) = (cluster.node(1), cluster.node(2));
    let list = Request::post("/v3/cluster/member/list").header("host", "node.test:1");
    let list = parse(follower.http(list.body(Body::empty()).unwrap()).await)
        .await
        .1;
    let member = json!({"ID": "1", "name": "synod-1", "clientURLs": ["http://node.test:1"]});
    assert_eq!(list["members"], json!([member]));

    let empty = leader.ok("maintenance/hashkv", "").await["hash"].clone();
    leader.put("a", "1").await;
    let hash = follower.ok("maintenance/hashkv", "").await["hash"].clone();
    assert!(hash.is_u64() && hash != empty);
    assert_eq!(leader.ok("maintenance/hashkv", "").await["hash"], hash);

    let whole =
        leader.grpc::<(), pb::maintenance::HashResponse>("/etcdserverpb.Maintenance/Hash", ());
    assert_eq!(hash, whole.await.unwrap().hash);

    let alarm = |action| json!({"action": action, "memberID": "2", "alarm": "NOSPACE"});
    let listed = json!([{"memberID": "2", "alarm": "NOSPACE"}]);
    assert_eq!(
        leader.ok("maintenance/alarm", alarm("ACTIVATE")).await["alarms"],
        listed
    );
    assert_eq!(leader.ok("maintenance/alarm", "").await["alarms"], listed);
    assert_eq!(follower.post("kv/put", json!({"key": "YQ=="})).await.0, 429);
    let status = follower.ok("maintenance/status", "").await;
    assert_eq!(
        (&status["leader"], &status["raftTerm"]),
        (&json!("1"), &json!("1"))
    );
    assert_eq!(status["errors"], json!(["memberID:2 alarm:NOSPACE "]));
    assert_eq!(
        status["dbSizeQuota"],
        *synod_kv::DEFAULT_QUOTA_BYTES.to_string()
    );
    for expected in [listed, Value::Null] {
        let disarmed = follower.ok("maintenance/alarm", alarm("DEACTIVATE")).await;
        assert_eq!(disarmed["alarms"], expected);
    }
    follower.put("a", "2").await;
    cluster.end().await;
}

struct Password;

impl Access for Password {
    fn authorize(&self, token: Option<&[u8]>) -> Result<(), Denied> {
        match token.ok_or(Denied::NoToken)? {
            b"ticket" => Ok(()),
            _ => Err(Denied::InvalidToken),
        }
    }

    fn authenticate(&self, _: &str, password: &str) -> Result<String, Denied> {
        let token = (password == "right").then(|| "ticket".to_owned());
        token.ok_or(Denied::BadPassword)
    }

    fn is_enabled(&self) -> bool {
        true
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_discovery_health_and_login_work_without_a_token() {
    let cluster = Cluster::start().await;
    let mut node = cluster.node(1);
    node.access = Arc::new(Password);
    let public = crate::methods::METHODS
        .iter()
        .filter(|it| it.needs == crate::methods::Needs::Nothing);
    let public: Vec<_> = public.map(|method| method.name).collect();
    assert_eq!(
        public,
        [
            "Cluster.MemberList",
            "Auth.Authenticate",
            "Auth.AuthStatus",
            "Health.Check",
            "Health.Watch"
        ]
    );
    let refused = node.try_put("a", "", 0).await.unwrap_err();
    assert_eq!(
        error(&refused),
        (Code::InvalidArgument, "etcdserver: user name is empty")
    );
    assert_eq!(
        node.post("auth/authenticate", json!({"password": "wrong"}))
            .await
            .0,
        400
    );
    let login = node
        .ok("auth/authenticate", json!({"password": "right"}))
        .await;
    assert_eq!(login["token"], "ticket");
    for (value, status) in [("ticket", 200), ("Bearer ticket", 200), ("forged", 401)] {
        let request = Request::post("/v3/lease/leases").header("authorization", value);
        assert_eq!(
            node.http(request.body(Body::empty()).unwrap())
                .await
                .status(),
            status
        );
    }
    let forged: Result<Watch, _> = node.stream(WATCH, &[("token", "forged")]).await;
    assert_eq!(forged.err().unwrap().code(), Code::Unauthenticated);
    let mut watch: Watch = node.stream(WATCH, &[("token", "ticket")]).await.unwrap();
    assert!(!watch.create(json!({})).await.canceled);
    cluster.end().await;
}
