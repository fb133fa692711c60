//! Receipts from a real cluster, verified after all its nodes have stopped.

mod customer;

use crate::support::app::{App, kms_root_hash};
use crate::support::{SYNOD, World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::time::Duration;
use synod_api::client::{Client, Method};
use synod_devchain::DEV_KEYS;
use synod_node::datadir::CONTROL;
use synod_proof::ProvenOperation;
use tokio::process::Command;

const SOON: Duration = Duration::from_secs(60);
const KEY: &str = "a\u{1b}[2J\"b";
const SIMULATED: i32 = 3;
const REFUSED: i32 = 4;
const NO_VERDICT: i32 = 2;

/// Runs `synod LINE` in the directory, checks its exit code, and returns its output.
async fn synod(dir: &Path, line: &str, code: i32) -> Result<String> {
    let mut command = Command::new(SYNOD);
    command.args(line.split(' ')).current_dir(dir).env_clear();
    let output = command.output().await?;
    ensure!(output.status.code() == Some(code), "{line}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

fn url(world: &World, node: u64, path: &str) -> String {
    format!("http://127.0.0.1:{}{path}", world.node(node).http)
}

/// Repeats a request until its outcome is certain.
async fn settled(request: RequestBuilder) -> Result<Value> {
    eventually(SOON, "a certain outcome", async || {
        let response = request.try_clone().context("a body")?.send().await?;
        let status = response.status();
        let body: Value = response.json().await?;
        ensure!(!status.is_server_error(), "{body}");
        Ok(body)
    })
    .await
}

/// Makes one write of each kind. Returns the arguments of `synod receipt` for each, and what its verdict must show.
async fn write(world: &World) -> Result<[(String, &'static str); 4]> {
    let value = world.add(1).await?;
    let trade = eventually(SOON, "a settled trade", async || {
        let offer = json!({ "type": "sell", "with": 2, "amount": 2.5 });
        let offer = client().post(url(world, 1, "/trades")).json(&offer);
        let end: Value = offer.send().await?.json().await?;
        ensure!(end["trade"]["status"] == "settled", "{end}");
        Ok(end)
    })
    .await?;
    let trade = trade["trade"]["id"].as_str().context("a trade")?;
    let put = format!("kv put {KEY} blue --json --node {}", url(world, 1, ""));
    let put = eventually(SOON, "a put", async || {
        synod(world.dir.path(), &put, 0).await
    })
    .await?;
    let put: Value = serde_json::from_str(&put)?;
    let revision = put["header"]["revision"].as_str().context("a revision")?;
    let counter = url(world, 1, "/counters/disk");
    let nonce = |byte: &str| format!("0x{}", byte.repeat(32));
    settled(
        client()
            .put(&counter)
            .json(&json!({ "nonce": nonce("01") })),
    )
    .await?;
    let advance = json!({ "nonce": nonce("02"), "expected": 0 });
    let answer = settled(client().post(&counter).json(&advance)).await?;
    let place = &answer["inclusion"];
    Ok([
        (format!("increment {value}"), "increment by 1 to 1"),
        (
            format!("trade {trade}"),
            "settled, 2.5 credits from node 1 to node 2",
        ),
        (
            format!("revision {revision}"),
            r#"put "a\u{1b}[2J\"b", value SHA-256"#,
        ),
        (
            format!("operation {} {}", place["index"], place["position"]),
            "advance counter \"disk\": ok, value 1",
        ),
    ])
}

async fn the_routes_explain_what_they_lack(world: &World) -> Result<()> {
    let get = async |path: &str| settled(client().get(url(world, 2, path))).await;
    for (path, code) in [
        ("/receipts/increments/2", "not-applied-yet"),
        ("/receipts/increments/one", "no-such-operation"),
        ("/receipts/increments/1?size=1", "bad-query"),
        ("/receipts/increments/1?size=99999", "not-applied-yet"),
        ("/receipts/revisions/99", "not-applied-yet"),
        ("/receipts/trades/1-9-9", "no-such-operation"),
        ("/receipts/operations/99999/1", "not-applied-yet"),
        ("/members/9/evidence", "no-evidence"),
        ("/members/1/evidence?session_key=00", "bad-query"),
    ] {
        assert_eq!(get(path).await?["code"], code, "{path}");
    }
    let receipt = get("/receipts/increments/1").await?;
    let proof: ProvenOperation = serde_json::from_value(receipt["proof"].clone())?;
    let size = proof.signed.checkpoint.size;
    let path = get(&format!("/receipts/increments/1?size={size}")).await?;
    assert_eq!(path["inclusion"], receipt["proof"]["inclusion"]);
    let encoded = hex::encode(proof.operation.encode());
    assert_eq!(path["encoded"], format!("0x{encoded}"));
    let beyond = format!("/receipts/operations/{}/2", proof.inclusion.index);
    assert_eq!(get(&beyond).await?["code"], "no-such-operation");
    for voter in proof.verify()? {
        let (token, key) = (voter.token, voter.session);
        let document = get(&format!("/members/{token}/evidence?session_key={key}")).await?;
        assert_eq!(document["session_public"], key.to_string());
    }
    Ok(())
}

async fn only_its_app_sees_an_operation(world: &World) -> Result<()> {
    let dir = world.dir.path();
    let (owner, other) = (App::start(dir, 1).await?, App::start(dir, 2).await?);
    let (owner, other) = (owner.https().await?, other.https().await?);
    let tls = |path: &str| url(world, 1, path).replace("http:", "https:");
    let place = |proof: &Value, position: u64| {
        let index = &proof["inclusion"]["index"];
        format!("/receipts/operations/{index}/{position}")
    };
    let nonce = json!({ "nonce": format!("0x{}", "03".repeat(32)) });
    let created = settled(owner.put(tls("/counters/own")).json(&nonce)).await?;
    let put = json!({ "key": "aw==", "value": "dg==" });
    let put = settled(owner.post(tls("/v3/kv/put")).json(&put)).await?;
    let revision = put["header"]["revision"].as_str().context("a revision")?;
    let written = settled(owner.get(tls(&format!("/receipts/revisions/{revision}")))).await?;
    let missing = settled(client().get(url(world, 1, &place(&created, 2)))).await?;
    assert_eq!(missing["code"], "no-such-operation");
    let control = Client::unix(&dir.join("node1").join(CONTROL))?;
    for proof in [&created, &written["proof"]] {
        let path = place(proof, 1);
        let receipt = settled(owner.get(tls(&path))).await?;
        ensure!(proof["operation"].is_object(), "{proof}");
        assert_eq!(receipt["proof"]["operation"], proof["operation"]);
        for path in [format!("{path}?size=1"), path] {
            assert_eq!(settled(other.get(tls(&path))).await?, missing);
            assert_eq!(settled(client().get(url(world, 1, &path))).await?, missing);
            let local = eventually(SOON, "a certain outcome", async || {
                let response = control.send(Method::GET, &path, "").await?;
                ensure!(!response.status().is_server_error(), "{response:?}");
                Ok(serde_json::from_slice::<Value>(response.body())?)
            });
            assert_eq!(local.await?, missing);
        }
    }
    for path in ["/receipts/increments/1", "/receipts/increments/2"] {
        assert_eq!(settled(owner.get(tls(path))).await?, missing);
    }
    Ok(())
}

/// A wallet's signature is not a credential of the etcd API. `0.json` is an increment's receipt, and `2.json` a put's.
async fn a_signature_opens_no_receipt_for_keys(world: &World, revision: &str) -> Result<()> {
    let place = |name: &str| -> Result<String> {
        let receipt: Value = serde_json::from_slice(&fs::read(world.dir.path().join(name))?)?;
        let inclusion = &receipt["proof"]["inclusion"];
        let (index, position) = (&inclusion["index"], &inclusion["position"]);
        Ok(format!("operations/{index}/{position}"))
    };
    for (path, is_served, phrase) in [
        (place("0.json")?, true, "receipt_version"),
        (place("2.json")?, false, "has no such operation"),
        (
            format!("revisions/{revision}"),
            false,
            "what the etcd API needs",
        ),
    ] {
        let target = url(world, 1, &format!("/receipts/{path}"));
        eventually(SOON, phrase, async || {
            let mut command = Command::new(SYNOD);
            command
                .args(["request", "--token", "1", "GET", &target])
                .env_clear();
            command.env("SYNOD_CONTRACT", world.contract.to_string());
            command.env("SYNOD_KEY", hex::encode(DEV_KEYS[0]));
            let output = command.output().await?;
            let text = String::from_utf8([output.stdout, output.stderr].concat())?;
            ensure!(
                output.status.success() == is_served && text.contains(phrase),
                "{text}"
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

/// `2.json` is the put's receipt.
async fn options_and_edits_change_the_verdict(dir: &Path, contract: &str) -> Result<()> {
    let read = |name| fs::read_to_string(dir.join(name));
    let (policy, receipt) = (read("policy.toml")?, read("2.json")?);
    let without = |key| {
        let lines = policy.lines().filter(|line| !line.starts_with(key));
        lines.collect::<Vec<_>>().join("\n")
    };
    let sorted = serde_json::from_str::<Value>(&receipt)?.to_string();
    let windows = format!("\u{feff}{}", receipt.replace('\n', "\r\n"));
    let utf16 = windows.encode_utf16().flat_map(u16::to_le_bytes);
    fs::write(dir.join("utf16.json"), utf16.collect::<Vec<_>>())?;
    for (name, text) in [
        ("no-root.toml", without("insecure_simulator_root")),
        ("no-app.toml", without("app_ids")),
        ("blue", "blue".to_owned()),
        ("red", "red".to_owned()),
        ("nobody.json", "[]".to_owned()),
        ("sorted.json", sorted),
        ("windows.json", windows),
        (
            "edited.json",
            receipt.replace("\"lease\": 0", "\"lease\": 1"),
        ),
        ("cut.json", receipt[..receipt.len() / 2].to_owned()),
    ] {
        fs::write(dir.join(name), text)?;
    }
    let pinned =
        format!("--contract {contract} --chain-id 31337 --members members.json --value blue");
    let line = format!("verify 2.json --policy policy.toml --json {pinned}");
    let verdict: Value = serde_json::from_str(&synod(dir, &line, SIMULATED).await?)?;
    assert_eq!(verdict["class"], "simulated");
    assert_eq!(verdict["membership_checked"], true);
    let put = &verdict["operation"]["kv"]["changes"][0]["put"];
    assert_eq!(put["key"], format!("0x{}", hex::encode(KEY)));
    synod(dir, "verify 2.json", REFUSED).await?;
    synod(dir, "verify 2.json --policy no-root.toml", REFUSED).await?;
    synod(dir, "verify 2.json --policy no-app.toml", REFUSED).await?;
    for (rest, code) in [
        ("sorted.json", SIMULATED),
        ("windows.json", SIMULATED),
        ("utf16.json", SIMULATED),
        ("edited.json", REFUSED),
        ("2.json --value red", REFUSED),
        ("0.json --value blue", REFUSED),
        ("2.json --chain-id 1", REFUSED),
        ("2.json --members nobody.json", REFUSED),
        ("2.json --members red", NO_VERDICT),
        ("2.json --token 1", NO_VERDICT),
        ("cut.json", NO_VERDICT),
    ] {
        synod(dir, &format!("verify --policy policy.toml {rest}"), code).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn receipts_verify_offline_after_the_cluster_has_stopped() -> Result<()> {
    let _turn = turn().await;
    let mut world =
        World::led_with(&["--http-tls", "self", "--app-kms-roots", &kms_root_hash()?]).await?;
    let (dir, contract) = (&world.dir.path().to_owned(), world.contract.to_string());
    let writes = write(&world).await?;
    for (number, (what, _)) in (0..).zip(&writes) {
        let node = url(&world, 1 + number % 3, "");
        let line = format!("receipt {what} --node {node} --output {number}.json");
        eventually(SOON, "a receipt", async || synod(dir, &line, 0).await).await?;
    }
    the_routes_explain_what_they_lack(&world).await?;
    only_its_app_sees_an_operation(&world).await?;
    let revision = writes[2].0.trim_start_matches("revision ");
    a_signature_opens_no_receipt_for_keys(&world, revision).await?;
    let line = format!("verify {} --json", url(&world, 1, ""));
    let refusal: Value = serde_json::from_str(&synod(dir, &line, REFUSED).await?)?;
    let policy = refusal["advice"]["policy"].as_str().context("a policy")?;
    fs::write(dir.join("policy.toml"), policy)?;
    let rpc = &world.direct_rpc;
    let line = format!("contract members --json --rpc {rpc} --contract {contract}");
    fs::write(dir.join("members.json"), synod(dir, &line, 0).await?)?;
    customer::an_application_proves_its_keys(&world).await?;
    customer::a_restart_keeps_receipts_valid(&mut world).await?;

    (1..=3).try_for_each(|node| world.kill(node))?;
    for (number, (_, operation)) in writes.iter().enumerate() {
        let line = format!("verify {number}.json --policy policy.toml");
        let text = synod(dir, &line, SIMULATED).await?;
        let is_honest = text.starts_with("SIMULATED, no hardware, membership not checked")
            && !text.contains("VERIFIED");
        ensure!(is_honest && text.contains(operation), "{text}");
        ensure!(!text.contains('\u{1b}'), "{text:?}");
    }
    options_and_edits_change_the_verdict(dir, &contract).await
}
