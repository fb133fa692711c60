//! The anchor contract's client on the development chain.

use crate::common::{Kms, Node, certificate, deploy, dev, devchain, registered, session, url};
use crate::released::deploy_released;
use std::collections::BTreeMap;
use synod_chain::anchor::Urgency;
use synod_chain::anchor::{self, AnchorContract, AnchorError};
use synod_chain::governance::{Decision, decide};
use synod_chain::{Budget, Chain, ChainError, Wallet};
use synod_proof::{Checkpoint, Signature};
use synod_wire::{Address, ClusterId, Hash, Term, Token};

/// Three voters in term 1, and their anchor contract.
pub async fn cluster(chain: &Chain) -> (Vec<Node>, AnchorContract) {
    let nodes = registered(chain, &Kms::new()).await;
    let elected = certificate(chain, 1, Token(1), &[&nodes[0], &nodes[1]]).await;
    chain.elect(&nodes[0].wallet, &elected, &[]).await.unwrap();
    let address = anchor::deploy(chain, &dev(0)).await.unwrap();
    let contract = AnchorContract::connect(chain, address).await.unwrap();
    (nodes, contract)
}

pub fn signed(chain: &Chain, size: u64, signers: &[Node]) -> (Checkpoint, Vec<Signature>) {
    let domain = chain.domain();
    let checkpoint = Checkpoint {
        cluster: ClusterId::of(domain.chain_id, domain.contract),
        log_id: Hash([1; 32]),
        size,
        root: Hash([2; 32]),
        voters_hash: Hash([3; 32]),
        cold_starts: 4,
        recoveries: 5,
        recovery_term: Term(1),
        time_ms: 6,
    };
    let sign = |node: &Node| Signature::new(&checkpoint, node.token, &node.session);
    (checkpoint, signers.iter().map(sign).collect())
}

fn rejection(error: AnchorError) -> String {
    match error {
        AnchorError::Chain(ChainError::Reverted { reason, .. }) => reason,
        other => panic!("expected a rejection, found: {other}"),
    }
}

#[tokio::test]
async fn the_released_membership_contract_gets_anchors_that_can_be_read_at_any_block() {
    let running = devchain(None).await;
    let chain = deploy_released(&url(&running)).await;
    let before_deployment = chain.head().await.unwrap();
    let (nodes, contract) = cluster(&chain).await;
    let before_anchor = chain.head().await.unwrap();
    let mut blocks = Vec::new();
    for size in [10, 11] {
        let (checkpoint, signatures) = signed(&chain, size, &nodes[1..]);
        let sent = contract.send(&nodes[0].wallet, &checkpoint, &signatures, Urgency::Routine);
        let block = chain.block(sent.await.unwrap().block).await.unwrap();
        blocks.push((block.unwrap(), checkpoint));
    }
    assert_eq!(contract.at(before_deployment).await.unwrap(), None);
    assert_eq!(contract.at(before_anchor).await.unwrap(), None);
    for (block, sent) in blocks {
        let found = contract.at(block).await.unwrap().unwrap();
        assert_eq!((found.log_id, found.root), (sent.log_id, sent.root));
        assert_eq!((found.size, found.recovery_term), (sent.size, Term(1)));
        assert_eq!(found.block_time, block.time);
        assert_eq!(found.term, chain.view().await.unwrap().term);
    }
}

#[tokio::test]
async fn a_rejected_anchor_names_its_reason_and_costs_nothing() {
    let running = devchain(None).await;
    let chain = deploy(&url(&running), &Kms::new()).await;
    let (mut nodes, contract) = cluster(&chain).await;
    let wallet = dev(4);
    let send = async |size, signers: &[Node]| {
        let (checkpoint, signatures) = signed(&chain, size, signers);
        contract
            .send(&wallet, &checkpoint, &signatures, Urgency::Routine)
            .await
    };
    send(10, &nodes).await.unwrap();
    let balance = chain.balance_wei(wallet.address()).await.unwrap();

    let stale = rejection(send(10, &nodes).await.unwrap_err());
    assert_eq!(stale, "NotNewer { recoveryTerm: 1, size: 10 }");
    let minority = rejection(send(11, &nodes[..1]).await.unwrap_err());
    assert_eq!(minority, "TooFewSignatures { needed: 2, found: 1 }");
    nodes[1].session = session(0x77);
    let forged = rejection(send(11, &nodes).await.unwrap_err());
    assert!(forged.starts_with("WrongSigner { tokenId: 2,"), "{forged}");
    assert_eq!(chain.balance_wei(wallet.address()).await.unwrap(), balance);
}

#[tokio::test]
async fn only_the_anchor_contract_of_this_cluster_is_accepted() {
    let running = devchain(None).await;
    let chain = deploy(&url(&running), &Kms::new()).await;
    let other = deploy(&url(&running), &Kms::new()).await;
    let error = async |address| AnchorContract::connect(&chain, address).await.err();

    let empty = error(Address([9; 20])).await;
    assert!(
        matches!(empty, Some(AnchorError::Chain(ChainError::NoCode { .. }))),
        "{empty:?}"
    );
    let membership = error(chain.domain().contract).await;
    assert!(
        matches!(membership, Some(AnchorError::NotAnchorContract { .. })),
        "{membership:?}"
    );
    let foreign = error(anchor::deploy(&other, &dev(0)).await.unwrap()).await;
    let Some(AnchorError::OtherMembership { found, .. }) = foreign else {
        panic!("{foreign:?}")
    };
    assert_eq!(found, other.domain().contract);
}

#[tokio::test]
async fn only_late_anchors_and_elections_use_the_last_half_of_the_budget() {
    let running = devchain(None).await;
    let chain = deploy(&url(&running), &Kms::new()).await;
    let (nodes, contract) = cluster(&chain).await;
    let (wallet, prices) = (&nodes[1].wallet, chain.prices(2).await.unwrap());
    let wei_a_day = 6 * prices.election_wei;
    wallet.limit(Budget {
        wei_a_day,
        ..Budget::default()
    });
    let mut refused = None;
    for size in 1..100 {
        let (checkpoint, signatures) = signed(&chain, size, &nodes[..2]);
        if let Err(why) = contract
            .send(wallet, &checkpoint, &signatures, Urgency::Routine)
            .await
        {
            refused = Some((size, why));
            break;
        }
    }
    assert!(
        matches!(refused, Some((2.., AnchorError::BudgetReserved { .. }))),
        "{refused:?}"
    );
    assert!(wallet.left_today().unwrap() >= wei_a_day / 2);
    let elected = certificate(&chain, 2, Token(2), &[&nodes[0], &nodes[1]]).await;
    chain.elect(wallet, &elected, &[]).await.unwrap();
    let mut late = 0;
    let why = loop {
        let (checkpoint, signatures) = signed(&chain, 100 + late, &nodes[..2]);
        match contract
            .send(wallet, &checkpoint, &signatures, Urgency::Late)
            .await
        {
            Ok(_) => late += 1,
            Err(why) => break why,
        }
        assert!(late < 100, "the budget has no limit");
    };
    let is_spent = matches!(why, AnchorError::Chain(ChainError::OverBudget { .. }));
    assert!(late > 0 && is_spent, "{late} anchors, then {why}");
}

#[tokio::test]
async fn an_anchor_leaves_enough_ether_for_a_registration_and_an_election() {
    let running = devchain(None).await;
    let chain = deploy(&url(&running), &Kms::new()).await;
    let (nodes, contract) = cluster(&chain).await;
    let wallet = Wallet::from_secret(&[0x55; 32]).unwrap();
    let payment = Decision::Pay {
        to: wallet.address(),
        wei: chain.prices(2).await.unwrap().registration_wei,
    };
    let (checkpoint, signatures) = signed(&chain, 1, &nodes[..2]);

    decide(&chain, &dev(0), &payment).await.unwrap();
    let refused = contract
        .send(&wallet, &checkpoint, &signatures, Urgency::Routine)
        .await;
    assert!(
        matches!(refused, Err(AnchorError::BalanceReserved { .. })),
        "{refused:?}"
    );
    decide(&chain, &dev(0), &payment).await.unwrap();
    let sent = contract
        .send(&wallet, &checkpoint, &signatures, Urgency::Routine)
        .await;
    sent.unwrap();
}

#[test]
fn the_documented_gas_is_the_measured_gas() {
    let read = |path: &str| std::fs::read_to_string(format!("../../{path}")).unwrap();
    let page = read("docs/design/checkpoints.md").replace(',', "");
    for table in ["Anchor", "Receipts"] {
        let measured = read(&format!("contracts/snapshots/{table}.json"));
        let measured: BTreeMap<String, String> = serde_json::from_str(&measured).unwrap();
        assert!(!measured.is_empty());
        for (call, gas) in measured {
            let row = format!("| {} | {gas} |", call.replace(',', ""));
            assert!(page.contains(&row), "the page lacks {row}");
        }
    }
}
