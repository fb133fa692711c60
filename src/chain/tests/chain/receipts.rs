//! Receipts that the Rust code makes, for the Solidity library: as a committed vector, and on the development chain.

use crate::anchor::cluster;
use crate::common::{Kms, Node, client, deploy, dev, devchain, url};
use crate::refusals::create;
use alloy::primitives::{B256, Bytes, hex};
use alloy::sol_types::{SolCall as _, SolError as _, SolValue as _};
use serde_json::{Value, json};
use std::convert::Infallible;
use std::ops::Range;
use synod_devchain::DEV_CHAIN_ID;
use synod_proof::merkle::{Proof, above, leaf};
use synod_proof::{
    Checkpoint, CounterAction, CounterOperation, CounterOutcome, CounterState, EntryLeaf,
    Inclusion, IncrementOperation, IncrementRequest, Operation, ProvenOperation, ReadOperation,
    ReadRequest, Signature, SignedCheckpoint, Voter, operation_leaf,
};
use synod_wire::{Address, ClusterId, Hash, Incarnation, Term};

alloy::sol! {
    struct InclusionProof {
        bytes32 salt; uint64 position; uint64 operations; bytes32[] operationPath;
        uint64 index; uint64 timeMs; bytes32 entryHash; bytes32[] entryPath;
    }
    function checkAnchored(bytes operation, InclusionProof inclusion);
    error NotIncluded(bytes32 expectedRoot, bytes32 foundRoot);
}

const VERIFIER: &str = include_str!("../../../../contracts/artifact/ReceiptVerifier.json");

/// The first contract of the first development account.
const MEMBERSHIP: Address = Address(hex!("5fbdb2315678afecb367f032d93f642f64180aa3"));
const LOG_SIZE: u64 = 1_000_000;
const ENTRY_INDEX: u64 = 345_678;
const ENTRY_OPERATIONS: u64 = 13;

/// The last read has left out the second key.
fn reads() -> [Operation; 3] {
    let entries = [
        (&b"/orders/17"[..], &b"paid"[..], 5),
        (b"/orders/18", b"open", 8),
    ];
    let read = |key: &str, end: &str, count, more| {
        let request = ReadRequest::new(key, end, Hash([0x55; 32]));
        let mut read = ReadOperation::new(
            Some(Address([0x44; 20])),
            request,
            9,
            entries.into_iter().take(count),
        );
        read.more = more;
        Operation::Read(read)
    };
    [
        read("/orders/19", "", 0, false),
        read("/orders/", "/orders0", 2, false),
        read("/orders/", "/orders0", 1, true),
    ]
}

fn operations() -> [(u64, Operation); 5] {
    let [absence, range, cut] = reads();
    let counter = CounterOperation {
        app: Some(Address([0x44; 20])),
        action: CounterAction::Advance,
        nonce: Hash([0x55; 32]),
        outcome: CounterOutcome::Ok,
        state: CounterState {
            value: 42,
            digest: Hash([0x66; 32]),
            cold_starts: 2,
            recovery_term: Term(1),
            note: vec![1, 2, 3],
        },
        request_hash: Hash([0x88; 32]),
        name: "disks".to_owned(),
    };
    let increment = IncrementOperation {
        value: 1042,
        count: 3,
        request: IncrementRequest::Session {
            hash: [0x77; 16],
            sequence: 9,
        },
    };
    [
        (6, Operation::Counter(counter)),
        (ENTRY_OPERATIONS, Operation::Increment(increment)),
        (1, absence),
        (2, range),
        (3, cut),
    ]
}

fn root_of(leaves: &[Hash]) -> Hash {
    if let [only] = leaves {
        return *only;
    }
    let (left, right) = leaves.split_at(leaves.len().next_power_of_two() / 2);
    above(root_of(left), root_of(right))
}

fn proof(index: u64, size: u64, root_of: impl Fn(Range<u64>) -> Hash) -> Proof {
    Proof::make(index, size, |range| Ok::<_, Infallible>(root_of(range))).unwrap()
}

fn sign(root: Hash) -> SignedCheckpoint {
    let nodes = [1, 2, 3].map(Node::new);
    let voters = nodes.each_ref().map(|node| Voter {
        token: node.token,
        incarnation: Incarnation(1),
        session: node.session.public(),
    });
    let checkpoint = Checkpoint {
        cluster: ClusterId::of(DEV_CHAIN_ID, MEMBERSHIP),
        log_id: leaf(&[b"genesis"]),
        size: LOG_SIZE,
        root,
        voters_hash: Voter::hash(&voters),
        cold_starts: 2,
        recoveries: 1,
        recovery_term: Term(1),
        time_ms: 1_700_000_600_000,
    };
    let sign = |node: &Node| Signature::new(&checkpoint, node.token, &node.session);
    SignedCheckpoint {
        checkpoint,
        voters: voters.to_vec(),
        signatures: vec![sign(&nodes[0]), sign(&nodes[2])],
    }
}

/// All operations in one entry. Arbitrary hashes stand for the rest of the log.
fn receipts() -> [ProvenOperation; 5] {
    let salt = |position: u64| leaf(&[b"salt", &position.to_be_bytes()]);
    let mut leaves: Vec<Hash> = (1..=ENTRY_OPERATIONS).map(salt).collect();
    let offset = |number: u64| usize::try_from(number).unwrap();
    for (position, operation) in operations() {
        leaves[offset(position - 1)] = operation_leaf(&salt(position), &operation.encode());
    }
    let entry = EntryLeaf {
        index: ENTRY_INDEX,
        time_ms: 1_700_000_000_000,
        operations: ENTRY_OPERATIONS,
        entry_hash: leaf(&[b"entry"]),
        operations_root: root_of(&leaves),
    };
    let in_log = proof(ENTRY_INDEX, LOG_SIZE, |range| {
        leaf(&[&range.start.to_be_bytes()])
    });
    let signed = sign(in_log.root(entry.hash()).unwrap());
    operations().map(|(position, operation)| {
        let in_entry = proof(position, ENTRY_OPERATIONS, |range| {
            root_of(&leaves[offset(range.start)..offset(range.end)])
        });
        let inclusion = Inclusion {
            salt: salt(position),
            position,
            operations: entry.operations,
            operation_path: in_entry.path,
            index: entry.index,
            time_ms: entry.time_ms,
            entry_hash: entry.entry_hash,
            entry_path: in_log.path.clone(),
        };
        let receipt = ProvenOperation {
            operation,
            inclusion,
            signed: signed.clone(),
        };
        receipt.verify().unwrap();
        receipt
    })
}

#[test]
fn the_committed_vector_is_current() {
    let [counter, increment, absence, range, cut] = receipts();
    let part = |receipt: &ProvenOperation| {
        let encoded = Bytes::from(receipt.operation.encode());
        json!({ "operation": receipt.operation, "encoded": encoded, "inclusion": receipt.inclusion })
    };
    // The session keys of `Node::new`.
    let secrets = [0x21, 0x22, 0x23].map(B256::repeat_byte);
    let current = json!({
        "session_secrets": secrets,
        "signed": counter.signed,
        "counter": part(&counter),
        "increment": part(&increment),
        "absence": part(&absence),
        "range": part(&range),
        "cut": part(&cut),
    });
    let path = "../../contracts/vectors/receipts.json";
    if std::env::var("VECTORS").is_ok_and(|mode| mode == "write") {
        std::fs::write(path, format!("{current:#}\n")).unwrap();
    }
    let committed: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    assert_eq!(committed, current, "run this test with VECTORS=write");
}

fn call_data(receipt: &ProvenOperation) -> Bytes {
    let inclusion = &receipt.inclusion;
    let words = |path: &[Hash]| -> Vec<B256> { path.iter().map(|hash| hash.0.into()).collect() };
    let call = checkAnchoredCall {
        operation: receipt.operation.encode().into(),
        inclusion: InclusionProof {
            salt: inclusion.salt.0.into(),
            position: inclusion.position,
            operations: inclusion.operations,
            operationPath: words(&inclusion.operation_path),
            index: inclusion.index,
            timeMs: inclusion.time_ms,
            entryHash: inclusion.entry_hash.0.into(),
            entryPath: words(&inclusion.entry_path),
        },
    };
    call.abi_encode().into()
}

#[tokio::test]
async fn a_contract_on_the_development_chain_checks_receipts_against_the_anchor() {
    let running = devchain(None).await;
    let rpc = url(&running);
    let chain = deploy(&rpc, &Kms::new()).await;
    let (_, anchors) = cluster(&chain).await;
    let argument = alloy::primitives::Address::from(anchors.address().0).abi_encode();
    let artifact: Value = serde_json::from_str(VERIFIER).unwrap();
    let bytecode = hex::decode(artifact["bytecode"].as_str().unwrap()).unwrap();
    let init = [&bytecode[..], &argument[..]].concat();
    let verifier = create(&rpc, &init, 3_000_000).await;
    let check = async |receipt: &ProvenOperation| {
        let call = json!({ "to": verifier.to_string(), "data": call_data(receipt) });
        let request =
            json!({ "jsonrpc": "2.0", "id": 1, "method": "eth_call", "params": [call, "latest"] });
        let post = client().post(&rpc).body(request.to_string());
        let response = post.header("content-type", "application/json").send();
        let body = response.await.unwrap().bytes().await.unwrap();
        serde_json::from_slice::<Value>(&body).unwrap()
    };

    let receipts = receipts();
    let (wallet, signed) = (dev(0), &receipts[0].signed);
    let sent = anchors.send(
        &wallet,
        &signed.checkpoint,
        &signed.signatures,
        synod_chain::anchor::Urgency::Routine,
    );
    sent.await.unwrap();
    for mut receipt in receipts {
        let accepted = check(&receipt).await;
        assert_eq!(accepted["result"], "0x", "{accepted}");
        receipt.inclusion.time_ms += 1;
        let rejected = check(&receipt).await;
        let error: Bytes = serde_json::from_value(rejected["error"]["data"].clone()).unwrap();
        assert!(error.starts_with(&NotIncluded::SELECTOR), "{rejected}");
    }
}
