//! An app id belongs to one of the cluster's KMSs.

use crate::support::app::{App, kms_root_hash_of};
use crate::support::{SYNOD, World, turn};
use anyhow::{Result, ensure};
use std::time::Duration;
use tokio::process::Command;

const WITHIN: Duration = Duration::from_secs(60);
/// The default KMS, and another one before and after a rotation.
const SEEDS: [[u8; 32]; 3] = [[0xd0; 32], [0xa0; 32], [0xa1; 32]];

/// Runs `synod app` as the owner, and returns its error message, if any.
async fn decide(world: &World, app: &App, words: &str) -> Result<Option<String>> {
    let (port, contract) = (world.node(1).http, world.chain.domain().contract);
    let line = format!(
        "app {words} {} --node 127.0.0.1:{port} --contract {contract}",
        app.id
    );
    let mut command = Command::new(SYNOD);
    command.env("SYNOD_KEY", hex::encode(synod_devchain::DEV_KEYS[0]));
    let output = command.args(line.split(' ')).output().await?;
    Ok((!output.status.success()).then_some(String::from_utf8(output.stderr)?))
}

/// The indexes of the applications that can read their namespace.
async fn served(world: &World, apps: &[App]) -> Result<Vec<usize>> {
    let url = format!("https://127.0.0.1:{}/v3/kv/range", world.node(1).http);
    let mut served = Vec::new();
    for (index, app) in apps.iter().enumerate() {
        let response = app
            .https()
            .await?
            .post(&url)
            .body(r#"{"key":"YQ=="}"#)
            .send()
            .await?;
        ensure!(!response.status().is_server_error(), "{response:?}");
        served.extend(response.status().is_success().then_some(index));
    }
    Ok(served)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_the_kms_of_the_admission_certifies_an_application() -> Result<()> {
    let (_turn, mut world) = (turn().await, World::new(1).await?);
    let (mut apps, mut roots) = (Vec::new(), Vec::new());
    for seed in &SEEDS {
        apps.push(App::under(world.dir.path(), seed, 7).await?);
        roots.push(kms_root_hash_of(seed)?);
    }
    let list = |partner: usize| format!("{},partner={}", roots[0], roots[partner]);
    world.add_options(&["--http-tls", "self", "--app-kms-roots", &list(1)]);
    world.run().await?;
    ensure!(world.get(1, "/apps").await?["default_kms_roots"] == 1);
    ensure!(served(&world, &apps).await? == [0]);
    for (words, is_refused, expected) in [
        ("admit", false, &[0][..]),
        ("admit --kms partnr", true, &[0]),
        ("admit --kms Partner", false, &[1]),
        ("remove", false, &[]),
        ("admit", true, &[]),
        ("admit --kms default", false, &[0]),
        ("admit --kms partner", false, &[1]),
    ] {
        let refusal = decide(&world, &apps[0], words).await?;
        let names_option = refusal.as_ref().map(|it| it.contains("--kms"));
        ensure!(
            names_option == is_refused.then_some(true),
            "{words}: {refusal:?}"
        );
        ensure!(served(&world, &apps).await? == expected, "{words}");
    }
    let signed = decide(&world, &apps[0], "admit --kms default --signature 0x00").await?;
    ensure!(signed.is_some_and(|it| it.contains(" kms=default ")));

    world.stop(1, WITHIN).await?;
    world.set_option(1, "--app-kms-roots", &list(2));
    world.start(1)?;
    world.all_speak(WITHIN).await?;
    world.leader(WITHIN).await?;
    ensure!(served(&world, &apps).await? == [2]);
    Ok(())
}
