//! A receipt, in which `$0`, `$1` and so on stand for its evidence documents. They are long, and `appraisal` covers them.
//! Parsing takes bounded memory, and the receipt survives a round trip. Only the genuine operation has a valid proof,
//! and only the genuine receipt passes verification.

#![no_main]

use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};
use std::sync::LazyLock;
use synod_fuzz::{memory::bounded, seed};
use synod_proof::{
    CounterAction, CounterOperation, CounterOutcome, CounterState, KvChange, KvOperation, Operation,
};
use synod_receipt::{Class, Evidence, Receipt, Verifier};
use synod_testing::signers::{CONTRACT, Cluster, NOW, key};
use synod_wire::{Address, Hash};

static GENUINE: LazyLock<(Receipt, Verifier)> = LazyLock::new(|| {
    let cluster = Cluster::default();
    (issue(&cluster), Verifier::new(cluster.policy()))
});

fn issue(cluster: &Cluster) -> Receipt {
    let (proof, issuer) = (cluster.proof(), key(1));
    let receipt = Receipt::issue(cluster.chain_id, CONTRACT, proof, &issuer, |session| {
        Some(Evidence::new(
            NOW,
            cluster.document_of(session, &[1, 2, 3])?,
        ))
    });
    receipt.unwrap()
}

fn accepts(input: &[u8]) -> bool {
    let (genuine, verifier) = &*GENUINE;
    let Ok(mut text) = String::from_utf8(input.to_vec()) else {
        return false;
    };
    for (number, evidence) in genuine.evidence.iter().enumerate() {
        let name = format!("\"${number}\"");
        if text.contains(&name) {
            text = text.replacen(
                &name,
                &String::from_utf8_lossy(&evidence.document.to_json()),
                1,
            );
        }
    }
    let Ok(receipt) = bounded(text.as_bytes(), || Receipt::parse(&text)) else {
        return false;
    };
    assert_eq!(Receipt::parse(&receipt.to_json()).as_ref(), Ok(&receipt));
    let (proof, checkpoint) = (&receipt.proof, &genuine.proof.signed.checkpoint);
    if proof.inclusion.verify(&proof.operation, checkpoint).is_ok() {
        assert_eq!(proof.operation, genuine.proof.operation);
    }
    let verdict = verifier.verify(&receipt);
    assert_eq!(
        verdict.class() != Class::Refused,
        receipt == *genuine,
        "{:?}",
        verdict.failed()
    );
    true
}

fn seeds() -> Vec<Vec<u8>> {
    let genuine = &GENUINE.0;
    let mut receipt: Value = serde_json::from_str(&genuine.to_json()).expect("a receipt is JSON");
    for number in 0..genuine.evidence.len() {
        receipt["evidence"][number]["document"] = json!(format!("${number}"));
    }
    let mut seeds = vec![receipt.to_string().into_bytes()];
    // Without evidence, an input runs many times faster.
    receipt["evidence"] = json!([]);
    let app = Some(Address([1; 20]));
    let changes = vec![KvChange::Put {
        value_hash: Hash::ZERO,
        lease: 7,
        key: b"key".to_vec(),
    }];
    for operation in [
        genuine.proof.operation.clone(),
        Operation::Kv(KvOperation {
            app,
            revision: 2,
            changes,
        }),
        Operation::Counter(CounterOperation {
            app,
            action: CounterAction::Create,
            nonce: Hash::ZERO,
            outcome: CounterOutcome::Ok,
            state: CounterState::default(),
            request_hash: Hash::ZERO,
            name: "name".to_owned(),
        }),
    ] {
        let mut proof = genuine.proof.clone();
        proof.operation = operation;
        receipt["proof"] = json!(proof);
        seeds.push(receipt.to_string().into_bytes());
    }
    seeds
}

fuzz_target!(init: seed(seeds(), accepts), |input: &[u8]| {
    accepts(input);
});
