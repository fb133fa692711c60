//! Writes that a compromised node makes in an application's name, counters without a MAC, and key rotation.

use super::client::{config, connect};
use super::{APPEND, Instance, MISMATCH, NEEDS_APPROVAL, OWNER, copy_dir, socket};
use crate::support::up::Up;
use anyhow::{Context, Result};
use dstack_simulator::{Epoch, HostVersion, InstanceConfig, Running, World, WorldSpec, serve};
use synod_client::{Client, Counter, Credentials, Error, Hash, KeyEpoch, Store};

pub async fn scenarios(up: &Up) -> Result<()> {
    // It submits what any follower can forward: a command in the application's namespace, made without its key.
    let mut keyless = config(up)?;
    keyless.authenticate_writes = false;
    let keyless = Client::connect(keyless, Credentials::Agent(socket(up, 1))).await?;
    tokio::try_join!(
        Box::pin(a_node_cannot_roll_guard_back(up, &keyless)),
        Box::pin(a_read_closes_the_downgrade_that_a_writer_left_open(
            up, &keyless
        )),
        Box::pin(a_store_migrates_once_and_for_good(up, &keyless)),
        Box::pin(guard_follows_rotations_and_can_refuse_stolen_keys(
            up, &keyless
        )),
    )?;
    Ok(())
}

async fn read(client: &Client, name: &str) -> Result<Counter> {
    client.read(name).await?.context("the counter")
}

async fn overwrite(client: &Client, name: &str, digest: Hash, note: &[u8]) -> Result<()> {
    client
        .advance(&read(client, name).await?, digest, note)
        .await?;
    Ok(())
}

async fn a_node_cannot_roll_guard_back(up: &Up, node: &Client) -> Result<()> {
    let app = Instance::new(up, 1, "forged")?;
    app.run(APPEND).await?.with(0);
    let (yesterday, old) = (app.duplicate("yesterday")?, read(node, "forged").await?);
    app.run(APPEND).await?.with(0);
    for note in [&old.note[..], b"guard/1 stopped approvals=0"] {
        overwrite(node, "forged", old.digest, note).await?;
        yesterday.run(APPEND).await?.with(NEEDS_APPROVAL);
    }
    let approval = app.run(APPEND).await?.approval(OWNER).await?;
    app.with(&["--approval", &approval])
        .run(APPEND)
        .await?
        .with(0);
    assert_eq!((yesterday.visits(), app.visits()), (1, 3));
    Ok(())
}

async fn a_store_migrates_once_and_for_good(up: &Up, keyless: &Client) -> Result<()> {
    const NAME: &str = "migrated";
    let [dir, yesterday, empty] = ["latest", "old", "empty"].map(|it| up.dir.path().join(it));
    std::fs::create_dir(&dir)?;
    std::fs::create_dir(&empty)?;
    Store::open(keyless, NAME, &dir)
        .await?
        .commit(b"old")
        .await?;
    let old = read(keyless, NAME).await?;
    copy_dir(&dir, &yesterday)?;

    let mut strict = config(up)?;
    strict.min_key_epoch = Some(KeyEpoch::V0);
    let strict = Client::connect(strict, Credentials::Agent(socket(up, 1))).await?;
    assert!(matches!(
        strict.read(NAME).await,
        Err(Error::Unauthenticated(_))
    ));
    let client = connect(up, 1).await?;
    // A create that loses must not lock the existing counter out.
    let created = client.create(NAME, Hash::ZERO, &[]).await;
    assert!(matches!(created, Err(Error::Forked(Some(_)))));
    let store = Store::open(&client, NAME, &dir).await?;
    assert_eq!(store.state(), b"old");
    let store = store.commit(b"new").await?;
    assert_eq!(read(&strict, NAME).await?.key_epoch, client.key_epoch());

    let restarted = connect(up, 1).await?;
    for (digest, disk) in [(Hash::ZERO, &empty), (old.digest, &yesterday)] {
        overwrite(keyless, NAME, digest, &[]).await?;
        let refusal = Store::open(&restarted, NAME, disk).await.err();
        assert!(
            matches!(refusal, Some(Error::Unauthenticated(_))),
            "{refusal:?}"
        );
    }
    assert!(matches!(
        store.commit(b"newer").await,
        Err(Error::Unauthenticated(_))
    ));
    // The same rollback succeeds against a client that checks no MAC.
    assert_eq!(
        Store::open(keyless, NAME, &yesterday).await?.state(),
        b"old"
    );
    Ok(())
}

async fn a_read_closes_the_downgrade_that_a_writer_left_open(up: &Up, node: &Client) -> Result<()> {
    // With a minimum epoch it creates no marker, like a writer that crashes before it can.
    let mut writer = config(up)?;
    writer.min_key_epoch = Some(KeyEpoch::V0);
    let writer = Client::connect(writer, Credentials::Agent(socket(up, 1))).await?;
    writer.create("unmarked", Hash([1; 32]), &[]).await?;
    let reader = connect(up, 1).await?;
    read(&reader, "unmarked").await?;
    overwrite(node, "unmarked", Hash::ZERO, &[]).await?;
    let found = reader.read("unmarked").await;
    assert!(matches!(found, Err(Error::Unauthenticated(_))), "{found:?}");
    Ok(())
}

/// The same disk in another guest of application 1. Without an epoch, the guest has only API v0.
async fn reboot(up: &Up, app: &Instance, app_epoch: Option<u32>) -> Result<(Instance, Running)> {
    let seed = std::fs::read(up.dir.path().join("simulator.seed"))?;
    let mut spec = WorldSpec::new(seed[..].try_into()?);
    spec.app_id = Some([1; 20]);
    let world = match app_epoch {
        Some(epoch) => World::build_in(HostVersion::V0_6, spec, Epoch::new(0, epoch))?,
        None => World::build(spec)?.without_api_v1(),
    };
    let socket = up.dir.path().join(format!("agents/{app_epoch:?}.sock"));
    let mut rebooted = app.clone();
    *rebooted.flags.last_mut().context("the socket")? = socket.display().to_string();
    let instance = InstanceConfig::new(socket, [1; 32]);
    Ok((rebooted, serve(world.into(), vec![instance]).await?))
}

async fn guard_follows_rotations_and_can_refuse_stolen_keys(up: &Up, node: &Client) -> Result<()> {
    const MIN: [&str; 2] = ["--min-key-epoch", "0.1"];
    let app = Instance::new(up, 1, "rotated")?;
    let (v0, _agent) = reboot(up, &app, None).await?;
    v0.run(APPEND).await?.with(0).saying("key epoch v0");
    // Release 0.2.0 wrote the same digest, without a MAC.
    let digest = read(node, "rotated").await?.digest;
    node.create("released", digest, b"guard/1 stopped approvals=0")
        .await?;
    let mut released = Instance::new(up, 1, "released")?;
    released.dir = app.duplicate("released")?.dir;
    released.run(APPEND).await?.with(0);
    node.create("stranded", digest, b"guard/1 stopped approvals=0")
        .await?;
    let mut stranded = Instance::new(up, 1, "stranded")?;
    stranded.dir = app.duplicate("stranded")?.dir;
    let (stranded, _agent) = reboot(up, &stranded, Some(2)).await?;
    let refused = stranded
        .run(APPEND)
        .await?
        .with(NEEDS_APPROVAL)
        .saying("key rotation");
    assert!(!refused.stderr.contains("older"), "{}", refused.stderr);
    let approval = refused.approval(OWNER).await?;
    stranded
        .with(&["--approval", &approval])
        .run(APPEND)
        .await?
        .with(0);

    app.run(APPEND).await?.with(0).saying("key epoch 0.0");
    let thief = connect(up, 1).await?;
    let old = read(&thief, "rotated").await?;
    let (rotated, _agent) = reboot(up, &app, Some(1)).await?;
    let yesterday = rotated.duplicate("yesterday")?.with(&MIN);
    rotated.run(APPEND).await?.with(0).saying("key epoch 0.1");
    rotated.with(&MIN).run(APPEND).await?.with(0);
    yesterday.run(APPEND).await?.with(MISMATCH);
    app.with(&MIN).run(APPEND).await?.with(125);

    thief
        .advance(&read(node, "rotated").await?, old.digest, &old.note)
        .await?;
    yesterday.run(APPEND).await?.with(NEEDS_APPROVAL);
    Ok(())
}
