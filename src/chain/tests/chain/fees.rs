//! Fees of transactions that are not mined. The tests use anvil, whose mempool keeps, replaces and rejects transactions
//! as a real one does.

use crate::common::{FIRST_GAS, Kms, Node, adopted, deploy, dev, devchain, settings, url};
use crate::liar::{FalseResponse, Liar};
use crate::reference::{Anvil, anvil, ask};
use alloy::consensus::{Transaction as _, TxEnvelope};
use alloy::primitives::{U64, U256};
use alloy::rpc::types::{Transaction, TransactionReceipt};
use serde_json::{Value, json};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_chain::{Budget, Chain, ChainError, ChainSettings, Pace, Spent, operator};
use synod_wire::Incarnation;
use tokio::time::{sleep, timeout};

const GWEI: u128 = 1_000_000_000;
const SOON: Duration = Duration::from_secs(20);

/// A contract and the first of its adopted nodes, on an anvil that makes no block from now on unless it is told to. Transactions are offered again
/// after a tenth of a second, and given up after `patience`.
async fn without_blocks(test: &str, patience: Duration) -> Option<(Anvil, Kms, Chain, Node)> {
    let anvil = anvil(test, &[])?;
    let kms = Kms::new();
    let deployed = deploy(&anvil.url, &kms).await;
    let node = adopted(&deployed).await.remove(0);
    ask(&anvil.url, "evm_setAutomine", json!([false])).await;
    let settings = ChainSettings {
        pace: Pace {
            again: Duration::from_millis(100),
            give_up: patience,
            stale: None,
        },
        ..settings(&anvil.url, deployed.domain().contract)
    };
    let chain = Chain::connect(&settings).await.unwrap();
    Some((anvil, kms, chain, node))
}

fn signed(found: Value) -> TxEnvelope {
    TxEnvelope::from(serde_json::from_value::<Transaction>(found).unwrap())
}

/// What waits for a block.
async fn mempool(anvil: &Anvil) -> Vec<TxEnvelope> {
    let pool = ask(&anvil.url, "txpool_content", json!([])).await;
    let senders = pool["pending"].as_object().unwrap().values();
    let waiting = senders.flat_map(|sent| sent.as_object().unwrap().values().cloned());
    waiting.map(signed).collect()
}

/// So many versions of the one transaction that waits, one after the other.
async fn versions(anvil: &Anvil, count: usize) -> Vec<TxEnvelope> {
    let mut seen: Vec<TxEnvelope> = Vec::new();
    let watching = async {
        while seen.len() < count {
            let waiting = mempool(anvil).await;
            assert!(waiting.len() <= 1, "under one nonce: {waiting:?}");
            let known = |tx: &TxEnvelope| seen.iter().any(|seen| seen.tx_hash() == tx.tx_hash());
            let new: Vec<_> = waiting.into_iter().filter(|tx| !known(tx)).collect();
            seen.extend(new);
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(SOON, watching)
        .await
        .expect("it is offered for more while no block takes it");
    seen
}

#[tokio::test]
async fn stuck_transaction_is_replaced_at_a_higher_fee_and_charged_once() {
    const NAME: &str = "stuck_transaction_is_replaced_at_a_higher_fee_and_charged_once";
    let Some((anvil, kms, chain, node)) = without_blocks(NAME, SOON).await else {
        return;
    };
    let spent = Arc::new(Mutex::new(Spent::default()));
    let shelf = Arc::clone(&spent);
    node.wallet.limit(Budget {
        wei_a_day: FIRST_GAS,
        spent: Spent::default(),
        keep: Box::new(move |now| *shelf.lock().unwrap() = now),
    });
    let until = chain.head().await.unwrap().time + 3_600;
    let registration = kms.registration(&chain, &node, until);
    let (registered, versions) = tokio::join!(chain.register(&node.wallet, &registration), async {
        let versions = versions(&anvil, 3).await;
        ask(&anvil.url, "evm_mine", json!([])).await;
        versions
    });
    let registered = registered.unwrap();

    for (before, after) in versions.iter().zip(&versions[1..]) {
        assert_eq!(after.nonce(), before.nonce());
        // anvil takes a replacement for any more, geth for a tenth more of both
        let fees = |tx: &TxEnvelope| [Some(tx.max_fee_per_gas()), tx.max_priority_fee_per_gas()];
        for (before, after) in fees(before).into_iter().zip(fees(after)) {
            assert!(after.unwrap() * 10 >= before.unwrap() * 11, "{versions:?}");
        }
    }
    let tx = registered.tx.to_string();
    let block = json!([U64::from(registered.block), false]);
    let block = ask(&anvil.url, "eth_getBlockByNumber", block).await;
    assert_eq!(block["transactions"], json!([tx]));
    assert!(mempool(&anvil).await.is_empty(), "the others are gone");
    let view = chain.view().await.unwrap();
    let member = view.member(node.token).unwrap();
    assert_eq!(member.incarnation, Incarnation(1));
    // the day's gas is what the one in the block cost, however many were signed
    let receipt = ask(&anvil.url, "eth_getTransactionReceipt", json!([tx])).await;
    let receipt: TransactionReceipt = serde_json::from_value(receipt).unwrap();
    let paid = u128::from(receipt.gas_used) * receipt.effective_gas_price;
    assert_eq!(spent.lock().unwrap().wei, paid);
}

#[tokio::test]
async fn replacement_fee_is_capped_and_the_wallet_stays_usable() {
    const NAME: &str = "replacement_fee_is_capped_and_the_wallet_stays_usable";
    let patience = Duration::from_secs(5);
    let Some((anvil, kms, chain, node)) = without_blocks(NAME, patience).await else {
        return;
    };
    let rich = json!([
        node.wallet.address().to_string(),
        U256::from(10_000_000_000 * GWEI)
    ]);
    ask(&anvil.url, "anvil_setBalance", rich).await;
    // twice this is offered first, and with an eighth more it is just below 2,000 gwei
    let dear = json!([U256::from(850 * GWEI)]);
    ask(&anvil.url, "anvil_setNextBlockBaseFeePerGas", dear).await;
    ask(&anvil.url, "evm_mine", json!([])).await;
    let until = chain.head().await.unwrap().time + 3_600;
    let registration = kms.registration(&chain, &node, until);
    let why = chain.register(&node.wallet, &registration).await;
    let why = why.err().unwrap();
    assert!(matches!(why, ChainError::Unmined { .. }), "{why}");
    let waiting = mempool(&anvil).await;
    let fees: Vec<u128> = waiting.iter().map(|tx| tx.max_fee_per_gas()).collect();
    assert!(
        matches!(fees[..], [fee] if (1_900 * GWEI..=2_000 * GWEI).contains(&fee)),
        "replaced once, and not again: {fees:?}"
    );

    // no pool keeps a transaction for ever
    ask(&anvil.url, "anvil_dropAllTransactions", json!([])).await;
    ask(&anvil.url, "evm_setAutomine", json!([true])).await;
    let registered = chain.register(&node.wallet, &registration).await.unwrap();
    assert_eq!(registered.incarnation, Incarnation(1));
}

#[tokio::test]
async fn attempts_without_gas_do_not_raise_later_fees() {
    let running = devchain(None).await;
    let (kms, rpc) = (Kms::new(), url(&running));
    let chain = deploy(&rpc, &kms).await;
    let node = adopted(&chain).await.remove(0);
    let away = chain.pay_out(&node.wallet, dev(0).address()).await;
    away.unwrap().expect("its first gas");
    let until = chain.head().await.unwrap().time + 3_600;
    let registration = kms.registration(&chain, &node, until);
    for _ in 0..5 {
        let why = chain.register(&node.wallet, &registration).await;
        let why = why.err().unwrap();
        assert!(matches!(why, ChainError::NoGas { .. }), "{why}");
    }
    let gas = chain.pay_out(&dev(5), node.wallet.address()).await;
    gas.unwrap().expect("a development account holds ether");
    let registered = chain.register(&node.wallet, &registration).await.unwrap();
    let tx = json!([registered.tx.to_string()]);
    let tx = signed(ask(&rpc, "eth_getTransactionByHash", tx).await);
    let base: U256 = serde_json::from_value(ask(&rpc, "eth_gasPrice", json!([])).await).unwrap();
    assert_eq!(U256::from(tx.max_fee_per_gas()), base * U256::from(2));
}

#[tokio::test]
async fn second_transaction_in_a_block_gets_the_contracts_revert_reason() {
    const NAME: &str = "second_transaction_in_a_block_gets_the_contracts_revert_reason";
    let Some((anvil, _, truth, node)) = without_blocks(NAME, SOON).await else {
        return;
    };
    // anvil's estimates know what waits for a block; not every endpoint's do
    let endpoint = Liar::before(&anvil.url, |call, _| {
        let gas = json!({ "jsonrpc": "2.0", "id": 1, "result": "0x30d40" });
        (call["method"] == "eth_estimateGas").then_some(FalseResponse::Json(gas))
    })
    .await;
    endpoint.lies(true);
    let slow = Pace {
        again: SOON,
        give_up: SOON,
        stale: None,
    };
    let settings = ChainSettings {
        pace: slow,
        ..settings(&endpoint.url, truth.domain().contract)
    };
    let chain = Chain::connect(&settings).await.unwrap();
    let (owner, buyer) = (dev(1), dev(7).address());
    let sell = || operator::transfer(&chain, &owner, node.token, buyer);
    let both_wait = async {
        while mempool(&anvil).await.len() < 2 {
            sleep(Duration::from_millis(10)).await;
        }
        ask(&anvil.url, "evm_mine", json!([])).await;
    };
    let (one, other, ()) = timeout(SOON, async { tokio::join!(sell(), sell(), both_wait) })
        .await
        .unwrap();
    let (sold, refused): (Vec<_>, Vec<_>) = [one, other].into_iter().partition(Result::is_ok);
    assert_eq!(sold.len(), 1, "{refused:?}");
    let why = refused[0].as_ref().unwrap_err().to_string();
    assert!(why.contains("ERC721InsufficientApproval"), "{why}");
}
