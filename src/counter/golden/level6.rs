//! The formats and results of feature level 6, and the other messages and files that release 0.6.0 added.

use super::level2::{self, assert_snapshot, snapshot};
use super::level3::messages::request;
use super::samples::{self, ABOUT, id};
use super::{assert_golden, assert_messages, golden};
use std::io::Write as _;
use synod_log::format::audit::{Audit, Finding};
use synod_log::format::repair::{Fetch, Fetched, Inventory};
use synod_log::format::rpc::{Response, Rpc, VoteRequest};
use synod_log::format::snapshot::{SnapshotHeader, SnapshotId};
use synod_log::snapshot::Snapshots;
use synod_log::{Control, Outcome, Payload, Proposal};
use synod_wire::message::Voice;
use synod_wire::{Anchor, Ballot, Hash, Message, Term, Token};
use tempfile::TempDir;

/// A cold start skips revisions and compacts the history.
#[test]
fn a_cold_start_gives_the_released_snapshot() {
    let mut replica = level2::after_every_command();
    replica.raise(6);
    let start = Proposal::Control(Control::TermStart {
        term: Term(9),
        leader: Token(1),
        incarnation: samples::INCARNATION,
        tx: Hash([0x7c; 32]),
        block: 520,
        voted_muted: vec![Token(2)],
        recovery: None,
    });
    let entry = samples::entry(replica.state.log.log_time_ms + 1_000, &start);
    let started = replica.apply(&Payload::Normal(entry));
    assert!(matches!(started, Outcome::TermStarted(true)));
    let found = [("cold-start".into(), snapshot(&replica.state))];
    assert_golden("level6-snapshot", &found.into());
    assert_snapshot(&replica.state, &golden("level6-snapshot")["cold-start"]);
}

/// The snapshot has two whole blocks and a partial one.
#[test]
fn the_checksums_of_a_snapshot_keep_their_bytes() {
    let dir = TempDir::new().unwrap();
    let snapshots = Snapshots::open(dir.path());
    let mut draft = snapshots.draft();
    let bytes = Vec::from_iter((3..=251).cycle().take(10_000));
    draft.write_all(&bytes).unwrap();
    let about = SnapshotId {
        len: bytes.len() as u64,
        ..ABOUT
    };
    let header = SnapshotHeader {
        last: Some(id(ABOUT.index - 1)),
        chain: Hash([8; 32]),
        voters_id: None,
        voters: samples::joint_voters(),
    };
    snapshots.commit(draft, about, header, 0).unwrap();
    let file = std::fs::read(dir.path().join("checksums")).unwrap();
    assert_golden("level6-checksums", &[("file".into(), file)].into());
}

#[test]
fn the_ballot_of_a_damaged_voter_keeps_its_bytes() {
    let message = Message::Ballot {
        ballot: Ballot {
            term: Term(1),
            candidate: Token(2),
            incarnation: samples::INCARNATION,
            anchor: Anchor {
                index: 5,
                root: Hash([6; 32]),
            },
            deadline: 7,
        },
        signature: [8; 64],
        voice: Voice::Damaged,
    };
    let bytes = message.encode();
    assert_eq!(Message::decode(message.kind(), &bytes), Ok(message));
    assert_golden("level6-ballot", &[("damaged".into(), bytes)].into());
}

#[test]
fn requests_keep_their_bytes() {
    let fetch = |it| request(Rpc::Audit(Audit::Fetch(it)));
    let any_copy = Fetch::AnyCopy {
        hash: Hash([1; 32]),
        offset: 2,
        len: 3,
    };
    let witness = Rpc::Witness {
        request: VoteRequest {
            vote: samples::CANDIDATE,
            last_log_id: Some(id(17)),
            leadership_transfer: false,
        },
        is_pre_vote: true,
    };
    let requests = [
        ("any-copy", fetch(any_copy)),
        ("inventory", fetch(Fetch::Inventory)),
        ("witness", request(witness)),
    ];
    assert_messages("level6-request", &requests);
}

#[test]
fn responses_keep_their_bytes() {
    let inventory = Inventory {
        newest: Some(ABOUT),
        known: vec![SnapshotId { index: 5, ..ABOUT }],
        last: Some(id(17)),
    };
    let responses = [
        ("copy", Fetched::Copy(vec![1, 2])),
        ("inventory", Fetched::Inventory(inventory)),
    ];
    let response = |(name, it)| (name, Response::Audit(Finding::Fetched(it)));
    assert_messages("level6-response", &responses.map(response));
}
