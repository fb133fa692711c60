//! The Raft requests and responses that release 0.2.0 added.

use crate::golden::samples::{ABOUT, rest};
use synod_kv::{Command, Error};
use synod_log::FeatureLevel;
use synod_log::format::level::Features;
use synod_log::format::rpc::{Cosignature, Request, Response, Rpc, SnapshotSignatures};
use synod_proof::NoteSignature;
use synod_wire::{Term, Token};

const KV_ERRORS: [Error; 20] = [
    Error::EmptyKey,
    Error::KeyNotFound,
    Error::ValueProvided,
    Error::LeaseProvided,
    Error::TooManyOps,
    Error::DuplicateKey,
    Error::Compacted,
    Error::FutureRevision,
    Error::NoSpace,
    Error::LeaseNotFound,
    Error::LeaseExists,
    Error::LeaseTtlTooLarge,
    Error::RequestTooLarge,
    Error::TooDeep,
    Error::TooManyLeases,
    Error::ResponseTooLarge,
    Error::TooMuchWork,
    Error::NotReadOnly,
    Error::TooManyNamespaces,
    Error::NamespacesFull,
];

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let write = Rpc::Write {
        tag: 8,
        is_traced: false,
        body: rest(&Command::Revoke { id: 9 }),
    };
    let block = Rpc::Block {
        number: 3,
        offset: 4_096,
        len: 500,
    };
    let leaves = Rpc::LeavesUpTo {
        first: 129,
        count: 64,
    };
    let sign = Rpc::Sign {
        size: 900,
        as_note: true,
    };
    let rpcs = [
        ("leaves", leaves),
        ("write", write),
        ("features", Rpc::Features),
        ("raise", Rpc::RaiseLevel(FeatureLevel::V2)),
        ("block", block),
        ("sign", sign),
        ("signatures", Rpc::SnapshotSignatures(900)),
    ];
    let request = |rpc| Request {
        term: Term(7),
        block: 501,
        log_id: None,
        prev_hash: None,
        rpc,
    };
    rpcs.map(|(name, rpc)| (name, request(rpc))).into()
}

pub(super) fn responses() -> Vec<(&'static str, Response)> {
    let features = Features {
        version: "0.1.0".into(),
        highest: FeatureLevel::V2,
        layout: "[locks (tag 128)]".into(),
    };
    // Another crate can only decode this type.
    let fields =
        [("02", 32), ("03", 64), ("04", 64)].map(|(byte, len)| format!("0x{}", byte.repeat(len)));
    let fields = postcard::to_stdvec(&fields).unwrap();
    let note: NoteSignature = postcard::from_bytes(&fields).unwrap();
    assert_eq!((note.key, note.binding), ([2; 32], [3; 64]));
    let signed = Cosignature {
        signature: [1; 64].into(),
        note: Some(note),
    };
    let signatures = SnapshotSignatures {
        id: ABOUT,
        signatures: [(Token(2), [5; 64].into())].into(),
    };
    vec![
        ("features", Response::Features(features)),
        ("raised", Response::LevelRaised(Ok(true))),
        ("not-raised", Response::LevelRaised(Err("too old".into()))),
        ("block", Response::Block(vec![1, 2, 3])),
        ("resume", Response::Resume(4_096)),
        ("signed", Response::Signed(Box::new(signed))),
        ("signatures", Response::SnapshotSignatures(Some(signatures))),
        ("kv-errors", Response::Written(rest(&KV_ERRORS))),
    ]
}
