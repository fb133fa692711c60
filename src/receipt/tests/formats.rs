//! Format 2, and the receipts of signed reads.

use super::*;
use synod_proof::{Operation, ReadOperation, ReadRequest, SignedRead};
use synod_wire::Hash;

/// Whether a double holds every number exactly.
fn fits_doubles(value: &Value) -> bool {
    match value {
        Value::Number(number) => number.as_i128().unwrap().abs() < 1 << 53,
        Value::Array(items) => items.iter().all(fits_doubles),
        Value::Object(fields) => fields.values().all(fits_doubles),
        _ => true,
    }
}

#[test]
fn format_2_has_no_large_number_and_keeps_text_as_text() {
    let (mut cluster, hash, large) = (Cluster::default(), Hash::ZERO.to_string(), u64::MAX - 2);
    let state = json!({ "value": large, "digest": hash, "cold_starts": 0, "recovery_term": 0, "note": "0x12" });
    let trade = json!({
        "position": 1, "proposer": 1, "incarnation": 1, "sequence": 1, "first_incarnation": 1, "first_sequence": 1,
        "payer": 1, "payee": 2, "amount_wh": large, "price_hundredths": 0, "outcome": "settled", "note": "420",
    });
    for operation in [
        json!({ "increment": { "value": large, "count": 1, "request": "anonymous" } }),
        json!({ "kv": { "app": null, "revision": large, "changes": [
            { "put": { "value_hash": hash, "lease": i64::MAX, "key": "0x12" } },
            { "revoke": { "lease": i64::MIN, "deleted": 1 } },
        ] } }),
        json!({ "counter": {
            "app": null, "action": "read", "nonce": hash, "outcome": "ok", "state": state, "request_hash": hash,
            "name": "17",
        } }),
        json!({ "trade": trade }),
        json!({ "precise_trade": { "trade": trade, "price": "0.005" } }),
    ] {
        cluster.operation = serde_json::from_value(operation).unwrap();
        let mut receipt = cluster.receipt();
        for format in [Format::V1, Format::V2] {
            receipt.format = format;
            let mut json: Value = serde_json::from_str(&receipt.to_json()).unwrap();
            assert_eq!(fits_doubles(&json), format == Format::V2);
            assert_eq!(Receipt::parse(&json.to_string()).unwrap(), receipt);
            json["receipt_version"] = json!(3 - format as u64);
            assert!(Receipt::parse(&json.to_string()).is_err());
        }
    }
}

#[test]
fn no_part_of_a_signed_read_can_be_changed() {
    let (mut cluster, app) = (Cluster::default(), Some(Address([0xcd; 20])));
    let request = ReadRequest::new("a", "z", Hash([0xab; 32]));
    let entries = [(&b"j"[..], &b"k"[..], 2), (b"m", b"", u64::MAX)];
    cluster.operation =
        Operation::Read(ReadOperation::new(app, request.clone(), u64::MAX, entries));
    assert_eq!(
        Operation::decode(&cluster.operation.encode()).unwrap(),
        cluster.operation
    );
    let (mut receipt, mut verifier) = (cluster.receipt(), cluster.verifier());
    verifier.app = app;
    assert_eq!(refusal(&verifier.verify(&receipt)), Some("result"));
    (receipt.kvs, receipt.format) = (Some(entries.map(Into::into).to_vec()), Format::V2);
    let json: Value = serde_json::from_str(&receipt.to_json()).unwrap();
    let passes = |json: &Value| {
        Receipt::parse(&json.to_string())
            .is_ok_and(|it| verifier.verify(&it).class() != Class::Refused)
    };
    assert!(passes(&json) && fits_doubles(&json));
    for part in ["/kvs", "/proof/operation"] {
        for (how, edit) in edits(json.pointer(part).unwrap()) {
            let mut edited = json.clone();
            *edited.pointer_mut(part).unwrap() = edit;
            assert!(!passes(&edited), "{part}{how} was accepted");
        }
    }

    let mut answer: SignedRead = serde_json::from_value(json).unwrap();
    assert!(answer.verify(app, &request).is_ok());
    assert!(answer.verify(None, &request).is_err());
    assert!(
        answer
            .verify(app, &ReadRequest::new("a", "z", Hash::ZERO))
            .is_err()
    );
    answer.kvs.pop();
    assert!(answer.verify(app, &request).is_err());

    let mut increment = Cluster::default().receipt();
    increment.kvs = receipt.kvs;
    assert_eq!(refusal(&verifier.verify(&increment)), Some("result"));
}
