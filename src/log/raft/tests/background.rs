//! Apply goes on while a snapshot is being encoded.

use crate::format::types::{LogEntry, log_index};
use crate::raft::apply::Applier;
use crate::snapshot::Snapshots;
use crate::tests::world::eventually;
use crate::tests::{genesis, id, open_store, start};
use crate::util::{lock, read};
use crate::{Context, FeatureLevel, Proposal, State, StateMachine};
use futures_util::stream;
use openraft::storage::RaftStateMachine as _;
use serde::{Deserialize, Serialize, Serializer};
use std::sync::{Arc, Condvar, Mutex};
use tempfile::TempDir;

/// Whether encoding may go on, and the values for which it has begun.
static GATE: (Mutex<(bool, Vec<u64>)>, Condvar) = (Mutex::new((false, Vec::new())), Condvar::new());

/// Counts commands.
#[derive(Clone, Default, Deserialize)]
struct Gated(u64);

impl Serialize for Gated {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut gate = lock(&GATE.0);
        gate.1.push(self.0);
        drop(GATE.1.wait_while(gate, |(is_open, _)| !*is_open));
        self.0.serialize(serializer)
    }
}

impl StateMachine for Gated {
    const NAME: &'static str = "gated";
    const TAG: u8 = 128;
    type Command = String;
    type Response = ();
    type Snapshot = Self;

    fn apply(&mut self, _: &mut Context, _: String) {
        self.0 += 1;
    }

    fn size_bytes(&self) -> u64 {
        4_000
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn restore(snapshot: Self) -> Result<Self, &'static str> {
        Ok(snapshot)
    }
}

async fn apply(applier: &mut Applier, proposal: Proposal<String>) {
    let index = log_index(applier.applied_state().await.unwrap().0);
    let (log_id, payload) = (id(1, index), proposal.stamp::<Gated>(1).unwrap());
    let entry = LogEntry { log_id, payload }.into();
    let entries = stream::iter([Ok((entry, None))]);
    applier.apply(entries).await.unwrap();
}

#[tokio::test]
async fn apply_goes_on_during_a_write_and_the_newest_snapshot_is_written_afterwards() {
    let dir = TempDir::new().unwrap();
    let (schema, store) = (State::default().with::<Gated>(), open_store(dir.path()));
    let snapshots = Arc::new(Snapshots::open(dir.path()));
    let mut applier = Applier::new(schema.empty(), store, Arc::clone(&snapshots));
    apply(&mut applier, genesis(1).into()).await;
    apply(&mut applier, start(1, &[]).into()).await;
    apply(&mut applier, Proposal::raise(FeatureLevel::V2)).await;
    eventually("encoding begins", || lock(&GATE.0).1 == [0]).await;

    // By the estimate of 4,000 bytes, every fourth command makes a snapshot due.
    for _ in 0..42 {
        apply(&mut applier, Proposal::Command("x".repeat(1_000))).await;
    }
    assert_eq!(read(&applier.shared.state).get::<Gated>().0, 42);
    assert!(snapshots.last().is_none());

    lock(&GATE.0).0 = true;
    GATE.1.notify_all();
    snapshots.idle().await;
    // The snapshot after 32 commands has the highest rank, because the log passes index 32 there.
    assert_eq!(lock(&GATE.0).1, [0, 32, 40]);
    let indexes = *snapshots.subscribe().borrow();
    assert_eq!((indexes.previous, indexes.last), (39, 43));
    let loaded = snapshots.load(|input, hash| schema.decode(input, hash));
    assert_eq!(loaded.unwrap().unwrap().state.get::<Gated>().0, 40);
}
