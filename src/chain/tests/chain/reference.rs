//! Uses anvil as an independent EVM. The cluster lifecycle runs on it, and each transaction, replayed with the same
//! bytes and block time, must use the same gas and emit the same logs as on our chain.

use crate::common::{Kms, certificate, client, deploy, dev, devchain, registered, url};
use crate::lifecycle::{life_cycle, two_of_three_expire};
use alloy::consensus::TxEnvelope;
use alloy::eips::Encodable2718 as _;
use alloy::primitives::{Address, B256, Bytes, LogData, U64, hex};
use alloy::rpc::types::{Log, Transaction, TransactionReceipt};
use serde_json::{Value, json};
use std::io::{BufRead as _, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use synod_devchain::DEV_KEYS;
use synod_wire::Token;

pub struct Anvil {
    child: Child,
    pub url: String,
}

impl Drop for Anvil {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// One of Foundry's programs as `npm ci` brings it. None: it is not installed, which is said, and is a failure in CI.
fn foundry(test: &str, program: &str) -> Option<PathBuf> {
    let binary = contracts().join(format!(
        "node_modules/@foundry-rs/{program}-linux-amd64/bin/{program}"
    ));
    if binary.exists() {
        return Some(binary);
    }
    writeln!(std::io::stderr(), "SKIPPED {test}: {program} not installed").ok();
    let required = std::env::var_os("SYNOD_CI").is_some_and(|value| !value.is_empty());
    assert!(
        !required,
        "CI must install {program} (npm ci in contracts/)"
    );
    None
}

fn contracts() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../contracts")
}

pub fn anvil(test: &str, options: &[&str]) -> Option<Anvil> {
    let binary = foundry(test, "anvil")?;
    let mut child = Command::new(binary)
        .args(["--port", "0"])
        .args(options)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = std::io::BufReader::new(child.stdout.take().unwrap())
        .lines()
        .map_while(Result::ok);
    let listening = lines.find_map(|line| line.strip_prefix("Listening on ").map(str::to_owned));
    // It logs each call: somebody must read that, or it stops when the pipe is full.
    std::thread::spawn(move || lines.for_each(drop));
    let address = listening.expect("anvil prints where it listens");
    Some(Anvil {
        child,
        url: format!("http://{address}"),
    })
}

#[tokio::test]
async fn cluster_lifecycle_runs_on_anvil() {
    if let Some(anvil) = anvil("cluster_lifecycle_runs_on_anvil", &[]) {
        life_cycle(&anvil.url).await;
    }
}

/// Those of contracts/README.md, run as they stand.
#[tokio::test(flavor = "multi_thread")]
async fn documented_cast_commands_work() {
    let Some(cast) = foundry("documented_cast_commands_work", "cast") else {
        return;
    };
    let page = std::fs::read_to_string(contracts().join("README.md")).unwrap();
    let (_, after) = page.split_once("<!-- cast -->\n").unwrap();
    let (_, after) = after.split_once("```sh\n").unwrap();
    let (lines, _) = after.split_once("```").unwrap();

    let running = devchain(None).await;
    let kms = Kms::new();
    let chain = deploy(&url(&running), &kms).await;
    let nodes = registered(&chain, &kms).await;
    let elected = certificate(&chain, 1, Token(3), &[&nodes[0], &nodes[2]]).await;
    let sent = chain.elect(&nodes[2].wallet, &elected, &[]);
    sent.await.unwrap();

    let path = std::env::join_paths(
        std::iter::once(cast.parent().unwrap().to_owned())
            .chain(std::env::split_paths(&std::env::var_os("PATH").unwrap())),
    );
    let output = Command::new("bash")
        .args(["-euxo", "pipefail", "-c", lines])
        .current_dir(contracts())
        .env("PATH", path.unwrap())
        .env("ETH_RPC_URL", url(&running))
        .env("C", chain.domain().contract.to_string())
        .env("KEY", format!("0x{}", hex::encode(DEV_KEYS[0])))
        .env("OWNER", format!("0x{}", hex::encode(DEV_KEYS[1])))
        .output()
        .unwrap();
    let (reported, errors) = (
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr),
    );
    assert!(output.status.success(), "{reported}\n{errors}");
    let leader = nodes[2].wallet.address().to_string();
    for expected in [
        &*leader,
        "127.0.0.1:7002",
        "node1",
        "One place in a Synod cluster",
    ] {
        assert!(
            reported.to_lowercase().contains(&expected.to_lowercase()),
            "expected {expected} in:\n{reported}\n{errors}"
        );
    }
    let bought = chain.token(Token(4), Default::default(), Default::default());
    assert_eq!(bought.await.unwrap().owner, Some(dev(1).address()));
}

pub async fn ask(url: &str, method: &str, params: Value) -> Value {
    let client = client();
    let request = json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params });
    let answer = client.post(url).json(&request).send().await.unwrap();
    let answer: Value = answer.json().await.unwrap();
    assert!(answer.get("error").is_none(), "{method}: {answer}");
    answer["result"].clone()
}

/// What a transaction did, as far as two chains must agree.
#[derive(Debug, PartialEq)]
struct Trace {
    to: Option<Address>,
    succeeded: bool,
    gas_used: u64,
    logs: Vec<(Address, LogData)>,
}

async fn trace(url: &str, hash: B256) -> Trace {
    let receipt = ask(url, "eth_getTransactionReceipt", json!([hash])).await;
    let receipt: TransactionReceipt = serde_json::from_value(receipt).unwrap();
    let log = |log: &Log| (log.address(), log.data().clone());
    Trace {
        to: receipt.to,
        succeeded: receipt.status(),
        gas_used: receipt.gas_used,
        logs: receipt.logs().iter().map(log).collect(),
    }
}

#[tokio::test]
async fn each_lifecycle_transaction_has_the_same_gas_and_logs_on_anvil() {
    let running = devchain(None).await;
    life_cycle(&url(&running)).await;
    assert!(
        replayed(&url(&running))
            .await
            .is_none_or(|compared| compared >= 30)
    );
}

#[tokio::test]
async fn registration_expiry_behaves_the_same_on_anvil() {
    let running = devchain(None).await;
    two_of_three_expire(&url(&running)).await;
    assert!(
        replayed(&url(&running))
            .await
            .is_none_or(|compared| compared >= 14)
    );
}

/// Sends every transaction of a chain to anvil, at the same time of the clock; answers how many were compared.
async fn replayed(here: &str) -> Option<usize> {
    let block = async |number: u64| -> Value {
        ask(
            here,
            "eth_getBlockByNumber",
            json!([U64::from(number), false]),
        )
        .await
    };
    let time = |block: &Value| -> u64 {
        let time: U64 = serde_json::from_value(block["timestamp"].clone()).unwrap();
        time.to()
    };
    let genesis = time(&block(0).await).to_string();
    let options = ["--no-mining", "--timestamp", &genesis];
    let anvil = anvil("the same transactions on anvil", &options)?;
    let head: U64 = serde_json::from_value(ask(here, "eth_blockNumber", json!([])).await).unwrap();

    // several of our blocks fall into one second; anvil is told the time once for each, and stays in it
    ask(&anvil.url, "anvil_setBlockTimestampInterval", json!([0])).await;
    let (mut second, mut compared) = (time(&block(0).await), 0);
    for number in 1..=head.to::<u64>() {
        let block = block(number).await;
        let hashes: Vec<B256> = serde_json::from_value(block["transactions"].clone()).unwrap();
        for hash in hashes {
            if time(&block) > second {
                second = time(&block);
                ask(&anvil.url, "evm_setNextBlockTimestamp", json!([second])).await;
            }
            let found = ask(here, "eth_getTransactionByHash", json!([hash])).await;
            let found: Transaction = serde_json::from_value(found).unwrap();
            let raw: Bytes = TxEnvelope::from(found).encoded_2718().into();
            let sent = ask(&anvil.url, "eth_sendRawTransaction", json!([raw])).await;
            assert_eq!(sent, json!(hash));
            ask(&anvil.url, "evm_mine", json!([])).await;
            let (ours, theirs) = (trace(here, hash).await, trace(&anvil.url, hash).await);
            assert_eq!(ours, theirs, "transaction {}", hex::encode(hash));
            compared += 1;
        }
    }
    println!("{compared} transactions: equal gas, equal logs");
    Some(compared)
}
