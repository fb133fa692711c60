//! The power fails at each write and each sync of a node's log, snapshots and Merkle leaves. After the restart the node
//! must have every acknowledged entry and the state that follows from them.

use super::Drive;
use crate::format::types::LogEntry;
use crate::merkle::tree::Tree;
use crate::snapshot::Snapshots;
use crate::storage::folder::Folder;
use crate::tests::alone::{ME, Nobody, SOON, fence, leads, members, settings};
use crate::tests::app::{self, Replica, application};
use crate::tests::world::{App as _, World, state_of};
use crate::tests::{Tally, Up, genesis, start};
use crate::{OpenError, Outcome, Proposal, State};
use futures_util::{StreamExt, stream};
use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use synod_wire::{Hash, Term};

/// Increments in one flush.
const TOGETHER: usize = 5;
/// The number of failure runs that execute concurrently.
const AT_ONCE: usize = 4;
/// Snapshots and compaction run in the background. After this many flushes, the writer waits so as not to outrun them.
const UNPACED_ROUNDS: usize = 20;

type Body = Proposal<Up>;

fn up() -> Body {
    app::up(1)
}

async fn boot(drive: &Drive) -> Result<Replica, OpenError> {
    let (files, settings) = (drive.files(ME)?, settings(Path::new("a drive")));
    let engine = World::open_on(files, settings, fence(), Arc::new(Nobody)).await?;
    engine.claim(Some((Term(1), 1)));
    Ok(engine)
}

/// Entries by index, including Raft's own.
#[derive(Clone, Default)]
struct Entries(BTreeMap<u64, LogEntry>);

impl Entries {
    /// Reads the log up to `upto`. Older entries may have been compacted.
    async fn read(&mut self, engine: &Replica, upto: u64) -> Result<(), String> {
        let store = engine.0.out.store.clone();
        let begins = engine.status().begins - 1;
        let found = store.entries(begins..upto).await;
        for entry in found.map_err(|why| why.to_string())? {
            let index = entry.log_id.index;
            let known = self.0.entry(index).or_insert_with(|| entry.clone());
            assert_eq!(*known, entry, "two entries at one place");
        }
        Ok(())
    }

    fn last(&self) -> Option<u64> {
        self.0.keys().next_back().copied()
    }

    /// The state after `upto` entries, and the Merkle root after each.
    fn applied(&self, upto: u64) -> (State, Vec<Hash>) {
        let (mut state, mut roots) = (application().state, vec![Tree::default().root()]);
        for (index, (place, entry)) in (1..=upto).zip(&self.0) {
            assert_eq!(index, place + 1, "a hole");
            state.apply(index, &entry.payload).unwrap();
            roots.push(state.log.tree.root());
        }
        (state, roots)
    }
}

/// Proposes entries together, and records those that were acknowledged.
async fn write(engine: &Replica, told: &mut Entries, bodies: Vec<Body>) -> Result<(), String> {
    let results = engine.propose_in_order(bodies, SOON).await;
    let written = results.iter().flatten().map(|done| done.index).max();
    if let Some(upto) = written {
        told.read(engine, upto).await?;
    }
    let failed = results.into_iter().find_map(Result::err);
    failed.map_or(Ok(()), |why| Err(why.to_string()))
}

/// Bootstraps a log, and writes until it is compacted or the power fails.
async fn work(engine: &Replica, told: &mut Entries) -> Result<(), String> {
    let bootstrapped = engine.bootstrap(&[ME]).await;
    bootstrapped.map_err(|why| why.to_string())?;
    leads(engine).await?;
    for body in [genesis(1).into(), start(1, &[]).into(), members(1).into()] {
        write(engine, told, vec![body]).await?;
    }
    for round in 0..100 {
        if round >= UNPACED_ROUNDS {
            engine.0.out.snapshots.idle().await;
            tokio::time::sleep(SOON / 100).await;
        }
        if engine.status().begins > 1 {
            return Ok(());
        }
        write(engine, told, vec![up(); TOGETHER]).await?;
    }
    panic!("no entry ever went: {:?}", engine.status());
}

async fn live(drive: &Drive) -> Result<(Entries, Result<(), String>), OpenError> {
    let engine = boot(drive).await?;
    let mut told = Entries::default();
    let done = work(&engine, &mut told).await;
    engine.close().await;
    Ok((told, done))
}

/// Restarts the node, and checks that it has every acknowledged entry and can write.
async fn goes_on(drive: &Drive, mut entries: Entries, when: &str) {
    let engine = boot(drive).await;
    let engine = engine.unwrap_or_else(|why| panic!("{when}: {why}"));
    let durable = *engine.0.out.store.durable().borrow();
    let last = durable.map(|id| id.index);
    assert!(last >= entries.last(), "{when}: {last:?} is the last entry");
    entries.read(&engine, u64::MAX).await.unwrap();
    let begun = match last {
        None => engine.bootstrap(&[ME]).await,
        Some(_) => engine.campaign().await,
    };
    begun.unwrap_or_else(|why| panic!("{when}: {why}"));
    leads(&engine).await.unwrap();
    let mut outcome = Outcome::Raft;
    for body in [genesis(1).into(), start(1, &[]).into(), up()] {
        let done = engine.propose(body, SOON).await;
        outcome = done.unwrap_or_else(|why| panic!("{when}: {why}")).outcome;
    }
    assert!(Tally::is_counted(&outcome), "{when}: {outcome:?}");
    entries.read(&engine, u64::MAX).await.unwrap();
    let (state, tally) = state_of(&engine);
    engine.close().await;
    let (mut expected, roots) = entries.applied(state.applied_index);
    // The size of the last snapshot does not follow from the entries.
    expected.log.schedule = state.schedule;
    assert_eq!(state, expected.log, "{when}");
    assert_eq!(tally, *expected.get::<Tally>(), "{when}");
    leaves_are_kept(drive, &roots, when);
}

/// The newest snapshot has the tree's root, and so have the leaves up to it, whose entries may be gone.
fn leaves_are_kept(drive: &Drive, roots: &[Hash], when: &str) {
    let snapshots = Snapshots::within(Arc::new(drive.clone()), Path::new("a drive"));
    let loaded = snapshots.load(|input, hash| application().state.decode(input, hash));
    let Some(loaded) = loaded.unwrap() else {
        return;
    };
    let tree = loaded.state.log.tree;
    let size = usize::try_from(tree.size()).unwrap();
    assert_eq!(tree.root(), roots[size], "{when}: the snapshot");
    let (mut again, mut bytes) = (Tree::default(), Vec::new());
    let leaves = Folder::read(drive, "leaves", 0).unwrap();
    let leaves = leaves.unwrap_or_else(|| panic!("{when}: no leaves"));
    leaves
        .take(tree.size() * 32)
        .read_to_end(&mut bytes)
        .unwrap();
    for leaf in bytes.chunks(32) {
        again.push_leaf(Hash(leaf.try_into().unwrap()));
    }
    assert_eq!(again, tree, "{when}: the leaves");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_recovers_all_acknowledged_writes_after_a_power_failure_at_sampled_steps() {
    check_power_failures(11).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/search"]
async fn a_node_recovers_all_acknowledged_writes_after_a_power_failure_at_any_step() {
    check_power_failures(1).await;
}

/// Cuts the power at one step in every `stride`.
async fn check_power_failures(stride: usize) {
    let whole = Drive::default();
    let (told, done) = live(&whole).await.unwrap();
    let steps = whole.steps();
    assert_eq!(done, Ok(()));
    assert!(steps > 50, "{steps} writes and flushes");
    goes_on(&whole.after_the_failure(0), told, "at the end").await;
    let chosen = (0..steps).step_by(stride);
    let dying = stream::iter(chosen).for_each_concurrent(AT_ONCE, |step| async move {
        let drive = Drive::failing_at(step);
        // A log file gets its name only when it is complete.
        if let Ok((told, _)) = live(&drive).await {
            let when = format!("step {step} of {steps}");
            goes_on(&drive.after_the_failure(step), told, &when).await;
        }
    });
    dying.await;
}

/// A leader applies what its followers have on their disks before its own disk has answered.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_is_newer_than_its_log_replaces_it() {
    let drive = Drive::default();
    let engine = boot(&drive).await.unwrap();
    let (mut told, mut copies) = (Entries::default(), Vec::new());
    engine.bootstrap(&[ME]).await.unwrap();
    leads(&engine).await.unwrap();
    for body in [genesis(1).into(), start(1, &[]).into(), members(1).into()] {
        write(&engine, &mut told, vec![body]).await.unwrap();
    }
    while engine.0.out.snapshots.last().is_none() {
        copies.push((told.clone(), drive.copy()));
        write(&engine, &mut told, vec![up()]).await.unwrap();
        engine.0.out.snapshots.idle().await;
    }
    let (last, _) = engine.0.out.snapshots.last().unwrap();
    let newest = drive.copy();
    engine.close().await;
    // The last entries may have been written while the snapshot was.
    told.0.retain(|index, _| *index <= last.index);
    copies.retain(|(known, _)| known.last() < told.last());
    assert!(copies.len() > 2, "{} writes", copies.len());
    for (known, earlier) in copies {
        let when = format!("a log up to {:?}, a snapshot up to {last}", known.last());
        let drive = newest.with_the_log_of(&earlier);
        goes_on(&drive, told.clone(), &when).await;
    }
}
