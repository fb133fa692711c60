//! Output and exit codes of the small commands that operators and containers run.

use crate::inspection;
use crate::support::{World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

/// Exit code, and all that it wrote.
async fn synod(args: &[&str]) -> Result<(Option<i32>, String)> {
    let (code, out, err) = inspection::synod(args).await?;
    Ok((code, out + &err))
}

/// As in a CVM: the API is reached from outside, by strangers who want evidence and by whoever has the token, and what the node says is collected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_serves_remote_clients_json_logs_and_health_checks() -> Result<()> {
    let mut world = World::new(1).await?;
    let token = "0123456789abcdef".repeat(4);
    let file = world.dir.path().join("token");
    std::fs::write(&file, format!("{token}\n"))?;
    let args = &mut world.nodes[0].args;
    let at = args.iter().position(|arg| arg == "--log-format");
    let at = at.context("the harness asks for text")?;
    args.drain(at..at + 2);
    let options = [
        "--http-host".to_owned(),
        "0.0.0.0".to_owned(),
        "--http-token".to_owned(),
        format!("file:{}", file.display()),
    ];
    args.extend(options);
    world.start(1)?;
    let done = a_node_whose_output_is_collected_logs_json(&world).await;
    done.context("whose output is collected")?;
    world.adopt(1).await?;
    world.leader(SOON).await?;
    let done =
        a_node_with_a_token_is_verified_by_strangers_and_written_to_by_its_owner(&world, &token);
    done.await.context("with a token")?;
    let done = a_health_check_says_whether_a_node_answers(&mut world).await;
    done.context("a health check")
}

/// Whoever collects it gets one object a line.
async fn a_node_whose_output_is_collected_logs_json(world: &World) -> Result<()> {
    let log = &world.node(1).log;
    eventually(SOON, "a line of the log", async || {
        let text = std::fs::read_to_string(log)?;
        let line = text.lines().next().context("nothing yet")?;
        let line: Value = serde_json::from_str(line)?;
        ensure!(
            line["level"].is_string() && line["message"].is_string(),
            "{line}"
        );
        Ok(())
    })
    .await
}

async fn a_node_with_a_token_is_verified_by_strangers_and_written_to_by_its_owner(
    world: &World,
    token: &str,
) -> Result<()> {
    let (status, answer) = world.increment(1).await?;
    ensure!(status == 401, "{status} {answer}");
    let url = format!("http://127.0.0.1:{}", world.node(1).http);
    let written = client().post(format!("{url}/increment")).bearer_auth(token);
    let written = written.send().await?.status();
    ensure!(written.is_success(), "{written}");
    let (code, reported) = synod(&["verify", &url]).await?;
    ensure!(
        reported.contains("SIMULATED") || reported.contains("REFUSED"),
        "{code:?} {reported}"
    );
    let log = std::fs::read_to_string(&world.node(1).log)?;
    ensure!(!log.contains(token), "the token is in the log");
    Ok(())
}

async fn a_health_check_says_whether_a_node_answers(world: &mut World) -> Result<()> {
    let url = format!("http://127.0.0.1:{}", world.node(1).http);
    let (code, reported) = synod(&["health", &url]).await?;
    ensure!(
        code == Some(0) && reported.starts_with("node 1: leads term 1"),
        "{code:?} {reported}"
    );
    world.kill(1)?;
    let (code, reported) = synod(&["health", &url]).await?;
    ensure!(
        code == Some(1) && reported.contains("cannot connect"),
        "{code:?} {reported}"
    );
    Ok(())
}

#[tokio::test]
async fn compose_prints_the_hash_of_the_file_that_it_writes() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let (text, made) = (
        dir.path().join("cvm.yaml"),
        dir.path().join("app-compose.json"),
    );
    let shown = |path: &std::path::Path| path.display().to_string();
    let ours = include_str!("../../app-compose.yaml");
    std::fs::write(&text, ours)?;
    let (code, reported) = synod(&["compose", &shown(&text)]).await?;
    ensure!(
        code == Some(1) && reported.contains("REPLACE") && !made.exists(),
        "{code:?} {reported}"
    );
    std::fs::write(
        &text,
        ours.replace("REPLACE-WITH-THE-DIGEST", &"0".repeat(64))
            .replace("REPLACE-WITH-THE-CHAIN-ID", "1")
            .replace("REPLACE-WITH-THE-CONTRACT-ADDRESS", &"1".repeat(40))
            .replace(
                "REPLACE-WITH-THE-HOSTS-OF-YOUR-ENDPOINTS",
                "a.example,b.example",
            )
            .replace("REPLACE-WITH-THEIR-MAJORITY", "2")
            .replace("REPLACE-WITH-THE-HASH-OF-YOUR-SECRET", &"1".repeat(64))
            .replace("REPLACE-WITH-THE-ANCHOR-ADDRESS", &"2".repeat(40))
            .replace("REPLACE-WITH-", "filled-"),
    )?;
    let (code, reported) = synod(&["compose", &shown(&text)]).await?;
    ensure!(
        code == Some(1) && reported.contains("--kms-id") && !made.exists(),
        "{reported}"
    );
    let (code, reported) = synod(&["compose", &shown(&text), "--kms-id", "3059"]).await?;
    ensure!(code == Some(0), "{reported}");
    let hash = reported
        .lines()
        .find_map(|line| line.strip_prefix("compose hash  "))
        .context("a hash")?;
    ensure!(
        reported.contains(&format!("allow-compose {hash}")),
        "the contract's line: {reported}"
    );
    let (code, again, _) = inspection::synod(&["compose", &shown(&made)]).await?;
    ensure!(code == Some(0) && again.trim() == hash, "{again} {hash}");

    // a final newline gives another hash, and a warning
    let written = std::fs::read_to_string(&made)?;
    std::fs::write(&made, format!("{written}\n"))?;
    let (code, other, warned) = inspection::synod(&["compose", &shown(&made)]).await?;
    ensure!(
        code == Some(0) && warned.contains("warning: file:"),
        "{warned}"
    );
    ensure!(other.trim().len() == 64 && other.trim() != hash, "{other}");

    std::fs::write(&made, written.replace("\"3059\"", "\"\""))?;
    let (code, _, why) = inspection::synod(&["compose", &shown(&made)]).await?;
    ensure!(
        code == Some(1) && why.contains("error: key_provider_id:"),
        "{why}"
    );

    // a file that fails the audit still gets its hash, alone on standard output
    std::fs::write(&made, written.replace("\"docker-compose\"", "\"bash\""))?;
    let (code, failed, why) = inspection::synod(&["compose", &shown(&made)]).await?;
    ensure!(code == Some(1) && why.contains("error: runner:"), "{why}");
    let (code, alone) = synod(&["compose-hash", &shown(&made)]).await?;
    ensure!(code == Some(0) && alone == failed, "{alone} {failed}");
    Ok(())
}

/// The members are the backup: one command says whether a disk may go (docs/cluster/operate.md).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_allows_losing_a_disk_only_if_a_majority_has_the_log_without_it() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led(3).await?;
    let leader = world.leader(Duration::from_secs(15)).await?;
    let (code, body) = world.increment(leader).await?;
    ensure!(code == 200, "{body}");
    let url = format!("http://127.0.0.1:{}", world.node(leader).http);
    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let (one, other) = (others[0], others[1]);
    let without = one.to_string();
    let words = ["health", "--without", &without, &url];
    // a majority has the entry, and the others a moment later
    eventually(Duration::from_secs(20), "all have it", async || {
        let (code, reported) = synod(&words).await?;
        ensure!(
            code == Some(0) && reported.contains("may lose its disk"),
            "{reported}"
        );
        Ok(())
    })
    .await?;
    world.kill(other)?;
    let (code, body) = world.increment(leader).await?;
    ensure!(code == 200, "{body}");
    let (code, reported) = synod(&words).await?;
    ensure!(
        code == Some(1) && reported.contains("must keep its disk"),
        "{reported}"
    );
    let (code, reported) = synod(&["health", "--without", "9", &url]).await?;
    ensure!(
        code == Some(1) && reported.contains("9 is not a member"),
        "{reported}"
    );
    // it has the entry, and hears a moment later that it counts
    world.all_count(2, Duration::from_secs(20)).await?;
    world.kill(leader)?;
    the_last_of_three_says_who_is_gone_and_what_to_do(&world, one, [other, leader]).await
}

async fn the_last_of_three_says_who_is_gone_and_what_to_do(
    world: &World,
    last: u64,
    gone: [u64; 2],
) -> Result<()> {
    let within = Duration::from_secs(10);
    eventually(within, "it misses a majority", async || {
        let status = world.status(last).await?;
        let (phase, missing) = (&status["phase"], status["missing"][0].to_string());
        let named = gone
            .iter()
            .all(|id| missing.contains(&format!("node {id}")));
        ensure!(
            phase == "waiting_for_majority" && named && missing.contains("Start node"),
            "{phase}: {}",
            status["summary"]
        );
        Ok(())
    })
    .await?;
    let (code, body) = world.increment(last).await?;
    let detail = body["detail"].as_str().unwrap_or_default();
    ensure!(
        code == 503 && detail.contains("No quorum") && body["leader"].is_null(),
        "a client is sent to a dead leader: {code} {body}"
    );
    let counter = world.get(last, "/counter").await?;
    ensure!(counter["value"] == 2, "reads are local: {counter}");
    let url = format!("http://127.0.0.1:{}", world.node(last).http);
    let (code, reported) = synod(&["health", &url]).await?;
    ensure!(
        code == Some(0) && reported.contains("Start node"),
        "{code:?} {reported}"
    );
    Ok(())
}
