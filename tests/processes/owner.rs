//! Owner commands: adoption with a cold wallet, funding, votes, history and leaving.

use crate::support::pty::Pty;
use crate::support::web::asked;
use crate::support::{SYNOD, World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use sha3::{Digest, Keccak256};
use std::time::Duration;
use synod_chain::operator;
use synod_chain::{Wallet, in_ether};
use synod_devchain::{DEV_ADDRESSES, DEV_KEYS};
use synod_wire::{Address, Hash, Token, key};
use tokio::net::TcpListener;
use tokio::process::Command;

const SOON: Duration = Duration::from_secs(20);

/// `synod …`, with the key of a development account or none; how it ended and what it said.
async fn synod(world: &World, key: Option<usize>, args: &[&str]) -> Result<(bool, String)> {
    let mut command = Command::new(SYNOD);
    command.args(args).env_clear();
    command.env("SYNOD_RPC", world.rpc.url());
    command.env("SYNOD_CONTRACT", world.contract.to_string());
    if let Some(account) = key {
        command.env("SYNOD_KEY", hex::encode(DEV_KEYS[account]));
    }
    let output = command.output().await?;
    let seen = [output.stdout, output.stderr].concat();
    Ok((output.status.success(), String::from_utf8(seen)?))
}

async fn done(world: &World, key: Option<usize>, args: &[&str]) -> Result<String> {
    let (done, seen) = synod(world, key, args).await?;
    ensure!(done, "{args:?}: {seen}");
    Ok(seen)
}

/// The line of JSON that a cold wallet needs.
fn printed(seen: &str) -> Result<Value> {
    let line = seen.lines().find(|line| line.starts_with('{'));
    Ok(serde_json::from_str(
        line.with_context(|| seen.to_owned())?,
    )?)
}

async fn refused(world: &World, key: Option<usize>, args: &[&str], words: &[&str]) -> Result<()> {
    let (done, seen) = synod(world, key, args).await?;
    let named = words.iter().all(|word| seen.contains(word));
    ensure!(!done && named, "{args:?}: expected {words:?} in {seen}");
    Ok(())
}

async fn phase(world: &World, id: u64, phase: &str) -> Result<Value> {
    eventually(SOON, phase, async || {
        let status = world.status(id).await?;
        ensure!(status["phase"] == phase, "{}", status["phase"]);
        Ok(status)
    })
    .await
}

fn keccak(bytes: &[u8]) -> [u8; 32] {
    Keccak256::digest(bytes).into()
}

/// EIP-712 as any wallet does it, from the message alone: types, domain and values as they stand in the JSON.
fn digest(message: &Value) -> Result<[u8; 32]> {
    let primary = message["primaryType"].as_str().context("primaryType")?;
    let domain = hashed(message, "EIP712Domain", &message["domain"])?;
    let whole = [
        &b"\x19\x01"[..],
        &domain,
        &hashed(message, primary, &message["message"])?,
    ];
    Ok(keccak(&whole.concat()))
}

fn hashed(message: &Value, name: &str, value: &Value) -> Result<[u8; 32]> {
    let fields = message["types"][name]
        .as_array()
        .context("the type's fields")?;
    let text = |field: &Value, key: &str| field[key].as_str().unwrap_or_default().to_owned();
    let listed: Vec<String> = fields
        .iter()
        .map(|field| format!("{} {}", text(field, "type"), text(field, "name")))
        .collect();
    let mut words = keccak(format!("{name}({})", listed.join(",")).as_bytes()).to_vec();
    for field in fields {
        let found = &value[text(field, "name")];
        let seen = found.as_str().map_or(found.to_string(), str::to_owned);
        let mut word = [0; 32];
        match text(field, "type").as_str() {
            "string" => word = keccak(seen.as_bytes()),
            "bytes" => word = keccak(&hex::decode(seen.trim_start_matches("0x"))?),
            "bytes32" => hex::decode_to_slice(seen.trim_start_matches("0x"), &mut word)?,
            "address" => word[12..].copy_from_slice(&seen.parse::<Address>()?.0),
            "uint256" | "uint64" => word[24..].copy_from_slice(&seen.parse::<u64>()?.to_be_bytes()),
            other => anyhow::bail!("no wallet is taught {other} here"),
        }
        words.extend(word);
    }
    Ok(keccak(&words))
}

/// The command prints a message, this account's wallet signs it elsewhere, and the command gets the signature.
pub async fn by_cold_wallet(
    world: &World,
    account: usize,
    command: &[&str],
) -> Result<(bool, String)> {
    let seen = done(world, None, &[command, &["--print"]].concat()).await?;
    let asked = seen
        .split("--asked ")
        .nth(1)
        .context("the message's name")?;
    let asked = asked.split(' ').next().unwrap_or_default();
    let wallet = Wallet::from_secret(&DEV_KEYS[account])?;
    let signature = hex::encode(operator::sign(&wallet, digest(&printed(&seen)?)?));
    let signed = ["--print", "--asked", asked, "--signature", &signature];
    synod(world, None, &[command, &signed].concat()).await
}

/// Brings this signature again and again, until the node waits for none any more.
async fn pester(url: String, signature: String) -> Result<()> {
    let body = json!({ "signature": signature }).to_string();
    loop {
        let bring = client().post(format!("{url}/adoption")).body(body.clone());
        if bring.send().await?.status() == 409 {
            return Ok(());
        }
        // how often an address may ask is no part of this: the owner has the same one
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// The message as a picture, too, and the signature typed in.
fn signed_at_a_terminal(world: &World, print: &[&str], signature: &str) -> Result<()> {
    let mut command = std::process::Command::new("env");
    command.arg("-i");
    command.arg(format!("SYNOD_RPC={}", world.rpc.url()));
    command.arg(format!("SYNOD_CONTRACT={}", world.contract));
    command.arg(SYNOD).args(print);
    let mut terminal = Pty::spawn(command)?;
    let shown = terminal.expect("Signature: ", SOON)?;
    ensure!(shown.contains('█'), "no picture: {shown}");
    terminal.type_line(signature)?;
    terminal.expect("as soon as it has gas", SOON)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_boot_without_gas_is_adopted_by_a_cold_wallet_through_the_printed_message()
-> Result<()> {
    let mut world = World::new(1).await?;
    world.start(1)?;
    let status = phase(&world, 1, "waiting_for_adoption").await?;
    let url = format!("http://127.0.0.1:{}", world.node(1).http);
    let print = ["contract", "adopt", "1", "--node", &url, "--print"];
    let seen = done(&world, None, &print).await?;
    let message = printed(&seen)?;
    ensure!(
        message["message"]["wallet"] == status["wallet_address"],
        "{message}"
    );
    ensure!(!seen.contains('█'), "a picture for no terminal: {seen}");

    // somebody else's signature, and the owner's under something else
    let sign = |account: usize, digest| -> Result<String> {
        let wallet = Wallet::from_secret(&DEV_KEYS[account])?;
        Ok(format!(
            "0x{}",
            hex::encode(operator::sign(&wallet, digest))
        ))
    };
    let right = digest(&message)?;
    for wrong in [sign(3, right)?, sign(0, keccak(b"something else"))?] {
        let args = [&print[..], &["--signature", &wrong]].concat();
        refused(&world, None, &args, &["not the signature of"]).await?;
    }
    // hardware wallets end a signature with 0 or 1, where others have 27 or 28
    let signature = sign(0, right)?;
    let (rest, last) = signature.split_at(signature.len() - 2);
    let signature = format!("{rest}{:02x}", u8::from_str_radix(last, 16)? - 27);
    // a stranger who brings nothing but his own keeps no owner out
    let stranger = tokio::spawn(pester(url.clone(), sign(3, right)?));
    signed_at_a_terminal(&world, &print, &signature)?;
    stranger.await??;

    let status = phase(&world, 1, "waiting_for_gas").await?;
    let wallet = status["wallet_address"]
        .as_str()
        .context("wallet")?
        .to_owned();
    let fund = ["contract", "fund", &wallet, "--value", "0.5"];
    refused(&world, Some(5), &fund, &["cost ", "--yes"]).await?;
    let seen = done(&world, Some(5), &[&fund[..], &["--yes"]].concat()).await?;
    ensure!(seen.contains("0.5 ether"), "{seen}");
    world.leader(SOON).await?;
    eventually(SOON, "the gas is shown", async || {
        let gas = world.status(1).await?["chain"]["gas"].clone();
        ensure!(
            gas["elections_left"].as_u64() > Some(10) && gas["low"] == false,
            "{gas}"
        );
        let metrics = client()
            .get(format!("{url}/metrics"))
            .send()
            .await?
            .text()
            .await?;
        let line = format!("synod_gas_elections_left {}", gas["elections_left"]);
        ensure!(metrics.contains(&line), "{line}");
        Ok(())
    })
    .await?;

    // the signature is kept: the next boot registers with it
    let term = world.chain.view().await?.term;
    world.kill(1)?;
    world.start(1)?;
    world.leader_after(term, SOON).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owner_manages_a_cluster_with_commands_alone() -> Result<()> {
    let mut world = World::new(1).await?;
    // the public key of the private key 1, as kmsInfo() would give it
    let kms = "0x0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";
    let deploy = ["contract", "deploy", "--kms-root", kms, "--founders", "1"];
    refused(&world, Some(0), &deploy, &["cost ", "--yes"]).await?;
    // through several endpoints, as everything else
    let several = format!("{},{}", world.rpc.url(), world.direct_rpc);
    let yes = ["--yes", "--rpc", &several];
    let seen = done(&world, Some(0), &[&deploy[..], &yes].concat()).await?;
    ensure!(seen.contains("contract   0x"), "{seen}");
    let root = "0x7e5f4552091a69125d5dfcb7b8c2659029395bdf";
    ensure!(seen.contains(root), "{seen}");
    // or by a wallet that is nowhere here: whatever key is at hand stays unused
    let holder = Address(DEV_ADDRESSES[4]).to_string();
    let cold = ["--yes", "--unsigned", "--owner", &holder];
    let account = json!([Address(DEV_ADDRESSES[0]).to_string(), "latest"]);
    let sent = || world.chain_call("eth_getTransactionCount", account.clone());
    let before = sent().await?;
    let seen = done(&world, Some(0), &[&deploy[..], &cold].concat()).await?;
    let order = printed(&seen)?;
    let code = order["data"].as_str().context("data")?;
    let made = code.len() > 10_000 && code.contains(&holder.to_lowercase()[2..]);
    ensure!(made && order["to"].is_null(), "{order}");
    ensure!(sent().await? == before, "{seen}");

    let mint = ["contract", "mint", &holder, "fifth", "--yes"];
    refused(&world, Some(4), &mint, &["only the contract's owner"]).await?;
    let seen = done(&world, Some(0), &mint).await?;
    ensure!(seen.contains("token 2"), "{seen}");
    refused(&world, None, &mint, &["SYNOD_KEY", "--keystore"]).await?;

    world.start(1)?;
    phase(&world, 1, "waiting_for_adoption").await?;
    let url = format!("http://127.0.0.1:{}", world.node(1).http);
    let adopt = [
        "contract", "adopt", "1", "--node", &url, "--fund", "0.02", "--yes",
    ];
    refused(&world, Some(4), &adopt, &["token 1 is owned by"]).await?;
    done(&world, Some(0), &adopt).await?;
    world.leader(SOON).await?;

    let members = done(&world, None, &["contract", "members", "--json"]).await?;
    let members: Value = serde_json::from_str(&members)?;
    ensure!(
        members[0]["state"] == "seated" && members[0]["leader"] == true,
        "{members}"
    );
    ensure!(
        members[1]["state"] == "not registered" && members[1]["name"] == "fifth",
        "{members}"
    );
    let gas = done(&world, None, &["contract", "gas"]).await?;
    ensure!(gas.contains("elections") && gas.contains("node1"), "{gas}");

    let app = format!("0x{}", "66".repeat(20));
    done(&world, Some(0), &["contract", "allow-app", &app, "--yes"]).await?;
    ensure!(world.chain.allowed(app.parse()?).await?);
    done(
        &world,
        Some(0),
        &["contract", "allow-compose", &"55".repeat(32), "--yes"],
    )
    .await?;

    votes_and_history(&world).await
}

async fn votes_and_history(world: &World) -> Result<()> {
    let term = world.chain.view().await?.term;
    refused(world, Some(0), &["contract", "vote", "1"], &["--against"]).await?;
    done(
        world,
        Some(0),
        &["contract", "vote", "1", "--against", "--yes"],
    )
    .await?;
    world.leader_after(term, SOON).await?;

    let history = done(world, None, &["contract", "history", "--json"]).await?;
    let events: Vec<Value> = history
        .lines()
        .map(serde_json::from_str)
        .collect::<Result<_, _>>()?;
    let named = |name: &str| {
        events
            .iter()
            .filter(|event| event["event"][name].is_object())
            .count()
    };
    let counts = [
        "NodeAccessMinted",
        "Adopted",
        "Registered",
        "VoteCast",
        "OfficeVacated",
        "LeaderElected",
    ]
    .map(named);
    ensure!(counts == [2, 1, 1, 1, 1, 2], "{counts:?}: {history}");
    ensure!(
        events[0]["tx"].as_str().is_some_and(|tx| tx.len() == 66),
        "{}",
        events[0]
    );
    // with a bookmark everything is told once, and only in the history that it is of
    let dir = tempfile::tempdir()?;
    let mark = dir.path().join("mark").display().to_string();
    let followed = ["contract", "history", "--bookmark", &mark];
    let words = done(world, None, &followed).await?;
    ensure!(
        words.contains("NodeAccessMinted") && words.contains("name fifth"),
        "{words}"
    );
    ensure!(done(world, None, &followed).await?.is_empty());
    let kept = std::fs::read_to_string(&mark)?;
    let foreign = kept.replace("on chain id 31337", "on chain id 1");
    std::fs::write(&mark, foreign)?;
    refused(world, None, &followed, &["belongs to another contract"]).await?;

    // a wallet that is nowhere here sends what is printed
    let fund = ["contract", "fund", "1", "--value", "0.25", "--unsigned"];
    let seen = done(world, None, &fund).await?;
    let order = printed(&seen)?;
    ensure!(order["value"] == "250000000000000000", "{order}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leave_with_refund_returns_the_gas_to_the_owner_and_exits() -> Result<()> {
    let mut world = World::new(1).await?;
    // as in production: whoever writes shows the operator's token, or signs
    let token = "0123456789abcdef".repeat(4);
    world.nodes[0]
        .args
        .extend(["--http-token".to_owned(), token]);
    world.start(1)?;
    world.adopt(1).await?;
    world.leader(SOON).await?;
    let member = world
        .chain
        .view()
        .await?
        .member(Token(1))
        .context("a member")?
        .clone();
    let holds = async |account| world.chain.balance_wei(account).await;
    let (gas, before) = (holds(member.wallet).await?, holds(member.owner).await?);
    // by the owner's signature, over HTTP as from anywhere
    let url = format!("http://127.0.0.1:{}", world.node(1).http);
    let leave = ["leave", "--node", &url, "--refund", "--yes", "--token"];
    refused(
        &world,
        Some(0),
        &[&leave[..], &["2"]].concat(),
        &["expected node 2"],
    )
    .await?;
    refused(
        &world,
        Some(1),
        &[&leave[..], &["1"]].concat(),
        &["must be signed by"],
    )
    .await?;
    let increment = format!("{url}/increment");
    let request = ["request", "--token", "1", "POST", &increment];
    let seen = done(&world, Some(0), &request).await?;
    ensure!(seen.contains("\"new_value\": 1"), "{seen}");
    // a cold wallet does the same, and a key that is at hand is not needed
    let recover = ["recover", "--node", &url, "--token", "1"];
    let (_, seen) = by_cold_wallet(&world, 0, &recover).await?;
    ensure!(seen.contains("no recovery is pending"), "{seen}");
    let leave = [&leave[..], &["1"]].concat();
    let (left, seen) = by_cold_wallet(&world, 1, &leave).await?;
    ensure!(!left && seen.contains("must be signed by"), "{seen}");
    let (left, seen) = by_cold_wallet(&world, 0, &leave).await?;
    ensure!(left, "{seen}");
    let told = [
        format!("ether went to {}, who owned the token", member.owner),
        format!("stayed in the node's wallet {}", member.wallet),
    ];
    ensure!(told.iter().all(|part| seen.contains(part)), "{seen}");
    let back = holds(member.owner).await? - before;
    ensure!(
        back > gas / 10 * 9,
        "{} of {}",
        in_ether(back),
        in_ether(gas)
    );
    eventually(SOON, "the process ends", async || {
        world.ended(1)?.context("it runs")
    })
    .await?;
    let ended = world.ended(1)?.context("ended")?;
    ensure!(ended.success(), "{ended}");
    ensure!(world.chain.view().await?.members.is_empty());
    Ok(())
}

#[tokio::test]
async fn keystore_needs_its_password_and_compose_hash_prints_sha256() -> Result<()> {
    let world = World::new(1).await?;
    let dir = tempfile::tempdir()?;
    let file = |name: &str, text: &str| -> Result<String> {
        let path = dir.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    };
    // the test vector of the format's own page: Web3 Secret Storage, PBKDF2-SHA-256
    let key = json!({
        "crypto": {
            "cipher": "aes-128-ctr", "cipherparams": { "iv": "6087dab2f9fdbbfaddc31a909735c1e6" },
            "ciphertext": "5318b4d5bcd28de64ee5559e671353e16f075ecae9f99c7a79a38af5f869aa46", "kdf": "pbkdf2",
            "kdfparams": { "c": 262_144, "dklen": 32, "prf": "hmac-sha256", "salt": "ae3cd4e7013836a3df6bd7241b12db061dbe2c6785853cce422d148a624ce0bd" },
            "mac": "517ead924a9d0dc3124507e3393d175ce3ff7c1e96529c6c555ce9e51205e9b2"
        },
        "id": "3198bc9c-6672-5ab3-d995-4942343ae5b6", "version": 3
    });
    let key = file("key.json", &key.to_string())?;
    let (right, wrong) = (file("right", "testpassword\n")?, file("wrong", "guess")?);
    let to = format!("0x{}", "11".repeat(20));
    let fund = [
        "contract",
        "fund",
        &to,
        "--yes",
        "--keystore",
        &key,
        "--password-file",
    ];
    refused(
        &world,
        None,
        &[&fund[..], &[&wrong]].concat(),
        &["--keystore", "the password is wrong"],
    )
    .await?;
    // it is that account, which has nothing here
    let account = "008aeeda4d805471df9b2a5b0f38a0c3bcba786b";
    refused(
        &world,
        None,
        &[&fund[..], &[&right]].concat(),
        &["needs 0.01 ether", account],
    )
    .await?;

    let measured = file("app-compose.json", "{\"manifest_version\":2}")?;
    let hash = done(&world, None, &["compose-hash", &measured]).await?;
    let expected: [u8; 32] =
        <sha2::Sha256 as sha2::Digest>::digest("{\"manifest_version\":2}").into();
    ensure!(hash.trim() == hex::encode(expected), "{hash}");
    ensure!(hash.trim().parse::<Hash>().is_ok());
    Ok(())
}

/// The next word that node 2 is suspected, answered so; whatever else a slow machine makes a node tell is taken.
async fn suspicion(listener: &TcpListener, answer: &'static str) -> Result<(String, String)> {
    let is_it = |body: &str| {
        let seen = serde_json::from_str::<Value>(body);
        seen.is_ok_and(|seen| seen["event"] == "suspected" && seen["about"] == 2)
    };
    let told = async {
        loop {
            let reply = |body: String| async move {
                let status = if is_it(&body) { answer } else { "204 Thanks" };
                (status, String::new())
            };
            let told = asked(listener, reply).await?;
            if is_it(&told.1) {
                return anyhow::Ok(told);
            }
        }
    };
    tokio::time::timeout(SOON, told).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn webhook_gets_a_signed_alert_for_a_suspected_member() -> Result<()> {
    let _turn = turn().await;
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut world = World::new(3).await?;
    let url = format!("http://{}/secret", listener.local_addr()?);
    world.nodes[0].args.extend(["--webhook".to_owned(), url]);
    world.run().await?;
    world.kill(2)?;
    // it is told again until it takes it
    let (_, first) = suspicion(&listener, "500 Not now").await?;
    let (head, body) = suspicion(&listener, "204 Thanks").await?;
    ensure!(first == body, "{first} {body}");
    let seen: Value = serde_json::from_str(&body)?;
    ensure!(
        seen["event"] == "suspected" && seen["about"] == 2 && seen["token_id"] == 1,
        "{seen}"
    );
    let signature = head
        .lines()
        .find_map(|line| line.strip_prefix("synod-signature: 0x"));
    let signature = hex::decode(signature.context("a signature")?)?;
    let signer = key::signer(&key::message_digest(body.as_bytes()), &signature);
    let view = world.chain.view().await?;
    let session = view.member(Token(1)).context("a member")?.session;
    ensure!(signer == Some(session.address()?), "{signer:?}");
    let log = std::fs::read_to_string(&world.node(1).log)?;
    ensure!(!log.contains("/secret"), "its address may be a secret");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deposed_leader_notifies_its_webhook() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let mut world = World::new(1).await?;
    let url = format!("http://{}", listener.local_addr()?);
    world.nodes[0].args.extend(["--webhook".to_owned(), url]);
    world.start(1)?;
    world.adopt(1).await?;
    world.leader(SOON).await?;
    let against = ["contract", "vote", "1", "--against", "--yes"];
    let seen = done(&world, Some(0), &against).await?;
    ensure!(seen.contains("owners have no confidence"), "{seen}");
    let told = asked(&listener, |_| async { ("204 Thanks", String::new()) });
    let (_, body) = tokio::time::timeout(SOON, told).await??;
    let seen: Value = serde_json::from_str(&body)?;
    ensure!(seen["event"] == "deposed" && seen["about"] == 1, "{seen}");
    Ok(())
}

/// Those of docs/cluster/owner.md, but for the ports and the contract of this world.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documented_owner_commands_work() -> Result<()> {
    let _turn = turn().await;
    let world = World::led(3).await?;
    let page = include_str!("../../docs/cluster/owner.md");
    let block = page.split("<!-- owner -->").nth(1).context("the block")?;
    let lines = block.split("```").nth(1).context("its lines")?;
    let lines = lines
        .trim_start_matches("sh")
        .replace(
            "0x5fbdb2315678afecb367f032d93f642f64180aa3",
            &world.contract.to_string(),
        )
        .replace(
            "127.0.0.1:8081",
            &format!("127.0.0.1:{}", world.node(1).http),
        );
    let mut shell = Command::new("bash");
    shell.env_clear().env("SYNOD_RPC", world.rpc.url());
    let folder = std::path::Path::new(SYNOD).parent().context("a folder")?;
    shell.env("PATH", format!("{}:/usr/bin:/bin", folder.display()));
    let output = shell.args(["-euc", &lines]).output().await?;
    let seen = String::from_utf8([output.stdout, output.stderr].concat())?;
    ensure!(output.status.success(), "{seen}");
    for word in [
        "node1",
        "elections",
        "0.1 ether",
        "no confidence",
        "LeaderElected",
        "trade",
    ] {
        ensure!(seen.contains(word), "{word} is missing: {seen}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_anchor_contract_is_deployed_and_shown() -> Result<()> {
    let world = World::new(1).await?;
    let unsigned = done(&world, None, &["contract", "deploy-anchor", "--unsigned"]).await?;
    let (unsigned, membership) = (printed(&unsigned)?, hex::encode(world.contract.0));
    let data = unsigned["data"].as_str().context("data")?;
    ensure!(unsigned["to"].is_null() && data.ends_with(&membership));
    refused(&world, Some(1), &["contract", "deploy-anchor"], &["--yes"]).await?;

    let seen = done(&world, Some(1), &["contract", "deploy-anchor", "--yes"]).await?;
    let address = seen.lines().find_map(|line| line.strip_prefix("anchor "));
    let address = address.with_context(|| seen.clone())?.trim();
    refused(
        &world,
        None,
        &["contract", "anchor", address],
        &["nothing is anchored"],
    )
    .await?;
    let any_age = ["contract", "anchor", address, "--json", "--max-age", "any"];
    let shown = done(&world, None, &any_age).await?;
    ensure!(
        printed(&shown)?.get("anchor") == Some(&Value::Null),
        "{shown}"
    );
    let wrong = ["contract", "anchor", &membership];
    refused(&world, None, &wrong, &["not a Synod anchor contract"]).await
}
