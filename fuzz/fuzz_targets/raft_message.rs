//! A Raft request or response. Decoding takes bounded memory, and the message survives a round trip. Entries that a
//! follower accepts can be applied, and leave a state that can be restored from its snapshot.

#![no_main]

use libfuzzer_sys::fuzz_target;
use std::sync::LazyLock;
use synod_fuzz::sample::{self, CLUSTER, LEADER, NOW_MS, SCHEMA, sha256};
use synod_fuzz::{memory::bounded, seed};
use synod_log::format::rpc::{
    AppendRequest, AppendResponse, Chunk, Framed, Request, Response, Rest, Rpc, SnapshotSignatures,
    VoteRequest, decode, encode,
};
use synod_log::format::snapshot::SnapshotId;
use synod_log::format::types::{LogEntry, LogId, Vote};
use synod_log::{FeatureLevel, Payload, State, fuzz};
use synod_wire::{Hash, Term};

static SNAPSHOT: LazyLock<Vec<u8>> =
    LazyLock::new(|| sample::snapshot(&sample::state(FeatureLevel::LATEST).0));

fn round_trip<T: Framed>(input: &[u8]) -> Option<T> {
    let message: T = bounded(input, || decode(input)).ok()?;
    let bytes = encode(&message);
    assert!(bytes.len() <= input.len());
    assert_eq!(decode::<T>(&bytes).map(|again| encode(&again)), Ok(bytes));
    Some(message)
}

fn restore(snapshot: &[u8]) -> State {
    let decoded = SCHEMA.decode(&mut &*snapshot, sha256(snapshot));
    decoded.expect("a node reads its own snapshot").state
}

fn is_valid(entry: &LogEntry) -> bool {
    let Payload::Normal(entry) = &entry.payload else {
        return true;
    };
    // The fence refuses times in the future. This limit still lets leases and sessions expire.
    bounded(entry.as_bytes(), || SCHEMA.validate(entry)).is_ok() && entry.time_ms() < 2 * NOW_MS
}

fn accepts(input: &[u8]) -> bool {
    let is_response = round_trip::<Response>(input).is_some();
    let Some(request) = round_trip::<Request>(input) else {
        return is_response;
    };
    let is_admitted = fuzz::inspect(&request, LEADER, CLUSTER).is_ok();
    let Rpc::Append(append) = request.rpc else {
        return is_admitted;
    };
    if !append.entries.iter().all(is_valid) || !is_admitted {
        return false;
    }
    let mut state = restore(&SNAPSHOT);
    for (index, entry) in (state.log.applied_index + 1..).zip(&append.entries) {
        state
            .apply(index, &entry.payload)
            .expect("a valid entry can be applied");
    }
    let snapshot = sample::snapshot(&state);
    assert_eq!(sample::snapshot(&restore(&snapshot)), snapshot);
    true
}

fn seeds() -> Vec<Vec<u8>> {
    let id = |index| LogId { term: 1, index };
    let vote = |committed| Vote {
        term: 2,
        voted_for: LEADER.0,
        committed,
    };
    let about = SnapshotId {
        index: 9,
        len: 3,
        hash: Hash::ZERO,
    };
    let trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01".parse();
    let mut rpcs = vec![
        Rpc::Vote(VoteRequest {
            vote: vote(false),
            last_log_id: Some(id(8)),
            leadership_transfer: false,
        }),
        Rpc::Snapshot(Chunk {
            vote: vote(true),
            about,
            offset: 0,
            bytes: vec![1, 2, 3],
        }),
        Rpc::ReadTraced(vec![trace.expect("the context is valid")]),
        Rpc::Write {
            tag: 8,
            is_traced: false,
            body: Rest(vec![8]),
        },
        Rpc::LeavesUpTo { first: 1, count: 2 },
    ];
    for payload in sample::entries(FeatureLevel::LATEST) {
        let entries = vec![LogEntry {
            log_id: id(9),
            payload,
        }];
        rpcs.push(Rpc::Append(AppendRequest {
            vote: vote(true),
            prev_log_id: Some(id(8)),
            entries,
            leader_commit: None,
        }));
    }
    let signatures = [(LEADER, [6; 64].into())].into();
    let responses = [
        Response::Append(AppendResponse::HigherVote(vote(true))),
        Response::SnapshotSignatures(Some(SnapshotSignatures {
            id: about,
            signatures,
        })),
        Response::Leaves(vec![Hash::ZERO]),
    ];
    let request = |rpc| {
        encode(&Request {
            term: Term(1),
            block: 1,
            log_id: None,
            prev_hash: None,
            rpc,
        })
    };
    rpcs.into_iter()
        .map(request)
        .chain(responses.iter().map(encode))
        .collect()
}

fuzz_target!(init: seed(seeds(), accepts), |input: &[u8]| {
    accepts(input);
});
