//! The Rust client against real nodes, and against a proxy that replays or drops their answers.

use super::socket;
use crate::support::client;
use crate::support::up::Up;
use anyhow::{Context, Result, ensure};
use axum::body::Bytes;
use axum::http::{Method, StatusCode, Uri};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use synod_client::{
    Address, Client, ClientPolicy, Config, Counter, Credentials, Error, Etcd, EtcdError,
    EtcdMethod, Hash, History, Store,
};
use synod_etcd::pb;

pub fn config(up: &Up) -> Result<Config> {
    let read = |name| std::fs::read_to_string(up.dir.path().join(name));
    let contract = read("contract")?
        .split(' ')
        .next()
        .context("an address")?
        .parse()?;
    let nodes = (0..3).map(|offset| format!("https://127.0.0.1:{}", up.http + offset));
    let policy = ClientPolicy::from_toml(&read("pinned-policy.toml")?)?;
    Ok(Config::with_policy(
        nodes.collect(),
        31_337,
        contract,
        policy,
    ))
}

pub async fn connect(up: &Up, app: u8) -> Result<Client> {
    Ok(Client::connect(config(up)?, Credentials::Agent(socket(up, app))).await?)
}

pub async fn history(up: &Up) -> Result<History> {
    Ok(connect(up, 1)
        .await?
        .create("history", Hash::ZERO, &[])
        .await?
        .history)
}

pub async fn namespaces_are_separate(up: &Up) -> Result<()> {
    let (ours, theirs) = (connect(up, 1).await?, connect(up, 2).await?);
    let operator = Client::connect(config(up)?, Credentials::Anonymous).await?;
    assert_eq!(ours.app(), Some(Address([1; 20])));
    let created = ours.create("private", Hash([1; 32]), b"ours").await?;
    for other in [theirs, operator] {
        assert_eq!(other.read("private").await?, None);
        let advanced = other.advance(&created, Hash([2; 32]), &[]).await;
        assert!(matches!(advanced, Err(Error::Forked(None))), "{advanced:?}");
    }
    assert_eq!(ours.advance(&created, Hash([3; 32]), &[]).await?.value, 1);
    let stale = ours.advance(&created, Hash([3; 32]), &[]).await;
    assert!(matches!(stale, Err(Error::Forked(Some(_)))), "{stale:?}");
    Ok(())
}

pub async fn a_store_keeps_state_that_its_counter_has_lost(up: &Up) -> Result<()> {
    let (client, dir) = (connect(up, 1).await?, up.dir.path().join("store"));
    std::fs::create_dir(&dir)?;
    // An `open` that was killed before it created the counter has left this file.
    std::fs::write(dir.join(format!("store.{}", Hash([1; 32]))), [1; 32])?;
    let store = Store::open(&client, "store", &dir).await?;
    assert!(store.state().is_empty());
    let created = client.read("store").await?.context("the counter")?;
    store.commit(b"state").await?;
    let latest = client.read("store").await?.context("the counter")?;

    // These writes stand in for a rollback of the cluster.
    let mut counter = latest.clone();
    for digest in [created.digest, Hash::ZERO] {
        counter = client.advance(&counter, digest, &[]).await?;
        let refusal = Store::open(&client, "store", &dir).await.err();
        assert!(matches!(refusal, Some(Error::RolledBack)), "{refusal:?}");
    }
    client.advance(&counter, latest.digest, &[]).await?;
    assert_eq!(Store::open(&client, "store", &dir).await?.state(), b"state");
    assert_eq!(std::fs::read_dir(&dir)?.count(), 1);
    Ok(())
}

pub async fn signers_must_meet_the_policy(up: &Up) -> Result<()> {
    let changes: [fn(&mut Config); 3] = [
        |config| config.policy.insecure_simulator_root = None,
        |config| config.policy.compose_hashes = vec![[9; 32]],
        |config| config.signer_quorum = Some(4),
    ];
    for change in changes {
        let mut config = config(up)?;
        change(&mut config);
        let client = Client::connect(config, Credentials::Agent(socket(up, 1))).await?;
        let read = client.read("any").await;
        assert!(matches!(read, Err(Error::Untrusted(_))), "{read:?}");
    }
    Ok(())
}

pub async fn replayed_answers_are_rejected_and_lost_ones_are_retried(up: &Up) -> Result<()> {
    // The proxy drops the answer to the first successful advance, and repeats that to the first successful read.
    let memory = Arc::new((AtomicBool::new(false), OnceLock::<Bytes>::new()));
    let node = format!("http://127.0.0.1:{}", up.http);
    let (target, state) = (node.clone(), Arc::clone(&memory));
    let proxy = move |method: Method, uri: Uri, body: Bytes| async move {
        let request = client().request(method.clone(), format!("{target}{uri}"));
        let Ok(response) = request
            .header("content-type", "application/json")
            .body(body)
            .send()
            .await
        else {
            return (StatusCode::BAD_GATEWAY, Bytes::new());
        };
        let (status, body) = (
            response.status(),
            response.bytes().await.unwrap_or_default(),
        );
        match method {
            _ if status != StatusCode::OK || !uri.path().starts_with("/counters/") => {
                (status, body)
            }
            Method::POST if !state.0.swap(true, Ordering::Relaxed) => {
                (StatusCode::BAD_GATEWAY, Bytes::new())
            }
            Method::GET => (status, state.1.get_or_init(|| body).clone()),
            _ => (status, body),
        }
    };
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
    let mut config = config(up)?;
    config.nodes = vec![format!("http://{}", listener.local_addr()?)];
    let server =
        tokio::spawn(axum::serve(listener, axum::Router::new().fallback(proxy)).into_future());

    let client = Client::connect(config.clone(), Credentials::Anonymous).await?;
    client.create("replay", Hash([1; 32]), &[]).await?;
    let old = client.read("replay").await?.context("the counter")?;
    assert_eq!(client.advance(&old, Hash([2; 32]), &[]).await?.value, 1);
    assert!(memory.0.load(Ordering::Relaxed));

    // A new client remembers nothing, like a program on a restored disk.
    let restored = Client::connect(config.clone(), Credentials::Anonymous).await?;
    let replayed = restored.read("replay").await;
    assert!(matches!(replayed, Err(Error::Untrusted(_))), "{replayed:?}");
    config.nodes.push(node);
    let with_fallback = Client::connect(config, Credentials::Anonymous).await?;
    assert_eq!(
        with_fallback.read("replay").await?.map(|it| it.value),
        Some(1)
    );
    server.abort();
    Ok(())
}

/// `client` has the default settings, and wrote `before` ahead of a cold start.
pub async fn refuses_a_cold_start_until_it_is_accepted(
    client: &Client,
    before: &Counter,
) -> Result<()> {
    let (etcd, request) = (
        Etcd::new(client),
        pb::RangeRequest {
            key: "key".into(),
            ..Default::default()
        },
    );
    let read = async || {
        etcd.call::<pb::RangeResponse>(EtcdMethod::Range, &request)
            .await
    };
    let refused = read().await;
    ensure!(
        matches!(refused, Err(EtcdError::Failed(Error::Interrupted(_)))),
        "{refused:?}"
    );
    let Err(Error::Interrupted(found)) = client.advance(before, before.digest, &[]).await else {
        anyhow::bail!("the client has believed the cluster");
    };
    client.accept(found.history);
    read().await?;
    ensure!(client.advance(before, before.digest, &[]).await?.value == 1);
    Ok(())
}
