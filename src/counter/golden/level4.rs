//! The formats and results of feature level 4, compared with those of release 0.4.0.

use super::level2::commands::{APP, Named, put};
use super::level2::{Replica, assert_snapshot, snapshot};
use super::level3::{self, assert_steps};
use super::{Samples, assert_golden, assert_messages, golden};
use synod_kv::{
    AuthCommand, Command, Identity, Kv, NamespaceCommand, Namespaces, PutRequest, QuotaDecision,
};
use synod_log::format::audit::{Audit, Finding, Health};
use synod_log::format::rpc::{Response, Rpc};
use synod_log::{Entry, Outcome, Payload, Proposal};
use synod_proof::volume::{Commit, Get, List, Summary};
use synod_proof::{CounterAction, CounterRequest};
use synod_wire::{Hash, Term, Token};

fn namespaces() -> Named<NamespaceCommand> {
    let quotas = QuotaDecision {
        number: 1,
        shared_bytes: 3 << 20,
        app_bytes: 4 << 20,
        all_apps_bytes: 5 << 20,
        signature: vec![6, 7],
    };
    let mut request = CounterRequest::read(Some(APP), "volume", Hash([1; 32]));
    request.action = CounterAction::Create;
    request.accept_recovery = Some(Term(7));
    let create = Commit {
        request,
        deletes: Vec::new(),
        puts: vec![("a".into(), "one".into()), ("b".into(), "two".into())],
        reserve_bytes: None,
        is_full: false,
        summary: None,
    };
    let mut advance = Commit {
        request: create.request.clone(),
        deletes: vec!["a".into().."b".into(), "x".into().."y".into()],
        puts: vec![("c".into(), "three".into())],
        reserve_bytes: Some(9_000),
        is_full: true,
        summary: Some(Summary {
            holder: "first".into(),
            standbys: vec!["second".into()],
            size_bytes: 8,
            last_snapshot_s: Some(9),
        }),
    };
    advance.request.action = CounterAction::Advance;
    let commit = |commit: &Commit, capacity_bytes| NamespaceCommand::Commit {
        commit: Box::new(commit.clone()),
        capacity_bytes,
    };
    vec![
        ("quotas", NamespaceCommand::DecideQuotas(quotas)),
        ("volume-full", commit(&create, 10)),
        ("volume-create", commit(&create, u64::MAX)),
        ("volume-advance", commit(&advance, u64::MAX)),
        ("volume-conflict", commit(&advance, u64::MAX)),
        ("anchor", NamespaceCommand::RequestAnchor(20)),
    ]
}

/// A login has its roles even though authentication is disabled.
fn logins() -> Named<Command> {
    let put_as = |key| {
        let login = Identity::Login {
            name: "shop".into(),
            verifier: [4; 32],
        };
        Command::As(Box::new((login, Command::Put(put(key, 0)))))
    };
    vec![
        (
            "auth-disable",
            Command::Auth(Box::new(AuthCommand::Disable)),
        ),
        ("login-allowed", put_as("i")),
        ("login-denied", put_as("b")),
    ]
}

/// Applies a put in an entry that lists its large value, which changes how the Merkle leaf is hashed.
fn put_listed_value(replica: &mut Replica) {
    let put = Command::Put(PutRequest::new("large", vec![0xee_u8; 128]));
    let Payload::Normal(plain) = Proposal::Command(put).stamp::<Kv>(0).unwrap() else {
        panic!("a put is a normal entry");
    };
    let start = plain.body().iter().position(|byte| *byte == 0xee).unwrap();
    // The version, the time and the table.
    let head = (5_u8, replica.state.log.log_time_ms, vec![(start, 128_u32)]);
    let bytes = [&postcard::to_stdvec(&head).unwrap(), plain.body()].concat();
    let outcome = replica.apply(&Payload::Normal(Entry::parse(&bytes).unwrap()));
    assert!(matches!(outcome, Outcome::Applied(_)));
}

#[test]
fn commands_keep_their_bytes_results_and_snapshot() {
    let mut replica = Replica::new();
    replica.raise(4);
    replica.submit_all::<Kv>(level3::commands::users());
    (replica.entries, replica.results) = Default::default();
    replica.submit_all::<Kv>(logins());
    replica.submit_all::<Namespaces>(namespaces());
    put_listed_value(&mut replica);
    let volume = replica.state.get::<Namespaces>().volume(APP, "volume");
    assert_eq!(
        Vec::from_iter(volume.after(&[]).map(|(name, _)| name[0])),
        b"bc"
    );
    let found = [("snapshot".into(), snapshot(&replica.state))];
    assert_steps("level4-command", &replica, found.into());
    assert_snapshot(&replica.state, &golden("level4-command")["snapshot"]);
}

#[test]
fn requests_for_objects_keep_their_bytes() {
    let list = List {
        volume: "volume".into(),
        after: "a".into(),
    };
    let get = Get {
        volume: "volume".into(),
        names: vec!["b".into()],
    };
    let found = Samples::from([
        ("list".into(), postcard::to_stdvec(&list).unwrap()),
        ("get".into(), postcard::to_stdvec(&get).unwrap()),
    ]);
    assert_golden("level4-objects", &found);
}

#[test]
fn requests_keep_their_bytes() {
    let proof = Box::new(level3::messages::contradiction());
    let rpcs = [
        ("health", Rpc::Audit(Audit::Health)),
        ("testify", Rpc::Audit(Audit::Testify(proof, 499))),
        (
            "roster",
            Rpc::MemberList(Hash([1; 32]), 2, Some(Hash([3; 32]))),
        ),
    ];
    assert_messages(
        "level4-request",
        &rpcs.map(|(name, rpc)| (name, level3::messages::request(rpc))),
    );
}

/// Each sample sets one flag, so that no two flags can change places.
#[test]
fn responses_keep_their_bytes() {
    let responses = ["stopped", "signs", "reads-chain", "refilling", "damaged"].map(|name| {
        let health = Health {
            stopped: name == "stopped",
            signs: name == "signs",
            reads_chain: name == "reads-chain",
            elections_left: Some(2),
            elections_in_budget: Some(3),
            hears: vec![Token(4)],
            is_refilling: name == "refilling",
            is_damaged: name == "damaged",
        };
        (name, Response::Audit(Finding::Health(health)))
    });
    assert_messages("level4-response", &responses);
}
