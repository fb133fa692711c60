//! The formats and results of feature level 3, compared with those of release 0.3.0.

pub(super) mod commands;
pub(super) mod messages;

use super::level2::{self, Replica, assert_snapshot, snapshot};
use super::{Samples, assert_golden, assert_messages, golden, samples};
use crate::Counter;
use sha2::{Digest as _, Sha256};
use synod_kv::{Command, Kv, Namespaces, PutRequest};
use synod_log::format::audit::CountColdStart;
use synod_log::snapshot::Snapshots;
use synod_log::{Entry, Outcome, Payload, Recovery, Responses, Tree};
use synod_wire::terms::Price;
use synod_wire::{Anchor, Hash, Term, Token};
use tempfile::TempDir;

fn apply_body(replica: &mut Replica, body: &[u8]) -> Outcome<Responses> {
    let time_ms = replica.state.log.log_time_ms + 1_000;
    replica.apply(&Payload::Normal(Entry::new(time_ms, body)))
}

fn raised(mut replica: Replica) -> Replica {
    replica.raise(3);
    replica.entries.clear();
    replica.results.clear();
    replica
}

fn snapshot_hash(replica: &Replica) -> Vec<u8> {
    Sha256::digest(snapshot(&replica.state)).to_vec()
}

#[test]
fn commands_keep_their_bytes_results_and_snapshot() {
    let mut replica = raised(level2::after_every_command());
    let mut offers = [13, 14, 15].map(samples::offer);
    for offer in &mut offers {
        offer.terms.price = Price::from_decimal("0.000123456");
    }
    replica.submit::<Counter>("counter-price", 0, level2::commands::settle(offers));
    assert_eq!(replica.state.get::<Counter>().alarms, []);
    // The log's tag, "round", term 8, leader 2 and its incarnation.
    let started = apply_body(&mut replica, &[7, 1, 8, 2, 4]);
    assert!(matches!(started, Outcome::TermStarted(true)));
    let leadership = replica.state.log.applied_index;
    let cold_start = CountColdStart(replica.state.log.cold_starts);
    apply_body(&mut replica, &cold_start.encode());
    replica.submit_all::<Namespaces>(commands::namespaces());
    replica.submit_all::<Kv>(commands::users());
    replica.submit_all::<Kv>(commands::kv(leadership));
    assert_steps(
        "level3-command",
        &replica,
        [("snapshot".into(), snapshot(&replica.state))].into(),
    );
    assert_snapshot(&replica.state, &golden("level3-command")["snapshot"]);
}

/// Compares the replica's entries and results, and further samples.
pub(super) fn assert_steps(kind: &str, replica: &Replica, mut found: Samples) {
    for (part, samples) in [("entry", &replica.entries), ("result", &replica.results)] {
        for (name, bytes) in samples {
            found.insert(format!("{name}.{part}"), bytes.clone());
        }
    }
    assert_golden(kind, &found);
}

/// A snapshot also holds an unfinished import.
#[test]
fn each_step_of_an_import_keeps_its_bytes_result_and_snapshot() {
    let (mut replica, mut hashes) = (raised(Replica::new()), Samples::new());
    for (number, step) in (1..).zip(commands::import()) {
        let command = Command::Import {
            session: 99,
            number,
            step,
        };
        replica.submit::<Kv>(&number.to_string(), 1_000, command);
        hashes.insert(format!("{number}.hash"), snapshot_hash(&replica));
    }
    assert_steps("level3-import", &replica, hashes);
    assert_eq!(replica.state.get::<Kv>().key_count(), 2);
}

/// Writes drop history when they need its space, and a recovery skips revisions.
#[test]
fn a_full_store_and_a_recovery_give_the_released_snapshots() {
    let (mut replica, mut hashes) = (raised(Replica::new()), Samples::new());
    replica.submit::<Kv>("quota", 0, Command::SetQuota { bytes: 64 << 10 });
    for (name, keeps_history) in [("1-dropped", false), ("2-refused", true)] {
        replica.submit::<Kv>("history", 0, Command::KeepHistory(keeps_history));
        for _ in 0..100 {
            let put = PutRequest::new("a", vec![7_u8; 1_000]);
            replica.submit::<Kv>("put", 1_000, Command::Put(put));
        }
        hashes.insert(name.into(), snapshot_hash(&replica));
    }
    let recovery = Recovery {
        by: vec![Token(1), Token(2)],
        let_go: Anchor {
            index: 900,
            root: Hash([0xa1; 32]),
        },
    };
    replica.start_term(Term(9), Some(recovery));
    hashes.insert("3-recovered".into(), snapshot_hash(&replica));
    assert_golden("level3-hash", &hashes);
}

/// A backup holds the same header.
#[test]
fn pruned_leaves_keep_their_bytes() {
    let dir = TempDir::new().unwrap();
    let (snapshots, mut tree) = (Snapshots::open(dir.path()), Tree::default());
    for index in 1..=8_u64 {
        tree.push(&[&index.to_be_bytes()]);
        snapshots.leaves.push(index, tree.last());
    }
    snapshots.leaves.flush().unwrap();
    snapshots.leaves.prune(5, 8, tree.root(), &[]).unwrap();
    let file = std::fs::read(dir.path().join("leaves")).unwrap();
    assert_golden("level3-leaves", &[("pruned".into(), file)].into());
    let reopened = Snapshots::open(dir.path());
    assert!(reopened.leaves.prove(7, 8, tree.root()).is_ok());
}

#[test]
fn requests_keep_their_bytes() {
    assert_messages("level3-request", &messages::requests());
}

#[test]
fn responses_keep_their_bytes() {
    assert_messages("level3-response", &messages::responses());
}
