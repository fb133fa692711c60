//! Pins the bytes and the JSON of operations, because receipts outlive releases.

use super::*;
use serde_json::{Value, json};
use synod_wire::{Hash, Incarnation, Term, Token};

fn increment(request: IncrementRequest) -> Operation {
    Operation::Increment(IncrementOperation {
        value: 0x0102,
        count: 3,
        request,
    })
}

fn trade(outcome: TradeOutcome) -> Operation {
    Operation::Trade(TradeOperation {
        position: 1,
        proposer: Token(2),
        incarnation: Incarnation(4),
        sequence: 5,
        first_incarnation: Incarnation(3),
        first_sequence: 6,
        payer: Token(2),
        payee: Token(7),
        amount_wh: 8,
        price_hundredths: 9,
        outcome,
        note: "hi".to_owned(),
    })
}

fn precise_trade() -> Operation {
    let Operation::Trade(trade) = trade(TradeOutcome::Settled) else {
        unreachable!()
    };
    let price = "0.095".to_owned();
    Operation::PreciseTrade(PreciseTradeOperation { trade, price })
}

fn kv(app: Option<Address>) -> Operation {
    let put = KvChange::Put {
        value_hash: Hash([0xbb; 32]),
        lease: -2,
        key: b"a".to_vec(),
    };
    let delete = KvChange::Delete {
        deleted: 4,
        key: b"b".to_vec(),
        end: b"cd".to_vec(),
    };
    let (lease, deleted) = (5, 6);
    Operation::Kv(KvOperation {
        app,
        revision: 7,
        changes: vec![put, delete, KvChange::Revoke { lease, deleted }],
    })
}

fn counter() -> Operation {
    Operation::Counter(CounterOperation {
        app: Some(Address([0xaa; 20])),
        action: CounterAction::Advance,
        nonce: Hash([0xbb; 32]),
        outcome: CounterOutcome::Ok,
        state: CounterState {
            value: 1,
            digest: Hash([0xcc; 32]),
            cold_starts: 2,
            recovery_term: Term(3),
            note: vec![4],
        },
        request_hash: Hash([0xdd; 32]),
        name: "n".to_owned(),
    })
}

fn samples() -> Vec<Operation> {
    use TradeOutcome::*;
    let (hash, sequence) = ([0xaa; 16], 4);
    let mut samples = vec![
        increment(IncrementRequest::Anonymous),
        increment(IncrementRequest::Key { hash }),
        increment(IncrementRequest::Session { hash, sequence }),
        kv(None),
        kv(Some(Address::default())),
        counter(),
        precise_trade(),
    ];
    samples.extend([Settled, Expired, InsufficientCredits, BalanceTooLarge].map(trade));
    samples.extend([Busy, Duplicate, Declined, Cancelled].map(trade));
    samples
}

#[test]
fn the_bytes_never_change() {
    let words = |numbers: &[u64]| String::from_iter(numbers.iter().map(|n| format!("{n:016x}")));
    let (hash, sequence) = ([0xaa; 16], 4);
    let cases = [
        (
            precise_trade(),
            format!(
                "06 {} 01 00000002 6869 00000005 302e303935",
                words(&[1, 2, 4, 5, 3, 6, 2, 7, 8, 9])
            ),
        ),
        (
            increment(IncrementRequest::Session { hash, sequence }),
            format!(
                "01 0000000000000102 00000003 02 {} {}",
                "aa".repeat(16),
                words(&[4])
            ),
        ),
        (
            trade(TradeOutcome::Declined),
            format!(
                "02 {} 07 00000002 6869",
                words(&[1, 2, 4, 5, 3, 6, 2, 7, 8, 9])
            ),
        ),
        (
            kv(Some(Address([0xaa; 20]))),
            [
                format!("03 01 {} {} 00000003", "aa".repeat(20), words(&[7])),
                format!("01 {} fffffffffffffffe 00000001 61", "bb".repeat(32)),
                format!("02 {} 00000001 62 00000002 6364", words(&[4])),
                format!("03 {}", words(&[5, 6])),
            ]
            .concat(),
        ),
        (
            counter(),
            [
                format!("04 01 {} 02 {} 01", "aa".repeat(20), "bb".repeat(32)),
                format!("{} {} {}", words(&[1]), "cc".repeat(32), words(&[2, 3])),
                format!("{} 00000001 04 00000001 6e", "dd".repeat(32)),
            ]
            .concat(),
        ),
    ];
    for (operation, expected) in cases {
        assert_eq!(hex::encode(operation.encode()), expected.replace(' ', ""));
    }
}

#[test]
fn every_operation_has_exactly_one_encoding() {
    for operation in samples() {
        let bytes = operation.encode();
        assert_eq!(Operation::decode(&bytes).as_ref(), Ok(&operation));
        assert!(Operation::decode(&[&bytes[..], &[0]].concat()).is_err());
        for at in 0..bytes.len() {
            assert!(Operation::decode(&bytes[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut changed = bytes.clone();
                changed[at] ^= 1 << bit;
                if let Ok(other) = Operation::decode(&changed) {
                    assert_eq!(other.encode(), changed, "byte {at} of {operation:?}");
                }
            }
        }
    }
}

/// The JSON pointer of every object in a value.
fn objects(value: &Value, at: String) -> Vec<String> {
    let below = |name: &dyn std::fmt::Display, value| objects(value, format!("{at}/{name}"));
    match value {
        Value::Object(fields) => {
            let inner = fields.iter().flat_map(|(name, value)| below(name, value));
            inner.chain([at.clone()]).collect()
        }
        Value::Array(items) => (0..).zip(items).flat_map(|(n, it)| below(&n, it)).collect(),
        _ => Vec::new(),
    }
}

#[test]
fn json_round_trips_and_refuses_unknown_fields() {
    for operation in samples() {
        let value = serde_json::to_value(&operation).unwrap();
        let parse = |value: &Value| serde_json::from_str::<Operation>(&value.to_string()).ok();
        assert_eq!(parse(&value), Some(operation));
        for pointer in objects(&value, String::new()) {
            let mut changed = value.clone();
            changed.pointer_mut(&pointer).unwrap()["extra"] = json!(1);
            assert_eq!(parse(&changed), None, "{changed}");
        }
    }
    let keyed = increment(IncrementRequest::Key { hash: [0xaa; 16] });
    let request = json!({"key": {"hash": format!("0x{}", "aa".repeat(16))}});
    let expected = json!({"increment": {"value": 258, "count": 3, "request": request}});
    assert_eq!(serde_json::to_value(keyed).unwrap(), expected);
}

#[test]
fn an_operation_names_its_namespace_and_its_serial_numbers() {
    let app = Some(Address([0xaa; 20]));
    let cases = [
        (
            increment(IncrementRequest::Anonymous),
            None,
            Some((Series::Increments, 256..=258)),
        ),
        (
            trade(TradeOutcome::Settled),
            None,
            Some((Series::Trades, 1..=1)),
        ),
        (kv(app), app, Some((Series::Revisions(app), 7..=7))),
        (counter(), app, None),
    ];
    for (operation, app, serials) in cases {
        assert_eq!((operation.app(), operation.serials()), (app, serials));
    }
}
