//! Owners' commands and refunds when an endpoint fails after a transaction is signed.

use crate::lying_rpc::{FalseResponse, Liar};
use crate::support::{SYNOD, World, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::process::Stdio;
use std::time::Duration;
use synod_devchain::DEV_KEYS;
use synod_wire::{Address, Token};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

const SOON: Duration = Duration::from_secs(30);

fn owner(world: &World, rpc: &str, args: &[&str]) -> Command {
    let mut command = Command::new(SYNOD);
    command
        .args(args)
        .arg("--yes")
        .env_clear()
        .kill_on_drop(true);
    command.env("SYNOD_RPC", rpc);
    command.env("SYNOD_CONTRACT", world.contract.to_string());
    command.env("SYNOD_KEY", hex::encode(DEV_KEYS[0]));
    command
}

/// The exit code and everything that was printed.
async fn run(mut command: Command) -> Result<(Option<i32>, String)> {
    let output = command.output().await?;
    let printed = String::from_utf8([output.stdout, output.stderr].concat())?;
    Ok((output.status.code(), printed))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_payment_has_printed_its_hash_and_a_nonce_that_prevents_a_second_one()
-> Result<()> {
    let world = World::new(1).await?;
    let rpc = Liar::before(&world.direct_rpc, |call, _| {
        let pending = call["method"] == "eth_getTransactionReceipt";
        pending.then(|| FalseResponse::Json(json!({ "result": null })))
    })
    .await;
    rpc.lies(true);
    let payee = Address([0x31; 20]);
    let to = payee.to_string();
    let fund = ["contract", "fund", &to, "--value", "1"];
    let mut first = owner(&world, &rpc.url, &fund)
        .stdout(Stdio::piped())
        .spawn()?;
    let mut lines = BufReader::new(first.stdout.take().context("stdout")?).lines();
    let mut word_after = async |label: &str| {
        while let Some(line) = lines.next_line().await? {
            if let Some(rest) = line.strip_prefix(label) {
                return Ok(rest.split_whitespace().next().context("a word")?.to_owned());
            }
        }
        anyhow::bail!("no line starts with {label:?}")
    };
    let tx = word_after("signed     transaction").await?;
    let nonce = word_after("nonce").await?;
    eventually(SOON, "the payment is mined", async || {
        let receipt = world
            .chain_call("eth_getTransactionReceipt", json!([tx]))
            .await?;
        ensure!(receipt["status"] == "0x1", "{receipt}");
        Ok(())
    })
    .await?;
    first.kill().await?;

    let repeat = [&fund[..], &["--nonce", &nonce]].concat();
    let (code, printed) = run(owner(&world, &world.direct_rpc, &repeat)).await?;
    ensure!(
        code == Some(1) && printed.contains("Nothing was sent"),
        "{printed}"
    );
    ensure!(world.chain.balance_wei(payee).await? == 10_u128.pow(18));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_refund_exits_1_and_can_be_retried_after_the_deactivation() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(1).await?;
    let rpc = Liar::before(&world.direct_rpc, |call, _| {
        let payment = call["method"] == "eth_estimateGas" && call["params"][0]["data"] == "0x";
        let error = json!({ "code": 3, "message": "execution reverted" });
        payment.then(|| FalseResponse::Json(json!({ "error": error })))
    })
    .await;
    rpc.lies(true);
    world.set_option(1, "--rpc", &rpc.url);
    // With a token, only the owner's signature authorises the retry.
    world.add_options(&["--http-token", &"0123456789abcdef".repeat(4)]);
    world.start(1)?;
    world.adopt(1).await?;
    world.leader(SOON).await?;
    let view = world.chain.view().await?;
    let wallet = view.member(Token(1)).context("a member")?.wallet;
    let held = world.chain.balance_wei(wallet).await?;

    let url = format!("http://127.0.0.1:{}", world.node(1).http);
    let leave = ["leave", "--refund", "--node", &url, "--token", "1"];
    let (code, printed) = run(owner(&world, &rpc.url, &leave)).await?;
    ensure!(
        code == Some(1) && printed.contains("(deactivation)"),
        "{printed}"
    );
    ensure!(world.chain.view().await?.member(Token(1)).is_none());
    eventually(SOON, "the node sees its deactivation", async || {
        let status = world.status(1).await?;
        ensure!(status["phase"] == "fenced", "{}", status["phase"]);
        Ok(())
    })
    .await?;

    rpc.lies(false);
    let (code, printed) = run(owner(&world, &rpc.url, &leave)).await?;
    ensure!(code == Some(0), "{printed}");
    ensure!(world.chain.balance_wei(wallet).await? < held / 100);
    let ended = eventually(SOON, "the node stops", async || {
        world.ended(1)?.context("it runs")
    })
    .await?;
    ensure!(ended.success(), "{ended}");
    Ok(())
}
