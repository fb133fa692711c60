//! Experiments in `synod up`, through its prompt and its console server.

use crate::inspection::synod;
use crate::support::up::Up;
use crate::support::{client, eventually, turn};
use anyhow::{Context, Result, bail, ensure};
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use std::io::Write;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// Types a line at the prompt, and waits for new output that contains `answer`.
async fn ask(up: &mut Up, line: &str, answer: &str) -> Result<()> {
    let before = up.out().matches(answer).count();
    writeln!(
        up.child.stdin.as_mut().context("stdin is a pipe")?,
        "{line}"
    )?;
    eventually(SOON, line, async || {
        ensure!(up.out().matches(answer).count() > before, "{}", up.out());
        Ok(())
    })
    .await
}

/// The console's URL, with a trailing slash.
fn console(up: &Up) -> Result<String> {
    let out = up.out();
    let url = out.lines().find_map(|line| line.strip_prefix("Console: "));
    Ok(url.with_context(|| out.clone())?.to_owned())
}

async fn send(request: RequestBuilder) -> Result<(u16, Value)> {
    let response = request.send().await?;
    Ok((response.status().as_u16(), response.json().await?))
}

fn command(console: &str, line: &str) -> RequestBuilder {
    let request = client().post(format!("{console}lab"));
    request.json(&json!({ "command": line }))
}

async fn wait_for(up: &Up, node: u16, what: &str, holds: impl Fn(&Value) -> bool) -> Result<()> {
    let url = format!("{}nodes/{node}/{what}", console(up)?);
    let waited = eventually(SOON, &url, async || {
        let (status, body) = send(client().get(&url)).await?;
        ensure!(status == 200 && holds(&body), "{status} {body}");
        Ok(())
    });
    waited.await.with_context(|| up.out())
}

/// The node that takes over from node 3. The newer log wins, so it need not be node 2.
async fn successor(up: &Up) -> Result<u16> {
    let console = console(up)?;
    eventually(SOON, "node 1 or 2 leads", async || {
        for node in [1, 2] {
            let (_, status) = send(client().get(format!("{console}nodes/{node}/status"))).await?;
            if status["takes_writes"] == true {
                return Ok(node);
            }
        }
        bail!("{}", up.out())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn delay_partition_and_pause_affect_a_real_cluster() -> Result<()> {
    let _turn = turn().await;
    let mut up = Up::start(3)?;
    up.ready().await?;
    let (console, leads) = (console(&up)?, |status: &Value| {
        status["takes_writes"] == true
    });
    wait_for(&up, 3, "status", leads).await?;

    // Node 2 gets node 3's answer before node 1's offer.
    ask(&mut up, "delay 5000 from 1 to 2", "by 5000 ms").await?;
    ask(&mut up, "sell 3 1", "Buffering message for causal delivery").await?;
    ask(&mut up, "heal", "Healed").await?;

    ask(&mut up, "partition 3", "[3] | [1, 2]").await?;
    let next = successor(&up).await?;
    ask(&mut up, &format!("use {next}\nincrement 5"), "Counter: 5").await?;
    let (_, lab) = send(client().get(format!("{console}lab"))).await?;
    ensure!(lab["partition"] == json!([[3], [1, 2]]), "{lab}");
    // A restart does not escape the partition.
    for line in ["kill 3", "start 3"] {
        let (status, body) = send(command(&console, line)).await?;
        ensure!(status == 200, "{body}");
    }
    wait_for(&up, 3, "status", |it| {
        let frames = &it["frames"];
        frames["sent"]["HEARTBEAT"].as_u64() >= Some(5) && frames["received"] == json!({})
    })
    .await?;
    ask(&mut up, "heal", "Healed").await?;
    wait_for(&up, 3, "status", |it| leads(it) && it["counter_value"] == 5).await?;

    ask(&mut up, "pause 3", "Paused node 3").await?;
    ask(&mut up, "use 3", "Node 3 is paused").await?;
    let (status, problem) = send(client().get(format!("{console}nodes/3/status"))).await?;
    ensure!(
        status == 504 && problem["code"] == "node-paused",
        "{problem}"
    );
    let next = successor(&up).await?;
    ask(&mut up, &format!("use {next}\ncounter"), "Counter: 5").await?;
    ask(&mut up, "resume 3", "Resumed node 3").await?;
    wait_for(&up, 3, "status", |it| it["counter_value"] == 5).await?;

    ask(&mut up, "pause 1\nquit", "stopping").await?;
    ensure!(up.child.wait()?.success(), "{}", up.out());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_server_checks_origin_and_token_and_no_node_stays_paused() -> Result<()> {
    let _turn = turn().await;
    let token = "0123456789abcdef".repeat(4);
    let mut up = Up::with(1, &[("SYNOD_HTTP_TOKEN", &token)])?;
    up.ready().await?;
    let console = console(&up)?;
    let get = |path: &str| client().get(format!("{console}{path}"));
    let post = |path: &str| client().post(format!("{console}{path}"));
    let run = |line| command(&console, line).bearer_auth(&token);
    for (request, expected) in [
        (run("heal").header("origin", "http://other.example"), 403),
        (
            get("nodes/1/status").header("sec-fetch-site", "cross-site"),
            403,
        ),
        (get("lab").header("host", "other.example"), 421),
        (
            run("heal").header("origin", console.trim_end_matches('/')),
            200,
        ),
        (command(&console, "kill 1"), 401),
        (post("nodes/1/increment"), 401),
        (post("nodes/1/increment").bearer_auth(&token), 200),
        (post("nodes/1/control/faults").bearer_auth(&token), 404),
        (post("lab").body(vec![b' '; 65_537]), 413),
        (get("nodes/2/status"), 404),
        (run("quit"), 400),
        (run("pause 2"), 409),
    ] {
        let (status, body) = send(request).await?;
        ensure!(
            status == expected,
            "expected {expected}, found {status} {body}"
        );
    }
    let page = get("").send().await?.text().await?;
    ensure!(page.contains("<html data-lab"), "{page}");

    // An event stream ends when its node is paused.
    let mut events = get("nodes/1/events").bearer_auth(&token).send().await?;
    ensure!(events.status() == 200 && events.chunk().await?.is_some());
    ensure!(send(run("pause 1")).await?.0 == 200);
    while events.chunk().await?.is_some() {}

    let node = *up.children().first().context("a node")?;
    up.child.kill()?;
    eventually(SOON, "the paused node exits", async || {
        let status = std::fs::read_to_string(format!("/proc/{node}/status")).unwrap_or_default();
        ensure!(status.is_empty() || status.contains("zombie"), "{status}");
        Ok(())
    })
    .await
}

/// The exit code of `synod verify` for this proof.
fn verify(up: &Up, proof: &Value, flags: &str) -> Result<Option<i32>> {
    let dir = up.dir.path();
    std::fs::write(dir.join("proof.json"), format!("\u{feff}{proof:#}\r\n"))?;
    let mut command = std::process::Command::new(&up.program);
    command
        .current_dir(dir)
        .args(["verify", "proof.json"])
        .args(flags.split(' '));
    Ok(command.output()?.status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lying_leader_is_replaced_and_its_proof_verifies() -> Result<()> {
    let _turn = turn().await;
    let mut up = Up::with_flags(4, &["--strict-signing", "--apps", "1"])?;
    up.ready().await?;
    let signs = |it: &Value| {
        it["signing"]["compromised_nodes_tolerated"] == 1 && it["signing"]["refusal"].is_null()
    };
    wait_for(&up, 4, "status", |it| {
        it["takes_writes"] == true && signs(it)
    })
    .await?;
    ask(&mut up, "lie 4", "false root").await?;
    wait_for(&up, 3, "status", |it| {
        it["takes_writes"] == true && it["signing"]["distrusted"][0]["token_id"] == 4
    })
    .await?;

    let mut proof = up.get(3, "members/4/contradiction").await?;
    let flags = "--contradiction --policy policy.toml";
    ensure!(verify(&up, &proof, flags)? == Some(3));
    ensure!(verify(&up, &proof, "--policy policy.toml")? == Some(2));
    proof["proof"]["token"] = json!(3);
    ensure!(verify(&up, &proof, flags)? == Some(4));
    proof["proof"]["token"] = json!(4);
    proof["proof"]["statements"][1]["checkpoint"]["time_ms"] = json!(1);
    ensure!(verify(&up, &proof, flags)? == Some(4));

    a_conviction_lasts_until_a_new_wallet(&up).await
}

async fn a_conviction_lasts_until_a_new_wallet(up: &Up) -> Result<()> {
    let run = async |verb: &str, nodes: &[u16]| {
        for node in nodes {
            let (status, body) = send(command(&console(up)?, &format!("{verb} {node}"))).await?;
            ensure!(status == 200, "{status} {body}");
        }
        Ok(())
    };
    let convicts =
        |it: &Value| it["phase"] == "serving" && it["conditions"][0]["code"] == "contradiction";
    run("kill", &[4]).await?;
    run("start", &[4]).await?;
    wait_for(up, 4, "status", |it| {
        convicts(it) && it["signing"]["refusal"].is_null() && it["cold_starts"] == 0
    })
    .await?;
    run("kill", &[1, 2, 3, 4]).await?;
    run("start", &[1, 2, 3, 4]).await?;
    for node in 1..=3 {
        let is_led = |it: &Value| it["leader_token"].as_u64().is_some_and(|it| it != 4);
        wait_for(up, node, "status", |it| convicts(it) && is_led(it)).await?;
    }
    let url = up.url(1, "");
    for (words, code) in [
        (&["check", "--read-only"][..], 1),
        (&["status"], 0),
        (&["members"], 0),
    ] {
        let (found, out, err) = synod(&[words, &[&url]].concat()).await?;
        ensure!(
            found == Some(code) && out.contains("contract deactivate 4"),
            "{words:?}: {found:?} {out}{err}"
        );
    }

    // `synod up` is the owner, and adopts the new wallet.
    run("kill", &[4]).await?;
    let disk = up.dir.path().join("node4");
    std::fs::remove_dir_all(&disk)?;
    std::fs::create_dir(disk)?;
    run("start", &[4]).await?;
    wait_for(up, 3, "status", |it| {
        it["signing"]["distrusted"] == json!([])
    })
    .await
}
