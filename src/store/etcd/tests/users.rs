//! Every method enforces permissions, also on open streams.

use super::*;
use crate::methods::{METHODS, Needs};
use synod_kv::Identity;

struct Certified(Identity);

impl Access for Certified {
    fn authorize(&self, _: Option<&[u8]>) -> Result<(), Denied> {
        Ok(())
    }

    fn authenticate(&self, _: &str, _: &str) -> Result<String, Denied> {
        Err(Denied::AuthNotEnabled)
    }

    fn is_enabled(&self) -> bool {
        true
    }

    fn identity(&self) -> Option<&Identity> {
        Some(&self.0)
    }
}

fn certified(node: Client, name: &str) -> Client {
    let access = Arc::new(Certified(Identity::of_certificate(name)));
    Client { access, ..node }
}

/// Returns the operator at the leader, and at a follower a user who may use the keys that begin with `a` or `b`.
async fn with_user(cluster: &Cluster) -> (Client, Client) {
    let node = cluster.node(2);
    for name in ["root", "user"] {
        node.ok(
            "auth/user/add",
            json!({"name": name, "options": {"no_password": true}}),
        )
        .await;
        node.ok("auth/role/add", json!({"name": name})).await;
        node.ok("auth/user/grant", json!({"user": name, "role": name}))
            .await;
    }
    for (key, end) in [("a", "b"), ("b", "c")] {
        let perm = json!({"permType": "READWRITE", "key": b64(key), "range_end": b64(end)});
        node.ok("auth/role/grant", json!({"name": "user", "perm": perm}))
            .await;
    }
    node.ok("auth/enable", "").await;
    (cluster.node(1), certified(node, "user"))
}

#[tokio::test(flavor = "multi_thread")]
async fn every_method_refuses_foreign_keys_and_unknown_users() {
    let cluster = Cluster::start().await;
    let (operator, user) = with_user(&cluster).await;
    for (client, key, id) in [(&operator, "secret", 1), (&user, "a", 2)] {
        client.grant(id, 600).await;
        client.try_put(key, "", id).await.unwrap();
    }
    let key = b64("secret");
    // Each method takes the fields that it knows.
    let request = json!({
        "key": key, "name": key, "ID": 1, "keys": true, "lease": 2, "compare": [{"key": key}],
        "create_request": {"key": key}, "leader": {"key": key, "rev": 2}, "action": "ACTIVATE", "alarm": "NOSPACE",
    });
    let for_all_users = [
        "Lease.LeaseGrant",
        "Lease.LeaseLeases",
        "Maintenance.Status",
    ];
    for (name, expected) in [("user", &for_all_users[..]), ("unknown", &[])] {
        let (client, mut served) = (certified(cluster.node(2), name), Vec::new());
        for method in METHODS.iter().filter(|it| it.needs != Needs::Nothing) {
            let Some(path) = method.json_paths.first() else {
                assert!(method.needs == Needs::Root, "{}", method.name);
                continue;
            };
            let mut body = client.open(path, request.to_string()).await.into_body();
            let first = within(body.frame())
                .await
                .unwrap()
                .unwrap()
                .into_data()
                .unwrap();
            if !String::from_utf8_lossy(&first).contains("etcdserver: permission denied") {
                served.push(method.name);
            }
        }
        assert_eq!(served, expected);
    }
    assert_eq!(
        user.ok("lease/leases", "").await["leases"],
        json!([{"ID": "2"}])
    );
    user.ok("lease/keepalive", json!({"ID": 2})).await;
    user.ok("lock/lock", json!({"name": b64("a"), "lease": 2}))
        .await;
    user.ok("maintenance/alarm", "").await;

    let access = Arc::new(Attested(synod_wire::Address([1; 20])));
    let app = Client {
        access,
        ..cluster.node(2)
    };
    app.put("private", "").await;
    assert!(
        certified(cluster.node(2), "root")
            .keys("private")
            .await
            .is_empty()
    );
    for path in [
        "auth/disable",
        "auth/user/list",
        "auth/user/get",
        "auth/user/add",
    ] {
        assert_eq!(
            app.post(path, json!({"name": "root"})).await.0,
            403,
            "{path}"
        );
    }
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revocation_ends_watchers_and_observers_before_the_next_event() {
    let cluster = Cluster::start().await;
    let (operator, user) = with_user(&cluster).await;
    user.put("a/1", "old").await;
    let mut observer = user
        .open("election/observe", json!({"name": b64("a")}).to_string())
        .await
        .into_body();
    assert_eq!(
        line(&mut observer).await["result"]["kv"]["value"],
        b64("old")
    );
    let mut watch = user.watch().await;
    for key in ["a/1", "a/quiet", "b"] {
        assert!(!watch.create(json!({"key": b64(key)})).await.canceled);
    }
    assert!(
        watch
            .create(json!({"key": b64("b"), "range_end": b64("\0")}))
            .await
            .canceled
    );

    operator
        .ok(
            "auth/role/revoke",
            json!({"role": "user", "key": b64("a"), "range_end": b64("b")}),
        )
        .await;
    operator.put("a/1", "new").await;
    assert_eq!(
        user.try_put("a/1", "", 0).await.unwrap_err().code(),
        Code::PermissionDenied
    );
    assert_eq!(line(&mut observer).await["error"]["grpc_code"], 7);
    for id in [0, 1] {
        let response = watch.next().await;
        assert_eq!(
            (response.watch_id, response.canceled, response.events.len()),
            (id, true, 0)
        );
    }
    operator.put("b", "").await;
    assert_eq!(watch.next().await.events.len(), 1);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_needs_read_on_every_key() {
    let cluster = Cluster::start().await;
    let (operator, user) = with_user(&cluster).await;
    let is_denied = async || {
        let response = user.open("maintenance/snapshot", String::from("{}")).await;
        let answer = within(response.into_body().collect()).await.unwrap();
        String::from_utf8_lossy(&answer.to_bytes()).contains("permission denied")
    };
    assert!(is_denied().await);
    let perm = json!({"permType": "READ", "key": b64("\0"), "range_end": b64("\0")});
    operator
        .ok("auth/role/grant", json!({"name": "user", "perm": perm}))
        .await;
    assert!(!is_denied().await);
    cluster.end().await;
}
