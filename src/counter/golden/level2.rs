//! The formats and results of feature level 2, compared with those of release 0.2.0. Nodes compare their Merkle roots
//! and the hashes of their snapshots, so a different result needs a new level, just as a different encoding does.

pub(super) mod commands;
mod messages;

use super::{Samples, assert_golden, assert_messages, golden, samples};
use crate::Counter;
use sha2::{Digest as _, Sha256};
use synod_kv::monotonic::NamedCounters;
use synod_kv::{Command, Kv, Namespaces};
use synod_log::format::snapshot::SnapshotHeader;
use synod_log::{
    Control, Entry, Outcome, Payload, Proposal, Recovery, Responses, State, StateMachine,
};
use synod_wire::{Hash, Term, Token};

/// A replica that records its entries and their results.
pub(super) struct Replica {
    pub state: State,
    pub entries: Samples,
    pub results: Samples,
}

impl Replica {
    /// Applies the samples of level 1, then raises the level to 2.
    pub(super) fn new() -> Self {
        let state = super::state().with::<Kv>().with::<NamedCounters>();
        let mut replica = Self {
            state: state.with::<Namespaces>(),
            entries: Samples::new(),
            results: Samples::new(),
        };
        for entry in samples::entries() {
            replica.apply(&entry.payload);
        }
        replica.raise(2);
        replica
    }

    pub(super) fn raise(&mut self, level: u8) {
        // The log's tag, "raise", the level, confirmed by node 3, and the salt secret, which is otherwise random.
        let raise = [&[7, 0, level, 1, 3][..], &[0x5a; 32]].concat();
        let raised = self.apply(&Payload::Normal(Entry::new(samples::TIME_MS, &raise)));
        assert!(matches!(raised, Outcome::LevelRaised(true)));
    }

    pub(super) fn apply(&mut self, payload: &Payload) -> Outcome<Responses> {
        let index = self.state.log.applied_index + 1;
        self.state.apply(index, payload).unwrap().0
    }

    pub(super) fn submit<M: StateMachine>(
        &mut self,
        name: &str,
        after_ms: u64,
        command: M::Command,
    ) {
        let time_ms = self.state.log.log_time_ms + after_ms;
        let payload = Proposal::Command(command).stamp::<M>(time_ms).unwrap();
        let (Payload::Normal(entry), Outcome::Applied(results)) = (&payload, self.apply(&payload))
        else {
            panic!("{name} was not applied");
        };
        let results = postcard::to_stdvec(&results.of::<M>()).unwrap();
        self.entries.insert(name.into(), entry.as_bytes().into());
        self.results.insert(name.into(), results);
    }

    pub(super) fn submit_all<M: StateMachine>(&mut self, commands: Vec<(&str, M::Command)>) {
        for (name, command) in commands {
            self.submit::<M>(name, 1_000, command);
        }
    }

    /// A new term renews all leases.
    pub(super) fn start_term(&mut self, term: Term, recovery: Option<Recovery>) {
        let start = Proposal::Control(Control::TermStart {
            term,
            leader: Token(1),
            incarnation: samples::INCARNATION,
            tx: Hash([0x7b; 32]),
            block: 510,
            voted_muted: Vec::new(),
            recovery,
        });
        let entry = samples::entry(self.state.log.log_time_ms + 1_000, &start);
        let started = self.apply(&Payload::Normal(entry));
        assert!(matches!(started, Outcome::TermStarted(true)));
    }
}

/// The snapshot includes the Merkle tree, and with it the hash of every operation.
pub(super) fn snapshot(state: &State) -> Vec<u8> {
    let header = SnapshotHeader {
        last: Some(samples::id(state.log.applied_index - 1)),
        chain: Hash([8; 32]),
        voters_id: Some(samples::id(17)),
        voters: samples::joint_voters(),
    };
    let mut bytes = Vec::new();
    state.encode(&header, &mut bytes).unwrap();
    bytes
}

pub(super) fn after_every_command() -> Replica {
    let mut replica = Replica::new();
    replica.submit_all::<Counter>(commands::counter());
    assert_eq!(replica.state.get::<Counter>().alarms, []);
    replica.submit_all::<NamedCounters>(commands::named_counters());
    replica.submit_all::<Namespaces>(commands::namespaces());
    replica.start_term(Term(8), None);
    replica.submit_all::<Kv>(commands::kv());
    replica
}

#[test]
fn commands_keep_their_bytes() {
    assert_golden("level2-entry", &after_every_command().entries);
}

#[test]
fn commands_give_the_released_results() {
    assert_golden("level2-result", &after_every_command().results);
}

#[test]
fn commands_give_the_released_snapshot() {
    let state = after_every_command().state;
    assert_golden(
        "level2-snapshot",
        &[("all".into(), snapshot(&state))].into(),
    );
    assert_snapshot(&state, &golden("level2-snapshot")["all"]);
}

/// Loading a released snapshot loses nothing.
pub(super) fn assert_snapshot(state: &State, released: &[u8]) {
    let loaded = state.decode(&mut &released[..], Hash(Sha256::digest(released).into()));
    assert!(snapshot(&loaded.unwrap().state) == released);
}

/// The store thins its samples of the revision, and bounds the work of one compaction or expiry.
#[test]
fn a_large_store_gives_the_released_snapshots() {
    let (mut replica, mut hashes) = (Replica::new(), Samples::new());
    for id in 1..=1_100 {
        replica.submit::<Kv>("grant", 10_000, Command::Grant { id, ttl: 5 });
        replica.submit::<Kv>("put", 0, commands::put_many(id));
    }
    for (name, command) in [
        ("1-written", Command::KeepAlive { id: 1_100 }),
        ("2-expired", Command::Expire),
        ("3-compacted", Command::Compact { revision: 2_100 }),
        ("4-swept", Command::Sweep),
    ] {
        replica.submit::<Kv>(name, 1_000, command);
        hashes.insert(
            name.into(),
            Sha256::digest(snapshot(&replica.state)).to_vec(),
        );
    }
    assert_golden("level2-hash", &hashes);
}

#[test]
fn requests_keep_their_bytes() {
    assert_messages("level2-request", &messages::requests());
}

#[test]
fn responses_keep_their_bytes() {
    assert_messages("level2-response", &messages::responses());
}
