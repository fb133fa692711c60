//! A signed checkpoint and an inclusion proof verify, and stop verifying when any field changes.

use crate::merkle::above;
use crate::*;
use serde_json::Value;
use synod_wire::{ClusterId, Hash, Incarnation, SessionKey, Term, Token};

fn key(token: u8) -> SessionKey {
    SessionKey::from_bytes(&[token; 32]).unwrap()
}

fn voter(token: u8) -> Voter {
    Voter {
        token: Token(token.into()),
        incarnation: Incarnation(1),
        session: key(token).public(),
    }
}

fn signed(root: Hash, voters: Vec<Voter>, signers: &[u8]) -> SignedCheckpoint {
    let checkpoint = Checkpoint {
        cluster: ClusterId(Hash([1; 32])),
        log_id: Hash([2; 32]),
        size: 3,
        root,
        voters_hash: Voter::hash(&voters),
        cold_starts: 4,
        recoveries: 5,
        recovery_term: Term(6),
        time_ms: 7,
    };
    let sign = |token: &u8| Signature::new(&checkpoint, Token((*token).into()), &key(*token));
    SignedCheckpoint {
        checkpoint,
        voters,
        signatures: signers.iter().map(sign).collect(),
    }
}

fn verify(voters: &[u8], signers: &[u8]) -> Result<Vec<Voter>, ProofError> {
    let voters = voters.iter().copied().map(voter).collect();
    signed(Hash::ZERO, voters, signers).verify()
}

/// The second of three operations, in the second of three entries.
fn proven() -> ProvenOperation {
    let operation = Operation::Increment(IncrementOperation {
        value: 9,
        count: 2,
        request: IncrementRequest::Key { hash: [3; 16] },
    });
    let [salt, entry_hash, a, b, c, d] = [4, 5, 6, 7, 8, 9].map(|byte| Hash([byte; 32]));
    let entry = EntryLeaf {
        index: 2,
        time_ms: 7,
        operations: 3,
        entry_hash,
        operations_root: above(above(a, operation_leaf(&salt, &operation.encode())), b),
    };
    let inclusion = Inclusion {
        salt,
        position: 2,
        operations: 3,
        operation_path: vec![a, b],
        index: 2,
        time_ms: 7,
        entry_hash,
        entry_path: vec![c, d],
    };
    let root = above(above(c, entry.hash()), d);
    ProvenOperation {
        operation,
        inclusion,
        signed: signed(root, [1, 2, 3].map(voter).to_vec(), &[1, 3]),
    }
}

#[test]
fn a_checkpoint_needs_more_than_half_of_its_voters() {
    assert_eq!(verify(&[1], &[1]), Ok(vec![voter(1)]));
    assert_eq!(verify(&[1, 2, 3], &[1, 3]), Ok(vec![voter(1), voter(3)]));
    let too_few = |signed, voters| Err(ProofError::NoMajority { signed, voters });
    assert_eq!(verify(&[1, 2, 3], &[2]), too_few(1, 3));
    assert_eq!(verify(&[1, 2, 3, 4], &[1, 2]), too_few(2, 4));
    assert_eq!(verify(&[], &[]), too_few(0, 0));
}

#[test]
fn no_signer_counts_twice_and_no_outsider_counts() {
    assert_eq!(verify(&[1, 2, 3], &[1, 1]), Err(ProofError::SignatureOrder));
    assert_eq!(verify(&[1, 2, 3], &[2, 1]), Err(ProofError::SignatureOrder));
    let invalid = |token| Err(ProofError::Signature(Token(token)));
    assert_eq!(verify(&[1, 2, 3], &[1, 4]), invalid(4));
    assert_eq!(verify(&[1, 2, 3], &[1, 2, 4]), invalid(4));
    assert_eq!(verify(&[1, 1, 2], &[1, 2]), Err(ProofError::Voters));
    assert_eq!(verify(&[2, 1, 3], &[1, 2]), Err(ProofError::Voters));

    let mut voters = [1, 2, 3].map(voter).to_vec();
    voters[1].session = voters[0].session;
    let mut shared_key = signed(Hash::ZERO, voters, &[1, 2]);
    shared_key.signatures[1].signature = shared_key.signatures[0].signature;
    assert_eq!(shared_key.verify(), Err(ProofError::Voters));

    let mut fewer_voters = signed(Hash::ZERO, [1, 2, 3].map(voter).to_vec(), &[1]);
    fewer_voters.voters.truncate(1);
    assert_eq!(fewer_voters.verify(), Err(ProofError::Voters));
}

#[test]
fn the_number_of_voters_is_bounded() {
    let numbered = |token: usize| {
        let mut voter = voter(1);
        voter.token = Token(token as u64);
        voter.session.0[1..9].copy_from_slice(&voter.token.0.to_be_bytes());
        voter
    };
    let check = |count| signed(Hash::ZERO, (0..count).map(numbered).collect(), &[]).verify();
    assert!(matches!(
        check(VOTERS_MAX),
        Err(ProofError::NoMajority { .. })
    ));
    assert_eq!(check(VOTERS_MAX + 1), Err(ProofError::Voters));
}

/// Every copy of `value` with one number or one hex string changed, or with one list shortened or lengthened.
fn edits(value: &Value) -> Vec<Value> {
    let mut all = Vec::new();
    match value {
        Value::Number(number) => {
            let number = number.as_u64().unwrap();
            all.extend([number - 1, number + 1].map(Value::from));
        }
        Value::String(text) => {
            let digit = if text.ends_with('0') { '1' } else { '0' };
            all.push(format!("{}{digit}", &text[..text.len() - 1]).into());
        }
        Value::Array(items) => {
            all.push(items[1..].into());
            all.push([&items[..], &items[..1]].concat().into());
            for (at, item) in items.iter().enumerate() {
                for edit in edits(item) {
                    let mut copy = value.clone();
                    copy[at] = edit;
                    all.push(copy);
                }
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                for edit in edits(field) {
                    let mut copy = value.clone();
                    copy[name] = edit;
                    all.push(copy);
                }
            }
        }
        Value::Null | Value::Bool(_) => unreachable!("the sample has none"),
    }
    all
}

#[test]
fn changing_any_field_of_a_proven_operation_is_refused() {
    assert_eq!(proven().verify(), Ok(vec![voter(1), voter(3)]));
    let edits = edits(&serde_json::to_value(proven()).unwrap());
    assert!(edits.len() > 50, "{} edits", edits.len());
    for edit in edits {
        let changed: ProvenOperation = serde_json::from_str(&edit.to_string()).unwrap();
        assert!(changed.verify().is_err(), "{edit}");
    }
}

#[test]
fn a_position_outside_its_tree_is_not_included() {
    let changes: [fn(&mut Inclusion, u64); 3] = [
        |inclusion, number| inclusion.position = number,
        |inclusion, number| inclusion.operations = number,
        |inclusion, number| inclusion.index = number,
    ];
    for (change, number) in changes.iter().flat_map(|it| [(it, 0), (it, u64::MAX)]) {
        let mut proven = proven();
        change(&mut proven.inclusion, number);
        assert_eq!(proven.verify(), Err(ProofError::NotIncluded));
    }
}
