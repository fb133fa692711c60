//! Transactions under endpoint errors, pending transactions and L2 fees.

mod provider;

use crate::common::{
    FIRST_GAS, Kms, Node, adopted, certificate, deploy, dev, devchain, registered, settings, url,
};
use alloy::consensus::Transaction as _;
use alloy::primitives::U256;
use provider::{NONCE, Provider, RECEIPT, Reply, SEND, error, result, swallow};
use serde_json::{Value, json};
use std::sync::Mutex;
use std::time::Duration;
use synod_chain::anchor::AnchorContract;
use synod_chain::governance::Decision;
use synod_chain::operator::{DeployParams, Ground};
use synod_chain::transaction::{Mined, Prepared, SendError};
use synod_chain::{Budget, Chain, ChainError, ChainSettings, Pace, Roots};
use synod_wire::{Address, Token};

const ETHER: u128 = 1_000_000_000_000_000_000;
const PAYEE: Address = Address([0x31; 20]);
const PAYMENT: Decision = Decision::Pay {
    to: PAYEE,
    wei: ETHER,
};
const PATIENT: Pace = Pace {
    again: Duration::from_secs(15),
    give_up: Duration::from_secs(60),
    stale: None,
};
const IMPATIENT: Pace = Pace {
    again: Duration::from_millis(20),
    give_up: Duration::from_millis(600),
    stale: None,
};
const L1_FEE: u128 = 2_000_000_000_000_000;

struct Stage {
    running: synod_devchain::Running,
    kms: Kms,
    /// The chain without the provider.
    truth: Chain,
    provider: Provider,
    chain: Chain,
}

impl Stage {
    async fn new(pace: Pace) -> Self {
        let (running, kms) = (devchain(None).await, Kms::new());
        let truth = deploy(&url(&running), &kms).await;
        let provider = Provider::start(&url(&running)).await;
        let settings = ChainSettings {
            pace,
            ..settings(&provider.url, truth.domain().contract)
        };
        let chain = Chain::connect(&settings).await.unwrap();
        Self {
            running,
            kms,
            truth,
            provider,
            chain,
        }
    }

    async fn prepare(&self, nonce: Option<u64>) -> Result<Prepared<'_>, SendError> {
        Prepared::decision(&self.chain, dev(5).address(), &PAYMENT, nonce).await
    }

    async fn pay(&self, nonce: Option<u64>) -> Result<Mined, SendError> {
        self.prepare(nonce).await?.send(&dev(5), &|_| {}).await
    }

    async fn balance(&self, account: Address) -> u128 {
        self.truth.balance_wei(account).await.unwrap()
    }

    async fn register(&self, node: &Node) -> Result<(), ChainError> {
        let until = self.truth.head().await.unwrap().time + 3_600;
        let registration = self.kms.registration(&self.truth, node, until);
        self.chain
            .register(&node.wallet, &registration)
            .await
            .map(drop)
    }
}

/// The first request for a method, and what the provider does with it.
type Mishap = (&'static str, fn() -> Reply);

const MISHAPS: [Mishap; 6] = [
    (RECEIPT, || {
        Reply::Instead(error("transaction indexing is in progress"))
    }),
    (RECEIPT, || Reply::Instead(json!("not a response"))),
    (SEND, || {
        Reply::Edit(|response| *response = error("Bad Gateway"))
    }),
    (SEND, || {
        Reply::Edit(|response| *response = error("nonce too low"))
    }),
    (SEND, || {
        Reply::Edit(|response| *response = error("insufficient funds"))
    }),
    (SEND, || Reply::Instead(error("internal error"))),
];

fn once((failing, reply): Mishap) -> impl FnMut(&str, &Value) -> Reply {
    let mut done = false;
    move |method, _| match method == failing && !std::mem::replace(&mut done, true) {
        true => reply(),
        false => Reply::Forward,
    }
}

/// An OP Stack chain whose L1 data fee is `L1_FEE` and whose operator fee is 0.
fn op_stack(method: &str, params: &Value) -> Reply {
    let oracle = params[0]["to"] == "0x420000000000000000000000000000000000000f";
    if method == "eth_call" && oracle {
        let operator_fee = params[0]["data"]
            .as_str()
            .unwrap()
            .starts_with("0x275aedd2");
        let wei = if operator_fee { 0 } else { L1_FEE };
        return result(json!(format!("{wei:#066x}")));
    }
    Reply::Edit(|response| {
        if response["result"].get("gasUsed").is_some() {
            response["result"]["l1Fee"] = json!(U256::from(L1_FEE));
        }
    })
}

#[tokio::test]
async fn a_payment_is_made_once_whatever_error_follows_its_signing() {
    let stage = Stage::new(PATIENT).await;
    for (paid, mishap) in (1..).zip(MISHAPS) {
        stage.provider.script(once(mishap));
        let mined = stage.pay(None).await.unwrap();
        let sent = stage.provider.transactions();
        assert_eq!(sent.len(), 1, "mishap {paid}");
        assert_eq!(sent[0].tx_hash().0, mined.sent.tx.0);
        assert_eq!(stage.balance(PAYEE).await, paid * ETHER);
    }
}

#[tokio::test]
async fn a_node_signs_once_whatever_error_follows() {
    let stage = Stage::new(PATIENT).await;
    let node = registered(&stage.truth, &stage.kms).await.remove(0);
    let until = stage.truth.head().await.unwrap().time + 4_000;
    for (later, mishap) in (0_u8..).zip(MISHAPS) {
        stage.provider.script(once(mishap));
        let (boot, evidence) = (
            synod_wire::Incarnation(1),
            synod_wire::Hash([later + 1; 32]),
        );
        let renewed = stage.chain.renew(
            &node.wallet,
            node.token,
            boot,
            evidence,
            until + u64::from(later),
        );
        renewed.await.unwrap();
        assert_eq!(stage.provider.transactions().len(), 1, "mishap {later}");
    }
}

#[tokio::test]
async fn an_unconfirmed_payment_is_named_and_its_nonce_makes_a_repeat_safe() {
    let stage = Stage::new(IMPATIENT).await;
    stage.provider.script(|method, _| match method {
        RECEIPT => Reply::Instead(error("unsupported")),
        _ => Reply::Forward,
    });
    let announced = Mutex::new(Vec::new());
    let on_signed = |tx| {
        assert!(stage.provider.transactions().is_empty());
        announced.lock().unwrap().push(tx);
    };
    let prepared = stage.prepare(None).await.unwrap();
    let why = prepared.send(&dev(5), &on_signed).await.unwrap_err();
    let SendError::Unconfirmed { tx, nonce, .. } = why else {
        panic!("{why}");
    };
    assert_eq!(*announced.lock().unwrap(), [tx]);
    let why = stage.pay(Some(nonce)).await.unwrap_err();
    assert!(matches!(why, SendError::NonceUsed { .. }), "{why}");
    let why = stage.pay(Some(nonce + 2)).await.unwrap_err();
    assert!(matches!(why, SendError::NonceGap { .. }), "{why}");
    assert_eq!(stage.balance(PAYEE).await, ETHER);
}

#[tokio::test]
async fn a_node_names_the_hash_in_every_error_after_signing() {
    let stage = Stage::new(IMPATIENT).await;
    let nodes = adopted(&stage.truth).await;
    let failures = [
        (SEND, "unsupported"),
        (SEND, "insufficient funds"),
        (RECEIPT, "unsupported"),
    ];
    for (node, (failing, message)) in nodes.iter().zip(failures) {
        stage
            .provider
            .script(move |method, _| match method == failing {
                true => Reply::Instead(error(message)),
                false => Reply::Forward,
            });
        let why = stage.register(node).await.unwrap_err().to_string();
        let sent = stage.provider.transactions();
        assert!(
            sent.iter()
                .any(|tx| why.contains(&tx.tx_hash().to_string())),
            "{why}"
        );
    }
}

#[tokio::test]
async fn an_owner_signs_only_the_cost_that_was_shown() {
    let stage = Stage::new(IMPATIENT).await;
    let responses: [fn(&Value) -> Reply; 2] = [swallow, |_| {
        Reply::Instead(error("replacement transaction underpriced"))
    }];
    for respond in responses {
        let prepared = stage.prepare(None).await.unwrap();
        let shown = prepared.most_wei();
        stage.provider.script(move |method, params| match method {
            SEND => respond(params),
            "eth_maxPriorityFeePerGas" => result(json!("0xffffffff")),
            _ => Reply::Forward,
        });
        let why = prepared.send(&dev(5), &|_| {}).await.unwrap_err();
        assert!(matches!(why, SendError::Unconfirmed { .. }), "{why}");
        let sent = stage.provider.transactions();
        assert_eq!(sent.len(), 1);
        assert_eq!(
            sent[0].max_fee_per_gas() * u128::from(sent[0].gas_limit()),
            shown
        );
    }
}

#[tokio::test]
async fn nothing_is_signed_if_the_cost_or_the_account_changes_during_the_approval() {
    let stage = Stage::new(PATIENT).await;
    let unsigned = |_| panic!("it was signed");
    let prepared = stage.prepare(None).await.unwrap();
    stage.provider.script(op_stack);
    let why = prepared.send(&dev(5), &unsigned).await.unwrap_err();
    assert!(matches!(why, SendError::CostRose), "{why}");

    let prepared = stage.prepare(None).await.unwrap();
    stage.pay(None).await.unwrap();
    let why = prepared.send(&dev(5), &unsigned).await.unwrap_err();
    assert!(matches!(why, SendError::AccountChanged { .. }), "{why}");
}

#[tokio::test]
async fn a_pending_transaction_at_one_endpoint_is_replaced_only_on_request() {
    let stage = Stage::new(PATIENT).await;
    let usual_wei = stage.prepare(None).await.unwrap().most_wei();
    stage.provider.script(
        |method, params| match method == NONCE && params[1] == "pending" {
            true => result(json!("0x1")),
            false => Reply::Forward,
        },
    );
    let endpoints = format!("{},{}", url(&stage.running), stage.provider.url);
    let both = settings(&endpoints, stage.truth.domain().contract);
    let both = Chain::connect(&both).await.unwrap();
    let refused = Prepared::decision(&both, dev(5).address(), &PAYMENT, None).await;
    assert!(matches!(refused, Err(SendError::Pending { nonce: 0, .. })));

    let replacement = stage.prepare(Some(0)).await.unwrap();
    assert!(replacement.replaces() && replacement.most_wei() * 10 >= usual_wei * 11);
    assert!(!stage.prepare(Some(1)).await.unwrap().replaces());
}

#[tokio::test]
async fn a_receipt_counts_only_once_its_block_is_sealed_and_the_state_includes_it() {
    let stage = Stage::new(PATIENT).await;
    let (mut receipts, mut stale_reads) = (0, 0);
    stage.provider.script(move |method, _| {
        receipts += usize::from(method == RECEIPT);
        stale_reads += usize::from(method == NONCE && receipts > 0);
        match method {
            RECEIPT if receipts == 1 => Reply::Edit(|response| {
                response["result"]["blockHash"] = json!(format!("{:#066x}", 0));
            }),
            NONCE if stale_reads == 1 => result(json!("0x0")),
            _ => Reply::Forward,
        }
    });
    stage.pay(None).await.unwrap();
    let methods = stage.provider.methods();
    let after_signing = methods.rsplit(|method| method == SEND).next().unwrap();
    assert_eq!(after_signing, [RECEIPT, RECEIPT, NONCE, NONCE]);
}

#[tokio::test]
async fn a_refund_survives_a_stale_nonce_and_balance() {
    let stage = Stage::new(PATIENT).await;
    let node = adopted(&stage.truth).await.remove(0);
    stage.register(&node).await.unwrap();
    let (mut balances, mut sends) = (0, 0);
    stage.provider.script(move |method, _| {
        balances += usize::from(method == "eth_getBalance");
        sends += usize::from(method == SEND);
        match method {
            "eth_getBalance" if balances == 1 => result(json!(U256::from(FIRST_GAS))),
            NONCE if sends == 0 && balances > 1 => result(json!("0x0")),
            _ => Reply::Forward,
        }
    });
    let refund = stage.chain.pay_out(&node.wallet, PAYEE).await.unwrap();
    assert_eq!(stage.balance(PAYEE).await, refund.unwrap().1);
    assert!(stage.balance(node.wallet.address()).await < FIRST_GAS / 100);
    assert!(
        stage
            .provider
            .transactions()
            .iter()
            .all(|tx| tx.nonce() == 1)
    );
}

#[tokio::test]
async fn a_repeated_refund_replaces_the_pending_one() {
    let stage = Stage::new(IMPATIENT).await;
    let node = adopted(&stage.truth).await.remove(0);
    stage.provider.script(|method, params| match method {
        SEND => swallow(params),
        _ => Reply::Forward,
    });
    for _ in 0..4 {
        let why = stage.chain.pay_out(&node.wallet, PAYEE).await.unwrap_err();
        assert!(matches!(why, ChainError::Unmined { .. }), "{why}");
    }
    assert!(
        stage
            .provider
            .transactions()
            .iter()
            .all(|tx| tx.nonce() == 0)
    );
    stage.truth.pay_out(&node.wallet, PAYEE).await.unwrap();
    assert!(stage.balance(PAYEE).await > FIRST_GAS / 100 * 99);
}

#[tokio::test]
async fn the_l1_fee_counts_in_quotes_the_budget_and_the_refund() {
    let stage = Stage::new(PATIENT).await;
    let node = adopted(&stage.truth).await.remove(0);
    let without = stage.prepare(None).await.unwrap().most_wei();
    let election_wei = stage.chain.prices(3).await.unwrap().election_wei;
    stage.provider.script(op_stack);
    assert_eq!(
        stage.prepare(None).await.unwrap().most_wei(),
        without + 2 * L1_FEE
    );
    assert!(stage.chain.prices(3).await.unwrap().election_wei > election_wei + L1_FEE);

    let limit = |wei_a_day| {
        node.wallet.limit(Budget {
            wei_a_day,
            ..Budget::default()
        })
    };
    limit(2 * L1_FEE);
    let why = stage.register(&node).await.unwrap_err();
    assert!(matches!(why, ChainError::OverBudget { .. }), "{why}");
    limit(ETHER);
    stage.register(&node).await.unwrap();
    let gas_wei = FIRST_GAS - stage.balance(node.wallet.address()).await;
    assert_eq!(node.wallet.left_today(), Some(ETHER - gas_wei - L1_FEE));

    stage.chain.pay_out(&node.wallet, PAYEE).await.unwrap();
    let left = stage.balance(node.wallet.address()).await;
    assert!((L1_FEE..FIRST_GAS / 10).contains(&left), "{left}");
}

#[tokio::test]
async fn the_operator_fee_counts_in_the_budget() {
    let stage = Stage::new(PATIENT).await;
    let node = adopted(&stage.truth).await.remove(0);
    node.wallet.limit(Budget {
        wei_a_day: ETHER,
        ..Budget::default()
    });
    stage.provider.script(|method, _| match method {
        RECEIPT => Reply::Edit(|response| {
            response["result"]["operatorFeeScalar"] = json!("0x3");
            response["result"]["operatorFeeConstant"] = json!("0x7");
            response["result"]["daFootprintGasScalar"] = json!("0x94");
        }),
        _ => Reply::Forward,
    });
    let (sent, value_wei) = stage
        .chain
        .pay_out(&node.wallet, PAYEE)
        .await
        .unwrap()
        .unwrap();
    let gas_wei = FIRST_GAS - value_wei - stage.balance(node.wallet.address()).await;
    let operator_wei = u128::from(sent.gas_used) * 300 + 7;
    assert_eq!(
        node.wallet.left_today(),
        Some(ETHER - gas_wei - operator_wei)
    );
}

#[tokio::test]
async fn large_gas_estimates_are_limited_by_their_cost() {
    let stage = Stage::new(PATIENT).await;
    let estimate = |gas: u64| {
        stage.provider.script(move |method, _| match method {
            "eth_estimateGas" => result(json!(U256::from(gas))),
            _ => Reply::Forward,
        });
    };
    let node = adopted(&stage.truth).await.remove(0);
    estimate(12_000_000);
    stage.register(&node).await.unwrap();

    let ground = Ground::find(&stage.provider.url, &Roots::default())
        .await
        .unwrap();
    let params = DeployParams {
        owner: PAYEE,
        kms_root: stage.kms.root(),
        allowed_apps: Vec::new(),
        founders: 3,
        max_nodes: 10,
        max_lifetime_s: 86_400,
    };
    let deployment = || Prepared::deployment(&ground, dev(0).address(), &params, None);
    // The development chain's blocks hold 30 million gas.
    for (estimated, signed) in [(28_000_000, 30_000_000), (50_000_000, 50_000_000)] {
        estimate(estimated);
        assert_eq!(deployment().await.unwrap().gas(), signed);
    }
    estimate(10_000_000_000);
    let refused = deployment().await;
    assert!(matches!(
        refused,
        Err(SendError::Chain(ChainError::TooExpensive { .. }))
    ));
}

#[tokio::test]
async fn an_election_needs_four_requests_before_it_is_sent_and_one_after() {
    let stage = Stage::new(PATIENT).await;
    let nodes = registered(&stage.truth, &stage.kms).await;
    let all: Vec<&Node> = nodes.iter().collect();
    let certificate = certificate(&stage.truth, 1, Token(3), &all).await;
    stage.provider.script(|_, _| Reply::Forward);
    stage
        .chain
        .elect(&nodes[2].wallet, &certificate, &[])
        .await
        .unwrap();
    assert_eq!(stage.provider.methods()[4..], [SEND, RECEIPT]);
}

#[tokio::test]
async fn a_slow_block_costs_about_one_request_a_second() {
    let stage = Stage::new(Pace {
        give_up: Duration::from_secs(2),
        ..PATIENT
    })
    .await;
    stage.provider.script(|method, params| match method {
        SEND => swallow(params),
        _ => Reply::Forward,
    });
    stage.pay(None).await.unwrap_err();
    let methods = stage.provider.methods();
    let waiting = methods.rsplit(|method| method == SEND).next().unwrap();
    assert!(waiting.len() <= 6, "{waiting:?}");
}

#[tokio::test]
async fn dropped_anchors_offer_at_most_twice_the_market_fee() {
    let stage = Stage::new(IMPATIENT).await;
    let (nodes, contract) = crate::anchor::cluster(&stage.truth).await;
    let contract = AnchorContract::connect(&stage.chain, contract.address());
    let contract = contract.await.unwrap();
    let send = async |size: u64| {
        let (checkpoint, signatures) = crate::anchor::signed(&stage.truth, size, &nodes[..2]);
        contract
            .send(
                &nodes[0].wallet,
                &checkpoint,
                &signatures,
                synod_chain::anchor::Urgency::Routine,
            )
            .await
    };
    stage.provider.script(|method, params| match method {
        SEND => swallow(params),
        _ => Reply::Forward,
    });
    // Six raises double a fee.
    for size in 1..=8 {
        send(size).await.unwrap_err();
    }
    let sent = stage.provider.transactions();
    let fees = Vec::from_iter(sent.iter().map(|tx| tx.max_fee_per_gas()));
    assert!(fees.len() >= 8 && fees[1] > fees[0], "{fees:?}");
    assert!(fees.iter().all(|fee| *fee <= 2 * fees[0]), "{fees:?}");
    stage.provider.script(|_, _| Reply::Forward);
    send(9).await.unwrap();
}
