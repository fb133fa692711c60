//! Bad input gets a message that names the value, where it came from and the remedy, and a non-zero exit.

use crate::support::anvil::TestChain;
use crate::support::{SYNOD, World, eventually};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::process::Output;
use std::time::Duration;
use synod_devchain::DEV_KEYS;
use tokio::process::Command;

/// The node's arguments with some replaced.
pub fn changed(world: &World, id: u64, changes: &[(&str, &str)]) -> Vec<String> {
    let mut args = world.node(id).args.clone();
    for (option, value) in changes {
        match args.iter().position(|arg| arg == option) {
            Some(at) => args[at + 1] = (*value).to_owned(),
            None => args.extend([(*option).to_owned(), (*value).to_owned()]),
        }
    }
    args
}

/// The same, run to its end.
async fn refused(
    world: &World,
    id: u64,
    changes: &[(&str, &str)],
    env: &[(&str, &str)],
) -> Result<String> {
    let args = changed(world, id, changes);
    let env: Vec<(String, String)> = env
        .iter()
        .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
        .collect();
    let run = Command::new(SYNOD)
        .args(args)
        .env_clear()
        .envs(env)
        .kill_on_drop(true)
        .output();
    let output: Output = tokio::time::timeout(Duration::from_secs(60), run).await??;
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(
        output.status.code() == Some(1),
        "expected exit 1, found {:?}: {text}",
        output.status
    );
    Ok(text)
}

fn names(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in: {text}");
    }
}

/// One world for all of them, in which no node ever starts; the last one leaves its chain a day ahead.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn failed_startup_reports_the_cause_and_the_remedy() -> Result<()> {
    let mut world = World::on(TestChain::Instant, 1).await?;
    let done = every_bad_start_names_the_value_and_the_remedy(&mut world).await;
    done.context("a bad start")?;
    let done =
        a_node_that_its_own_policy_refuses_says_all_that_failed_and_is_not_called_unattested(
            &world,
        )
        .await;
    done.context("its own policy")?;
    let done = a_clock_that_is_a_day_behind_the_chain_is_named(&world).await;
    done.context("a clock that is behind")
}

async fn every_bad_start_names_the_value_and_the_remedy(world: &mut World) -> Result<()> {
    let text = refused(
        world,
        1,
        &[
            ("--dstack-socket", "/nowhere/dstack.sock"),
            ("--agent-wait", "0.5"),
        ],
        &[],
    )
    .await?;
    names(&text, &["/nowhere/dstack.sock", "guest agent"]);

    let nobody = "0x00000000000000000000000000000000000000aa";
    let text = refused(
        world,
        1,
        &[("--contract", nobody), ("--data-dir", &fresh(world, "a"))],
        &[],
    )
    .await?;
    names(&text, &[nobody, "code"]);

    let text = refused(
        world,
        1,
        &[
            ("--chain-id", "8453"),
            ("--insecure-simulator-root", ""),
            ("--data-dir", &fresh(world, "b")),
        ],
        &[],
    )
    .await?;
    names(&text, &["8453", "31337"]);

    // its own data directory, since a directory belongs to one token
    let mut args = world.node(1).args.clone();
    args[1] = "9".to_owned();
    world.nodes[0].args.clone_from(&args);
    let text = refused(world, 1, &[("--data-dir", &fresh(world, "c"))], &[]).await?;
    names(&text, &["token 9", &world.contract.to_string(), "mint"]);
    world.nodes[0].args[1] = "1".to_owned();
    every_bad_setting_is_named(world).await
}

async fn every_bad_setting_is_named(world: &World) -> Result<()> {
    let text = refused(
        world,
        1,
        &[("--http-host", "0.0.0.0")],
        &[
            ("DS_HEARTBEAT_INTERVAL", "fast"),
            ("DS_ELECTION_TIMEOUT", "-1"),
        ],
    )
    .await?;
    names(
        &text,
        &[
            "3 errors",
            "DS_HEARTBEAT_INTERVAL",
            "fast",
            "DS_ELECTION_TIMEOUT",
            "-1",
            "0.0.0.0",
            "loopback",
        ],
    );

    let text = refused(
        world,
        1,
        &[("--heartbeat-interval", "2"), ("--heartbeat-timeout", "3")],
        &[],
    )
    .await?;
    names(&text, &["3000 ms", "2000 ms", "heartbeat-timeout"]);
    Ok(())
}

async fn a_clock_that_is_a_day_behind_the_chain_is_named(world: &World) -> Result<()> {
    let day = serde_json::json!([86_400]);
    world.chain_call("evm_increaseTime", day).await?;
    let text = refused(world, 1, &[], &[]).await?;
    names(&text, &["clock", "s behind", "secure_time"]);
    Ok(())
}

async fn a_node_that_its_own_policy_refuses_says_all_that_failed_and_is_not_called_unattested(
    world: &World,
) -> Result<()> {
    let args = &world.node(1).args;
    let at = args
        .iter()
        .position(|arg| arg == "--insecure-simulator-root");
    let root = args[at.unwrap() + 1].clone();

    let unnamed = [("--insecure-simulator-root", "")];
    let text = refused(world, 1, &unnamed, &[]).await?;
    names(
        &text,
        &[
            "REFUSED: ",
            "root certificate (expected ",
            &root,
            "\"quote root hash\"",
            "synod agent quote",
        ],
    );

    let policy = fresh(world, "policy.toml");
    let (compose, app) = ("11".repeat(32), "22".repeat(20));
    let of_others = format!("compose_hashes = [\"{compose}\"]\napp_ids = [\"{app}\"]\n");
    std::fs::write(&policy, of_others)?;
    let text = refused(world, 1, &[("--policy", &policy)], &[]).await?;
    names(
        &text,
        &[
            "REFUSED: ",
            &format!("compose hash (expected one of [{compose}], found "),
            &format!("app id (expected one of [{app}], found "),
            "docs/policy.toml",
        ],
    );
    ensure!(!text.contains("UNATTESTED"), "{text}");
    Ok(())
}

fn fresh(world: &World, name: &str) -> String {
    world.dir.path().join(name).display().to_string()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_in_use_and_foreign_data_directory_are_reported() -> Result<()> {
    let mut world = World::led(1).await?;
    let (http, link) = (
        world.node(1).http.to_string(),
        world.node(1).link.to_string(),
    );
    let text = refused(&world, 1, &[("--data-dir", &fresh(&world, "other"))], &[]).await?;
    names(
        &text,
        &["--http-port", &http, "--link-port", &link, "errors"],
    );
    for line in text.to_lowercase().lines() {
        let is_repeated = |words: &&str| line.matches(*words).count() > 1;
        ensure!(
            !["cannot", "stop the process"].iter().any(is_repeated),
            "{line}"
        );
    }

    let text = refused(&world, 1, &[], &[]).await?;
    names(&text, &["in use by another process"]);

    world.kill(1)?;
    let other = "0x00000000000000000000000000000000000000aa";
    let text = refused(&world, 1, &[("--contract", other)], &[]).await?;
    names(&text, &["does not belong to this node", "--data-dir"]);
    let home = world.dir.path().join("node1").display().to_string();
    world.nodes[0].args[1] = "2".to_owned();
    let text = refused(&world, 1, &[("--data-dir", &home)], &[]).await?;
    names(&text, &["token 1", "token 2"]);
    Ok(())
}

#[tokio::test]
async fn print_config_shows_resolved_and_missing_options() -> Result<()> {
    let run = |args: &'static [&str]| {
        let mut command = Command::new(SYNOD);
        command.args(["node", "--print-config"]).args(args);
        command.env_clear().env("DS_HEARTBEAT_INTERVAL", "0.05");
        command.output()
    };
    let output = run(&["2", "--peers", "1:10.9.8.7,3:nowhere"]).await?;
    ensure!(output.status.code() == Some(1), "{:?}", output.status);
    let (known, faults) = (
        String::from_utf8_lossy(&output.stdout).into_owned(),
        String::from_utf8_lossy(&output.stderr).into_owned(),
    );
    names(
        &known,
        &[
            "heartbeat-interval",
            "DS_HEARTBEAT_INTERVAL",
            "missing: pass --contract or set SYNOD_CONTRACT",
            "missing: pass --data-dir or set SYNOD_DATA_DIR",
        ],
    );
    names(
        &faults,
        &[
            "3 errors",
            "No contract address",
            "SYNOD_DATA_DIR",
            "--peers, entry 2 of 2",
            "\"3:nowhere\"",
        ],
    );
    ensure!(!faults.contains("10.9.8.7"), "{faults}");

    let output = run(&[
        "2",
        "--data-dir",
        "d",
        "--contract",
        "0x5fbdb2315678afecb367f032d93f642f64180aa3",
    ])
    .await?;
    ensure!(output.status.success(), "{:?}", output.status);
    ensure!(!String::from_utf8_lossy(&output.stdout).contains("missing"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_adoption_or_gas_reports_it_waits_and_then_continues() -> Result<()> {
    let mut world = World::new(1).await?;
    world.start(1)?;
    let status = eventually(Duration::from_secs(60), "waits for adoption", async || {
        let status = world.status(1).await?;
        ensure!(status["phase"] == "waiting_for_adoption");
        Ok(status)
    })
    .await?;
    let wallet = status["wallet_address"].as_str().unwrap();
    names(
        &status["missing"][0].to_string(),
        &[wallet, "synod contract adopt 1 --wallet"],
    );

    // adopted without a wei
    obey(&status, &["--fund", "0"]).await?;
    let status = eventually(Duration::from_secs(60), "waits for gas", async || {
        let status = world.status(1).await?;
        ensure!(status["phase"] == "waiting_for_gas", "{}", status["phase"]);
        Ok(status)
    })
    .await?;
    names(
        &status["missing"][0].to_string(),
        &[wallet, "ether", "synod contract fund"],
    );
    obey(&status, &[]).await?;
    world.leader(Duration::from_secs(60)).await?;
    Ok(())
}

/// What a waiting node says is to be done, as it stands, and some more words; by the owner of token 1.
async fn obey(status: &Value, more: &[&str]) -> Result<()> {
    let remedy = status["missing"][0]["remedy"].as_str();
    let remedy = remedy.context("a remedy")?;
    let (_, line) = remedy.split_once("synod ").context("a command")?;
    let words = line.split(';').next().unwrap_or_default();
    let mut command = Command::new(SYNOD);
    command
        .args(words.split_whitespace())
        .args(more)
        .arg("--yes");
    let key = hex::encode(DEV_KEYS[0]);
    let output = command.env_clear().env("SYNOD_KEY", key).output().await?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{remedy}: {errors}");
    Ok(())
}
