//! Tests of the chain over HTTP. Responses are decoded with alloy's types.

use alloy::consensus::{SignableTransaction as _, TxEip1559, TxEnvelope};
use alloy::eips::Encodable2718 as _;
use alloy::primitives::{Address, B256, Bytes, TxKind, U64, U256, hex};
use alloy::rpc::types::{Block, Filter, Log, TransactionReceipt, TransactionRequest};
use alloy::signers::SignerSync as _;
use alloy::signers::local::PrivateKeySigner;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use synod_devchain::{
    DEV_ADDRESSES, DEV_CHAIN_ID, DEV_KEYS, JournalError, Running, ServeError, Settings, serve,
};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

const ETHER: u128 = 1_000_000_000_000_000_000;

/// Init code of a contract that logs its call data with topic 42 and counts calls in slot 0. A call with empty data
/// reverts with the bytes 0xdead.
const TEACHER: [u8; 53] = hex!(
    "6029600c60003960296000f3" // copy 41 bytes of runtime code, return them
    "36601057" // if calldatasize jump to 0x10
    "61dead6000526002601efd" // revert(0x1e, 2)
    "00" // padding, never reached
    "5b" // 0x10
    "366000600037" // calldatacopy(0, 0, size)
    "602a366000a1" // log1(0, size, 42)
    "600054600101600055" // slot 0 += 1
    "00" // stop
    "0000" // padding
);

async fn start(journal: Option<&Path>) -> Running {
    let settings = Settings {
        bind: ([127, 0, 0, 1], 0).into(),
        journal: journal.map(Path::to_owned),
        chain_id: DEV_CHAIN_ID,
    };
    serve(settings).await.unwrap()
}

fn dev(index: usize) -> Address {
    Address::from(DEV_ADDRESSES[index])
}

fn signed(account: usize, nonce: u64, to: TxKind, value: u128, input: &[u8]) -> Vec<u8> {
    let tx = TxEip1559 {
        chain_id: DEV_CHAIN_ID,
        nonce,
        gas_limit: 200_000,
        max_fee_per_gas: 2_000_000_000,
        to,
        value: U256::from(value),
        input: input.to_vec().into(),
        ..TxEip1559::default()
    };
    let signer = PrivateKeySigner::from_slice(&DEV_KEYS[account]).unwrap();
    let signature = signer.sign_hash_sync(&tx.signature_hash()).unwrap();
    TxEnvelope::from(tx.into_signed(signature)).encoded_2718()
}

async fn post(address: SocketAddr, headers: &str, body: &str) -> (u16, Value) {
    let mut stream = TcpStream::connect(address).await.unwrap();
    let request = format!(
        "POST / HTTP/1.1\r\n{headers}Content-Length: {}\r\nConnection: close\r\n\r\n{body}",
        body.len()
    );
    let _ = stream.write_all(request.as_bytes()).await;
    let mut answer = String::new();
    let _ = stream.read_to_string(&mut answer).await;
    let status = answer
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok())
        .unwrap_or(0);
    let json = answer
        .split_once("\r\n\r\n")
        .and_then(|(_, body)| serde_json::from_str(body).ok());
    (status, json.unwrap_or(Value::Null))
}

async fn call(chain: &Running, body: &Value) -> Value {
    post(chain.address(), "Host: localhost\r\n", &body.to_string())
        .await
        .1
}

async fn ask(chain: &Running, method: &str, params: Value) -> Value {
    call(
        chain,
        &json!({ "jsonrpc": "2.0", "id": 1, "method": method, "params": params }),
    )
    .await
}

async fn get<T: DeserializeOwned>(chain: &Running, method: &str, params: Value) -> T {
    let response = ask(chain, method, params).await;
    T::deserialize(&response["result"]).unwrap_or_else(|why| panic!("{why}: {response}"))
}

async fn number(chain: &Running, method: &str, params: Value) -> u64 {
    get::<U64>(chain, method, params).await.to()
}

async fn head_number(chain: &Running) -> u64 {
    number(chain, "eth_blockNumber", json!([])).await
}

async fn block_at(chain: &Running, number: u64) -> Block {
    get(
        chain,
        "eth_getBlockByNumber",
        json!([U64::from(number), false]),
    )
    .await
}

async fn mine(chain: &Running, raw: Vec<u8>) -> TransactionReceipt {
    let hash: B256 = get(chain, "eth_sendRawTransaction", json!([Bytes::from(raw)])).await;
    get(chain, "eth_getTransactionReceipt", json!([hash])).await
}

#[tokio::test]
async fn a_transfer_is_mined_in_its_own_block_and_paid_for() {
    let chain = start(None).await;
    assert_eq!(number(&chain, "eth_chainId", json!([])).await, 31_337);
    let to = Address::repeat_byte(9);
    let receipt = mine(&chain, signed(0, 0, to.into(), ETHER, &[])).await;
    assert!(receipt.status());
    assert_eq!(receipt.gas_used, 21_000);
    let balance = |of: Address| get::<U256>(&chain, "eth_getBalance", json!([of, "latest"]));
    assert_eq!(balance(to).await, U256::from(ETHER));
    let paid = U256::from(9_999 * ETHER) - U256::from(21_000_u128 * receipt.effective_gas_price);
    assert_eq!(balance(dev(0)).await, paid);
    let in_full = json!([U64::from(receipt.block_number.unwrap()), true]);
    let block: Block = get(&chain, "eth_getBlockByNumber", in_full).await;
    assert_eq!(block.header.hash, block.header.inner.hash_slow());
    assert_eq!(block.transactions.len(), 1);
    let pending = json!([dev(0), "pending"]);
    assert_eq!(number(&chain, "eth_getTransactionCount", pending).await, 1);
}

#[tokio::test]
async fn a_contract_runs_logs_reverts_and_is_read_at_an_earlier_block() {
    let chain = start(None).await;
    let made = mine(&chain, signed(0, 0, TxKind::Create, 0, &TEACHER)).await;
    let contract = made.contract_address.unwrap();
    let code: Bytes = get(&chain, "eth_getCode", json!([contract, "latest"])).await;
    assert_eq!(code.len(), 41);
    let mut blocks = Vec::new();
    for nonce in 1..=3_u8 {
        let receipt = mine(
            &chain,
            signed(0, nonce.into(), contract.into(), 0, &[nonce]),
        )
        .await;
        blocks.push(receipt.block_number.unwrap());
    }
    let filter = Filter::new()
        .address(contract)
        .from_block(0)
        .event_signature(B256::from(U256::from(42)));
    let logs = |filter: Filter| get::<Vec<Log>>(&chain, "eth_getLogs", json!([filter]));
    let all = logs(filter.clone()).await;
    let data: Vec<_> = all.iter().map(|log| log.data().data.to_vec()).collect();
    assert_eq!(data, [[1], [2], [3]]);
    let second = filter.clone().from_block(blocks[1]).to_block(blocks[1]);
    assert_eq!(logs(second).await.len(), 1);
    assert!(logs(filter.event_signature(B256::ZERO)).await.is_empty());
    revert_and_estimate(&chain, contract).await;
}

async fn revert_and_estimate(chain: &Running, contract: Address) {
    let request = json!({ "to": contract, "data": "0x" });
    let answer = ask(chain, "eth_call", json!([request, "latest"])).await;
    assert_eq!(
        (&answer["error"]["code"], &answer["error"]["data"]),
        (&json!(3), &json!("0xdead"))
    );
    // The contract has no code at a block before its creation.
    let before: Bytes = get(chain, "eth_getCode", json!([contract, "0x0"])).await;
    assert_eq!(before, Bytes::new());
    let gas = TransactionRequest::default()
        .from(dev(0))
        .to(contract)
        .input(vec![7].into());
    let estimated = number(chain, "eth_estimateGas", json!([gas, "pending"])).await;
    assert!(
        (26_000..32_000).contains(&estimated),
        "estimated {estimated}"
    );
}

#[tokio::test]
async fn invalid_transactions_and_calls_are_rejected_with_a_reason() {
    let chain = start(None).await;
    let to = TxKind::Call(Address::repeat_byte(9));
    let send = |raw: Vec<u8>| ask(&chain, "eth_sendRawTransaction", json!([Bytes::from(raw)]));
    let text = |answer: Value| {
        answer["error"]["message"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    assert!(text(send(signed(0, 5, to, 1, &[])).await).starts_with("nonce too high: "));
    assert!(
        text(send(signed(0, 0, to, 20_000 * ETHER, &[])).await).starts_with("insufficient funds")
    );
    assert!(text(send(vec![2, 0xc0]).await).starts_with("not a transaction"));
    assert!(text(send(Vec::new()).await).starts_with("not a transaction"));
    assert!(send(signed(0, 0, to, 1, &[])).await["result"].is_string());
    assert_eq!(text(send(signed(0, 0, to, 1, &[])).await), "already known");
    assert!(text(send(signed(0, 0, to, 2, &[])).await).starts_with("nonce too low: "));
    let mut foreign = signed(0, 1, to, 1, &[]);
    foreign[30] ^= 1; // recovers to an unknown sender
    assert!(send(foreign).await["error"].is_object());
    assert!(text(ask(&chain, "eth_mine", json!([])).await).contains("eth_mine"));
    assert!(text(ask(&chain, "eth_getBalance", json!([])).await).contains("missing"));
    assert!(
        text(ask(&chain, "eth_getBalance", json!([dev(0), "0xffffff"])).await)
            .contains("no such block")
    );
}

#[tokio::test]
async fn latest_block_is_current_with_at_most_one_empty_block_per_second() {
    let chain = start(None).await;
    let begun = Instant::now();
    let first = head_number(&chain).await;
    let deadline = Instant::now() + Duration::from_secs(10);
    let mut asked = 0;
    while head_number(&chain).await < first + 2 {
        asked += 1;
        assert!(
            Instant::now() < deadline,
            "no new block after {asked} questions"
        );
    }
    let head = block_at(&chain, first + 2).await.header;
    let before = block_at(&chain, first + 1).await.header;
    assert_eq!(head.parent_hash, before.hash);
    assert!(head.timestamp > before.timestamp);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let newest = get::<Block>(&chain, "eth_getBlockByNumber", json!(["latest", false])).await;
    assert!(newest.header.timestamp >= now.as_secs());
    assert!(
        begun.elapsed() >= Duration::from_secs(1),
        "two blocks for {asked} questions"
    );
}

#[tokio::test]
async fn hostile_parameters_are_answered_with_an_error_and_break_nothing() {
    let chain = start(None).await;
    let methods = [
        "eth_getBalance",
        "eth_getTransactionCount",
        "eth_getCode",
        "eth_feeHistory",
        "eth_getBlockByNumber",
        "eth_getBlockByHash",
        "eth_getTransactionReceipt",
        "eth_getTransactionByHash",
        "eth_getLogs",
        "eth_call",
        "eth_estimateGas",
        "eth_sendRawTransaction",
    ];
    let top = "0xffffffffffffffff";
    let word = format!("0x{}", "ff".repeat(32));
    let deep = (0..100).fold(json!(1), |inner, _| json!([inner]));
    let everything = json!({ "to": dev(1), "value": word, "gas": top, "data": "0xff", "accessList": [{ "address": dev(1), "storageKeys": [] }] });
    let values = [
        json!([]),
        json!([null]),
        json!([top, top, top]),
        json!([word, word]),
        json!(["0x", "0x"]),
        json!([dev(1), top]),
        json!([deep]),
        json!([{}]),
        json!([everything, top]),
        json!([everything]),
        json!([{ "fromBlock": top, "toBlock": "0x0" }]),
        json!([{ "fromBlock": "0x0", "toBlock": top, "topics": [[], null, [], null, []] }]),
        json!([top, "latest", [1e308, -1.0]]),
        json!({ "a": 1 }),
    ];
    for method in methods {
        for value in &values {
            let answer = ask(&chain, method, value.clone()).await;
            let answered = answer["error"]["message"].is_string() || answer.get("result").is_some();
            assert!(answered, "{method} {value}: {answer}");
        }
    }
    assert_eq!(
        ask(&chain, "eth_chainId", json!([])).await["result"],
        "0x7a69"
    );
}

#[tokio::test]
async fn batches_are_answered_in_order_and_too_long_ones_refused() {
    let chain = start(None).await;
    let one =
        |id: u64| json!({ "jsonrpc": "2.0", "id": id, "method": "eth_chainId", "params": [] });
    let answers = call(
        &chain,
        &json!([one(7), one(8), { "jsonrpc": "2.0", "method": "eth_chainId" }, 5]),
    )
    .await;
    let ids: Vec<&Value> = answers
        .as_array()
        .unwrap()
        .iter()
        .map(|answer| &answer["id"])
        .collect();
    assert_eq!(ids, [&json!(7), &json!(8), &Value::Null]);
    assert_eq!(answers[0]["result"], "0x7a69");
    let long: Vec<Value> = (0..101).map(one).collect();
    assert_eq!(call(&chain, &json!(long)).await["error"]["code"], -32_600);
    assert_eq!(call(&chain, &json!([])).await["error"]["code"], -32_600);
    assert_eq!(
        post(chain.address(), "Host: localhost\r\n", "{nonsense")
            .await
            .1["error"]["code"],
        -32_700
    );
}

#[tokio::test]
async fn web_pages_foreign_hosts_and_oversized_bodies_are_rejected() {
    let chain = start(None).await;
    let body = json!({ "jsonrpc": "2.0", "id": 1, "method": "eth_chainId" }).to_string();
    let status = async |headers: &str, body: &str| post(chain.address(), headers, body).await.0;
    assert_eq!(status("Host: localhost:8545\r\n", &body).await, 200);
    assert_eq!(status("Host: [::1]:8545\r\n", &body).await, 200);
    assert_eq!(status("Host: evil.example\r\n", &body).await, 403);
    assert_eq!(
        status("Host: localhost\r\nOrigin: http://evil.example\r\n", &body).await,
        403
    );
    assert_eq!(
        status("Host: localhost\r\n", &" ".repeat((1 << 20) + 1)).await,
        413
    );
}

#[tokio::test]
async fn restart_restores_the_same_block_hashes() {
    let folder = tempfile::tempdir().unwrap();
    let journal = folder.path().join("chain.journal");
    let chain = start(Some(&journal)).await;
    let made = mine(&chain, signed(0, 0, TxKind::Create, 0, &TEACHER)).await;
    mine(
        &chain,
        signed(1, 0, Address::repeat_byte(9).into(), ETHER, &[]),
    )
    .await;
    let before = head_number(&chain).await;
    let mut hashes = Vec::new();
    for number in 0..=before {
        hashes.push(block_at(&chain, number).await.header.hash);
    }
    chain.stop().await;

    let chain = start(Some(&journal)).await;
    for (number, hash) in (0..).zip(&hashes) {
        assert_eq!(
            block_at(&chain, number).await.header.hash,
            *hash,
            "block {number}"
        );
    }
    let hash = json!([made.transaction_hash]);
    let receipt: TransactionReceipt = get(&chain, "eth_getTransactionReceipt", hash).await;
    assert_eq!(receipt, made);
    let sender = json!([dev(1), "latest"]);
    assert_eq!(number(&chain, "eth_getTransactionCount", sender).await, 1);
    let settings = Settings {
        bind: ([127, 0, 0, 1], 0).into(),
        journal: Some(journal),
        chain_id: DEV_CHAIN_ID,
    };
    assert!(matches!(
        serve(settings.clone()).await,
        Err(ServeError::Journal(JournalError::InUse { .. }))
    ));
    chain.stop().await;
    let other = Settings {
        chain_id: 1,
        ..settings
    };
    assert!(matches!(
        serve(other).await,
        Err(ServeError::Journal(JournalError::OtherChain { .. }))
    ));
}

#[tokio::test]
async fn used_port_and_public_address_give_clear_errors() {
    let chain = start(None).await;
    let taken = Settings {
        bind: chain.address(),
        journal: None,
        chain_id: DEV_CHAIN_ID,
    };
    let error = serve(taken.clone()).await.err().unwrap().to_string();
    assert!(
        error.contains(&format!("port {}", chain.address().port())),
        "{error}"
    );
    let open = Settings {
        bind: ([0, 0, 0, 0], 0).into(),
        ..taken.clone()
    };
    assert!(matches!(
        serve(open).await,
        Err(ServeError::NotLoopback { .. })
    ));
    chain.stop().await;
    assert!(serve(taken).await.is_ok(), "the port is free after stop");
}

#[tokio::test]
async fn pruned_state_is_rejected_and_recent_state_is_exact() {
    let chain = start(None).await;
    for nonce in 0..260 {
        mine(
            &chain,
            signed(2, nonce, Address::repeat_byte(9).into(), 1, &[]),
        )
        .await;
    }
    let head = head_number(&chain).await;
    let answer = ask(
        &chain,
        "eth_getBalance",
        json!([Address::repeat_byte(9), "0x1"]),
    )
    .await;
    assert!(
        answer["error"]["message"]
            .as_str()
            .unwrap()
            .contains("pruned"),
        "{answer}"
    );
    // every transaction sent 1 wei, and empty blocks change nothing
    let mut sum = U256::from(260);
    for number in (head - 200..=head).rev() {
        let block = block_at(&chain, number).await;
        let at = json!([Address::repeat_byte(9), U64::from(number)]);
        let found: U256 = get(&chain, "eth_getBalance", at).await;
        assert_eq!(found, sum, "block {number} of {head}");
        sum -= U256::from(block.transactions.len());
    }
}
