//! The table of values, and the hashes that follow from it.

use super::*;
use crate::format::entry::Entry;
use crate::format::record::Record;
use crate::format::types::{LogEntry, LogId, Payload};
use crate::format::{encoded, shared};
use bytes::Bytes;
use sha2::Digest as _;

const TAG: u8 = 200;

fn sample() -> Entry {
    let values = [vec![1; 130], vec![2; 5], vec![3; 128]].map(Bytes::from);
    let body = postcard::serialize_with_flavor(&values, Body::from(vec![TAG])).unwrap();
    assert_eq!(body.values, [3..133, 141..269]);
    Entry::with_values(7, &body)
}

fn record(entry: Entry) -> Record {
    let (log_id, payload) = (LogId { term: 1, index: 2 }, Payload::Normal(entry));
    let bytes = encoded(&LogEntry { log_id, payload });
    Record::new(Hash::ZERO, log_id, bytes.into())
}

fn sha256(parts: &[&[u8]]) -> [u8; 32] {
    sha2::Sha256::digest(parts.concat()).into()
}

#[test]
fn the_chain_hash_follows_the_documented_formula() {
    let head = [5, 7, 2, 3, 130, 1, 8, 128, 1];
    assert!(sample().as_bytes().starts_with(&head));
    let digest = sha256(&[
        b"synod/values/v1\0",
        &head,
        &[TAG, 130, 1],
        &sha256(&[&[1; 130]]),
        &[5, 2, 2, 2, 2, 2, 128, 1],
        &sha256(&[&[3; 128]]),
    ]);
    assert_eq!(sample().digest(), Some(Hash(digest)));
    let before_entry = [1, 2, 1, 150, 2];
    let chain = sha256(&[b"synod/entry/v2\0", &[0; 32], &before_entry, &digest]);
    assert_eq!(record(sample()).hash, Hash(chain));
}

#[test]
fn a_change_of_any_stored_bit_changes_the_chain_hash() {
    let intact = record(sample());
    for bit in 0..8 * intact.bytes.len() {
        let mut bytes = intact.bytes.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        let changed = Record::new(Hash::ZERO, intact.id, bytes.into());
        assert_ne!(changed.hash, intact.hash, "bit {bit}");
    }
    let longer = [&intact.bytes[..], &[0]].concat();
    let longer = Record::new(Hash::ZERO, intact.id, longer.into());
    assert_ne!(longer.hash, intact.hash);
}

#[test]
fn every_slice_gets_its_own_sha256_whatever_the_table_lists() {
    let Payload::Normal(entry) = record(sample()).decode().unwrap().payload else {
        panic!("the sample is a normal entry");
    };
    assert_eq!(entry, sample());
    let body = entry.body();
    for place in [3..133, 3..134, 3..132, 4..134, 141..269, 0..269, 0..0] {
        let value = &body[place];
        assert_eq!(entry.hash_of(value).0, sha256(&[value]));
    }
    assert_eq!(entry.hash_of(&[9; 130]).0, sha256(&[&[9; 130]]));
}

#[test]
fn a_decoded_value_is_found_without_hashing_it_again() {
    let entry = sample();
    let first = entry.decode_body(|body| {
        shared::deserialize(&mut postcard::Deserializer::from_bytes(&body[1..]))
    });
    let digests = Digests::of(entry.as_bytes(), 2).unwrap();
    let found = digests.find(entry.body(), &first.unwrap());
    assert_eq!(found, Some(Hash(sha256(&[&[1; 130]]))));
}

#[test]
fn an_invalid_table_is_refused() {
    let parse = |table: &[u8], tag| Entry::parse(&[&[5, 7], table, &[tag; 200]].concat());
    assert!(parse(&[1, 72, 128, 1], TAG).is_ok());
    for (table, tag) in [
        (&[0][..], TAG),
        (&[1, 73, 128, 1], TAG),
        (&[1, 0, 127], TAG),
        (&[1, 128, 0, 128, 1], TAG),
        (&[2, 0, 128, 1, 0, 128, 1], TAG),
        (&[255, 255, 255, 255, 15], TAG),
        (&[1, 72, 128, 1], 2),
        (&[1, 72, 128, 1], 7),
    ] {
        assert!(parse(table, tag).is_err(), "{table:?} {tag}");
    }
}
