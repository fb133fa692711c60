//! The etcd API in a running node: the control socket, confidentiality of keys and values, metrics, probes and shutdown.

use crate::support::{World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::time::Duration;
use synod_api::client::{Client, Method};

const TIMEOUT: Duration = Duration::from_secs(60);
const PASSWORD: &str = "the-password-that-no-log-may-ever-show";
const KEY: &str = "confidential-key";
const VALUE: &str = "confidential-value";
const ROUTES: &str =
    "status members members/1/verdict evidence log proofs trace metrics info readyz?verbose";

async fn call(world: &World, node: u64, path: &str, body: &Value) -> Result<reqwest::Response> {
    let url = format!("http://127.0.0.1:{}/{path}", world.node(node).http);
    let request = client().post(url).bearer_auth(PASSWORD).json(body);
    Ok(request.send().await?)
}

async fn get(world: &World, node: u64, path: &str) -> Result<reqwest::Response> {
    let url = format!("http://127.0.0.1:{}/{path}", world.node(node).http);
    Ok(client().get(url).bearer_auth(PASSWORD).send().await?)
}

/// Reads a streaming response until it has contained this text, and returns all that was read.
async fn read_until(stream: &mut reqwest::Response, text: &str) -> Result<String> {
    let mut read = String::new();
    while !read.contains(text) {
        let chunk = stream.chunk().await?;
        read += &String::from_utf8_lossy(&chunk.with_context(|| read.clone())?);
    }
    Ok(read)
}

/// A gRPC put with prior knowledge. A key this short has a length of one byte.
async fn grpc_put(port: u16) -> Result<()> {
    use hyper_util::rt::{TokioExecutor, TokioIo};
    let field = |tag: u8, text: &str| [&[tag, text.len() as u8], text.as_bytes()].concat();
    let message = [field(0x0a, KEY), field(0x12, VALUE)].concat();
    let body = [&[0, 0, 0, 0, message.len() as u8], &message[..]].concat();
    let tcp = TokioIo::new(tokio::net::TcpStream::connect(("127.0.0.1", port)).await?);
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), tcp).await?;
    tokio::spawn(connection);
    let request = hyper::Request::post("http://localhost/etcdserverpb.KV/Put")
        .header("content-type", "application/grpc")
        .header("token", PASSWORD);
    let response = sender.send_request(request.body(axum::body::Body::from(body))?);
    let response = response.await?;
    ensure!(
        !response.headers().contains_key("grpc-status"),
        "{response:?}"
    );
    Ok(())
}

/// What node 2 tells load balancers and clients about the cluster.
async fn probe(world: &World, has_quorum: bool) -> Result<()> {
    for (path, is_ok) in [
        ("health", true),
        ("health?exclude=NOSPACE&serializable=true", true),
        ("health?serializable=false", has_quorum),
        ("livez/serializable_read?verbose", true),
        ("readyz/serializable_read", true),
        ("readyz/data_corruption", true),
        ("readyz/non_learner", true),
        ("readyz/linearizable_read", has_quorum),
        ("readyz?exclude=data_corruption", has_quorum),
        ("readyz?exclude=linearizable_read", true),
    ] {
        let status = get(world, 2, path).await?.status();
        ensure!(status == if is_ok { 200 } else { 503 }, "{path}: {status}");
    }
    let health: Value = get(world, 2, "health").await?.json().await?;
    ensure!(
        health["health"] == has_quorum.to_string().as_str(),
        "{health}"
    );
    let list: Value = call(world, 2, "v3/cluster/member/list", &json!({}))
        .await?
        .json()
        .await?;
    let url = format!("http://127.0.0.1:{}", world.node(1).http);
    ensure!(list["members"][0]["clientURLs"][0] == url, "{list}");
    Ok(())
}

fn assert_no_secret(text: &str, place: &str) {
    for secret in [KEY, VALUE, PASSWORD] {
        let bytes = format!("{:?}", secret.as_bytes());
        let (base64, hex) = (STANDARD.encode(secret), hex::encode(secret));
        for form in [secret, &base64, &hex, bytes.trim_matches(['[', ']'])] {
            assert!(!text.contains(form), "{place} shows {secret} as {form}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_values_reach_only_etcd_clients_and_a_stop_ends_their_streams() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(2).await?;
    for node in &mut world.nodes {
        let level = node.args.iter_mut().find(|arg| *arg == "debug");
        "trace".clone_into(level.context("no log level")?);
        node.args
            .extend(["--http-token", PASSWORD].map(str::to_owned));
    }
    for node in 1..=2 {
        world.start(node)?;
        world.adopt(node).await?;
    }
    world.leader(TIMEOUT).await?;
    get(&world, 1, "trace").await?;
    let (key, value) = (STANDARD.encode(KEY), STANDARD.encode(VALUE));
    // One of the two nodes forwards its write.
    for node in 1..=2 {
        let port = world.node(node).http;
        eventually(TIMEOUT, "a put", async || grpc_put(port).await).await?;
    }
    let unknown_lease = json!({"key": key, "value": value, "lease": 7});
    call(&world, 1, "v3/kv/put", &unknown_lease).await?;
    let login = json!({"name": "root", "password": PASSWORD});
    call(&world, 1, "v3/auth/authenticate", &login).await?;

    let args = &world.node(1).args;
    let dir = args.iter().skip_while(|arg| *arg != "--data-dir").nth(1);
    let socket = std::path::Path::new(dir.context("no data directory")?).join("control.sock");
    let (control, range) = (Client::unix(&socket)?, json!({"key": key}).to_string());
    eventually(TIMEOUT, "a read on the control socket", async || {
        let found: Value = control.call(Method::POST, "/v3/kv/range", &range).await?;
        ensure!(found["kvs"][0]["value"] == value, "{found}");
        Ok(())
    })
    .await?;
    for route in ROUTES.split(' ') {
        assert_no_secret(&get(&world, 1, route).await?.text().await?, route);
    }
    let metrics = get(&world, 1, "metrics").await?.text().await?;
    ensure!(metrics.contains("\nsynod_kv_keys 1\n"), "{metrics}");

    let mut events = get(&world, 1, "events").await?;
    assert_no_secret(
        &read_until(&mut events, "event: balances").await?,
        "/events",
    );
    let watch = json!({"create_request": {"key": key, "start_revision": 1}});
    let mut watch = call(&world, 1, "v3/watch", &watch).await?;
    read_until(&mut watch, &value).await?;
    eventually(TIMEOUT, "health", async || probe(&world, true).await).await?;
    ensure!(world.stop(1, TIMEOUT).await?.success());
    eventually(TIMEOUT, "no quorum", async || probe(&world, false).await).await?;
    watch
        .bytes()
        .await
        .context("the watch did not end cleanly")?;
    for node in &world.nodes {
        assert_no_secret(&std::fs::read_to_string(&node.log)?, "the log");
    }
    Ok(())
}
