//! The formats and results of feature level 5, compared with those of release 0.5.0.

use super::level2::commands::{APP, Named, put};
use super::level2::{Replica, assert_snapshot, snapshot};
use super::level3::{self, assert_steps};
use super::{assert_messages, golden};
use synod_kv::{Admission, Command, Kv, NamespaceCommand, Namespaces, UndoStep};
use synod_log::format::audit::{Audit, Finding};
use synod_log::format::repair::{Fetch, Fetched, SourceStatus};
use synod_log::format::rpc::{Response, Rpc};
use synod_proof::volume::{Commit, Stage};
use synod_proof::{CounterAction, CounterRequest};
use synod_wire::{Hash, Term};

fn namespaces() -> Named<NamespaceCommand> {
    let mut admission = Admission::default();
    (admission.number, admission.is_admitted) = (1, true);
    admission.signature = vec![5, 6];
    let commit = |action, staged: &'static str| {
        let mut request = CounterRequest::read(Some(APP), "volume", Hash([1; 32]));
        (request.action, request.accept_recovery) = (action, Some(Term(7)));
        request.digest = Hash([2; 32]);
        let commit = Commit {
            request,
            deletes: Vec::new(),
            puts: vec![("a".into(), "one".into())],
            reserve_bytes: Some(9_000),
            is_full: false,
            summary: None,
        };
        NamespaceCommand::CommitStaged {
            commit: Box::new(commit),
            staged: Vec::from_iter(staged.split_terminator(' ').map(Into::into)),
            capacity_bytes: u64::MAX,
        }
    };
    let stage = NamespaceCommand::Stage {
        app: APP,
        stage: Box::new(Stage {
            volume: "volume".into(),
            last: (0, Hash([2; 32])),
            puts: vec![("b".into(), "two".into())],
        }),
        capacity_bytes: u64::MAX,
    };
    vec![
        (
            "decide",
            NamespaceCommand::DecideWithKms(APP, admission, "other".into()),
        ),
        ("anchor", NamespaceCommand::RequestAnchorFor(APP, 10)),
        ("create", commit(CounterAction::Create, "")),
        ("stage", stage),
        ("commit-missing", commit(CounterAction::Advance, "c")),
        ("commit-staged", commit(CounterAction::Advance, "b")),
    ]
}

fn undo() -> Named<Command> {
    let step = |batch, writes| {
        Command::Undo(UndoStep {
            number: 1,
            id: 2,
            batch,
            writes,
        })
    };
    let writes = vec![(0, put("missing", 0)), (3, put("changed", 0))];
    vec![
        ("undo-begin", step(0, Vec::new())),
        ("undo-write", step(1, writes)),
    ]
}

#[test]
fn commands_keep_their_bytes_results_and_snapshot() {
    let mut replica = Replica::new();
    replica.raise(5);
    replica.submit_all::<Namespaces>(namespaces());
    replica.submit_all::<Kv>(undo());
    let volume = replica.state.get::<Namespaces>().volume(APP, "volume");
    assert_eq!(
        Vec::from_iter(volume.after(&[]).map(|(name, _)| name[0])),
        b"ab"
    );
    assert_eq!(replica.state.get::<Kv>().key_count(), 1);
    let found = [("snapshot".into(), snapshot(&replica.state))];
    assert_steps("level5-command", &replica, found.into());
    assert_snapshot(&replica.state, &golden("level5-command")["snapshot"]);
}

#[test]
fn requests_for_a_repair_keep_their_bytes() {
    let (hash, len) = (Hash([1; 32]), 2);
    let requests = [
        ("status", Fetch::Status),
        (
            "entries",
            Fetch::Entries {
                index: 3,
                before: hash,
                len,
            },
        ),
        (
            "snapshot",
            Fetch::Snapshot {
                hash,
                offset: 3,
                len,
            },
        ),
    ];
    let request = |it| level3::messages::request(Rpc::Audit(Audit::Fetch(it)));
    assert_messages(
        "level5-request",
        &requests.map(|(name, it)| (name, request(it))),
    );
}

#[test]
fn responses_for_a_repair_keep_their_bytes() {
    let status = SourceStatus {
        is_intact: true,
        leads: Some(2),
    };
    let responses = [
        ("status", Fetched::Status(status)),
        ("entries", Fetched::Entries(vec![vec![1], vec![2, 3]])),
        (
            "snapshot",
            Fetched::Snapshot {
                total_len: 4,
                bytes: vec![5],
            },
        ),
        ("missing", Fetched::Missing),
    ];
    let response = |it| Response::Audit(Finding::Fetched(it));
    assert_messages(
        "level5-response",
        &responses.map(|(name, it)| (name, response(it))),
    );
}
