//! `synod sidecar` and `synod app`, against one cluster that starts with no application admitted.

mod admission;
mod signer;
mod trust;

use crate::etcd::client::{Endpoint, PROTOCOLS, PUT, Protocol, RANGE, WATCH};
use crate::support::up::Up;
use crate::support::{SYNOD, build, client_for, eventually, free_port, turn};
use anyhow::{Context, Result, ensure};
use reqwest::Method;
use serde_json::{Value, json};
use std::io::Write;
use std::time::Duration;
use synod_client::{Client, Config, Credentials, Etcd, EtcdError, EtcdMethod};
use synod_etcd::pb;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, Command};
use tokio::sync::oneshot;

const WITHIN: Duration = Duration::from_secs(90);

struct Sidecar {
    port: u16,
    _process: Child,
}

impl Sidecar {
    /// For application 1. It tries the nodes of `first` before the cluster's own addresses.
    async fn start(up: &Up, first: &[String]) -> Result<Self> {
        let (flags, port) = (
            std::fs::read_to_string(up.dir.path().join("guard.flags"))?,
            free_port(),
        );
        let mut command = Command::new(SYNOD);
        command.args([
            "sidecar",
            "--dstack-socket=agents/app1.sock",
            &format!("--listen=127.0.0.1:{port}"),
        ]);
        command
            .args(first.iter().map(|url| format!("--node={url}")))
            .args(flags.split_whitespace());
        let _process = command
            .current_dir(up.dir.path())
            .kill_on_drop(true)
            .spawn()?;
        let sidecar = Self { port, _process };
        eventually(WITHIN, "the sidecar", async || sidecar.get("/health").await).await?;
        Ok(sidecar)
    }

    async fn get(&self, path: &str) -> Result<(u16, Value)> {
        send(self.port, Method::GET, path, json!({})).await
    }

    async fn post(&self, path: &str, body: Value) -> Result<(u16, Value)> {
        send(self.port, Method::POST, path, body).await
    }

    async fn wait_for(&self, status: u16) -> Result<()> {
        eventually(WITHIN, "the sidecar's health", async || {
            let health = self.get("/health").await?;
            ensure!(health.0 == status, "{health:?}");
            Ok(())
        })
        .await
    }
}

async fn send(port: u16, method: Method, path: &str, body: Value) -> Result<(u16, Value)> {
    let request = client_for(WITHIN).request(method, format!("http://127.0.0.1:{port}{path}"));
    let response = request.json(&body).send().await?;
    Ok((response.status().as_u16(), response.json().await?))
}

/// The version of a key of application 1, through the Rust client.
async fn version(up: &Up, config: Config, key: &'static str) -> Result<i64, EtcdError> {
    let client = Client::connect(
        config,
        Credentials::Agent(up.dir.path().join("agents/app1.sock")),
    )
    .await?;
    let request = pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    };
    let found: pb::RangeResponse = Etcd::new(&client).call(EtcdMethod::Range, &request).await?;
    Ok(found.kvs.first().map_or(0, |it| it.version))
}

async fn keys_are_private_and_provable(up: &Up, sidecar: &Sidecar) -> Result<()> {
    let (etcd, key) = (Endpoint::local(sidecar.port), json!({ "key": "YQ==" }));
    for protocol in PROTOCOLS {
        let mut watch = etcd
            .open(protocol, WATCH, &json!({ "create_request": key }))
            .await?;
        assert_eq!(watch.next().await?.expect("a watcher")["created"], true);
        etcd.call(protocol, PUT, &json!({ "key": "YQ==", "value": "Yg==" }))
            .await?
            .expect("a put");
        assert_eq!(
            watch.next().await?.expect("an event")["events"][0]["kv"]["value"],
            "Yg=="
        );
        let refusal = etcd
            .call(protocol, PUT, &json!({}))
            .await?
            .expect_err("no key");
        assert_eq!(refusal.message, "etcdserver: key is not provided");
    }
    let shared = Endpoint::local(up.http)
        .call(Protocol::Json, RANGE, &key)
        .await?;
    assert_eq!(shared.expect("a range").get("kvs"), None);
    let (_, read) = sidecar.post("/reads", json!({ "key": "0x61" })).await?;
    assert_eq!(read["kvs"][0]["value"], "0x62", "{read}");
    let url = format!("http://127.0.0.1:{}", sidecar.port);
    let (_, list) = sidecar.post("/v3/cluster/member/list", json!({})).await?;
    assert!(
        (0..3).all(|at| list["members"][at]["clientURLs"] == json!([url])),
        "{list}"
    );
    for (name, value) in [("origin", "https://page.example"), ("host", "page.example")] {
        let request = client_for(WITHIN)
            .post(format!("{url}/v3/kv/range"))
            .header(name, value);
        assert_eq!(request.json(&key).send().await?.status(), 403);
    }
    Ok(())
}

async fn one_of_two_copies_advances_a_counter(one: &Sidecar, other: &Sidecar) -> Result<()> {
    let path = "/counters/visits";
    assert_eq!(one.get(path).await?.1["code"], "no-counter");
    assert_eq!(
        send(one.port, Method::PUT, path, json!({})).await?.1["value"],
        0
    );
    let advance = || json!({ "expected": 0, "note": "0xabcd" });
    let (first, second) = tokio::try_join!(one.post(path, advance()), other.post(path, advance()))?;
    assert_eq!((first.0.min(second.0), first.0.max(second.0)), (200, 409));
    for (body, status) in [
        (json!({ "expected": 2 }), 409),
        (
            json!({ "expected": 1, "expected_digest": "01".repeat(32) }),
            409,
        ),
        (
            json!({ "expected": 1, "expectedDigest": "01".repeat(32) }),
            400,
        ),
        (json!({ "expected": 1, "note": "text" }), 400),
        (json!({}), 400),
    ] {
        assert_eq!(one.post(path, body.clone()).await?.0, status, "{body}");
    }
    let (_, counter) = one.get(path).await?;
    assert_eq!(
        (&counter["value"], &counter["note"]),
        (&json!(1), &json!("0xabcd"))
    );
    assert_eq!(
        one.get(counter["receipt"].as_str().context("a path")?)
            .await?
            .0,
        200
    );
    Ok(())
}

/// Relays one connection. After `mute` the node's bytes no longer arrive.
async fn relay(listener: TcpListener, node: u16, mute: oneshot::Receiver<()>) -> Result<()> {
    let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
    let (mut from_node, mut to_node) = TcpStream::connect(("127.0.0.1", node)).await?.into_split();
    let responses = async {
        tokio::select! {
            biased;
            _ = mute => Ok(0),
            copied = tokio::io::copy(&mut from_node, &mut to_client) => copied,
        }
    };
    tokio::try_join!(tokio::io::copy(&mut from_client, &mut to_node), responses)?;
    Ok(())
}

async fn a_read_fails_over_but_an_unanswered_write_is_not_repeated(up: &Up) -> Result<Sidecar> {
    let (listener, (mute, muted)) = (TcpListener::bind("127.0.0.1:0").await?, oneshot::channel());
    let url = format!("https://{}", listener.local_addr()?);
    let relay = tokio::spawn(relay(listener, up.http, muted));
    let sidecar = Sidecar::start(up, std::slice::from_ref(&url)).await?;
    assert_eq!(sidecar.get("/health").await?.1["node"], url);
    let (etcd, key) = (Endpoint::local(sidecar.port), json!({ "key": "b25jZQ==" }));
    let mut watch = etcd
        .open(Protocol::Grpc, WATCH, &json!({ "create_request": key }))
        .await?;
    watch.next().await?.expect("a watcher");
    drop(mute);
    let cut = eventually(WITHIN, "the write", async || {
        ensure!(version(up, crate::guard::client::config(up)?, "once").await? > 0);
        relay.abort();
        Ok(())
    });
    let (put, read, ()) = tokio::try_join!(
        etcd.call(Protocol::Grpc, PUT, &key),
        etcd.call(Protocol::Grpc, RANGE, &key),
        cut
    )?;
    assert_eq!(put.expect_err("no response").code, tonic::Code::Unavailable);
    assert_eq!(read.expect("a failover")["kvs"][0]["version"], "1");
    assert_eq!(
        watch.next().await?.expect_err("the end").code,
        tonic::Code::Unavailable
    );
    assert_eq!(
        sidecar.post("/v3/kv/range", key).await?.1["kvs"][0]["version"],
        "1"
    );
    Ok(sidecar)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_admitted_application_uses_the_cluster_on_localhost() -> Result<()> {
    let _turn = turn().await;
    // The list of apps is valid only with a root, which `up` replaces with its simulator's.
    let root = "00".repeat(32);
    let env = [
        ("SYNOD_APP_IDS", "none"),
        ("SYNOD_APP_KMS_ROOTS", root.as_str()),
        ("SYNOD_HTTP_TLS", "cluster"),
    ];
    let mut up = Up::launch(build().into(), 3, &env, &["--apps", "1"])?;
    up.ready().await?;
    let sidecar = Sidecar::start(&up, &[]).await?;
    admission::only_the_owner_admits(&up, &sidecar).await?;
    keys_are_private_and_provable(&up, &sidecar).await?;
    let other = a_read_fails_over_but_an_unanswered_write_is_not_repeated(&up).await?;
    one_of_two_copies_advances_a_counter(&sidecar, &other).await?;
    drop(other);
    admission::removal_ends_streams_and_keeps_data(&up, &sidecar).await?;
    trust::relayed_evidence_does_not_vouch_for_a_connection(&up).await?;
    trust::a_hash_counts_from_its_delay_until_its_removal(&up).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_that_outlives_a_cold_start_serves_nothing_after_it() -> Result<()> {
    let _turn = turn().await;
    let mut up = Up::launch(build().into(), 3, &[], &["--apps", "1"])?;
    up.ready().await?;
    let agent = Credentials::Agent(up.dir.path().join("agents/app1.sock"));
    let mut config = crate::guard::client::config(&up)?;
    config.nodes.truncate(1);
    let etcd = Etcd::new(&Client::connect(config, agent).await?);
    let request = pb::RangeRequest {
        key: "a".into(),
        ..Default::default()
    };
    let read = async || {
        etcd.call::<pb::RangeResponse>(EtcdMethod::Range, &request)
            .await
    };
    read().await?;
    let before = up.get(1, "status").await?["cold_starts"].take();

    let mut prompt = up.child.stdin.as_ref().context("a pipe")?;
    writeln!(prompt, "kill 2\nkill 3")?;
    eventually(WITHIN, "the outage", async || {
        ensure!(up.children().len() == 1, "{}", up.out());
        Ok(())
    })
    .await?;
    writeln!(prompt, "start 2\nstart 3")?;
    eventually(WITHIN, "the cold start", async || {
        let status = up.get(1, "status").await?;
        ensure!(
            status["cold_starts"] != before && status["can_write"] == true,
            "{status}"
        );
        Ok(())
    })
    .await?;
    let refusal = read().await;
    assert!(
        matches!(
            refusal,
            Err(EtcdError::Failed(synod_client::Error::Interrupted { .. }))
        ),
        "{refusal:?}"
    );
    Ok(())
}
