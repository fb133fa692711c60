//! The power fails at every write and every flush of a node's disk: log, snapshots, leaves, names. What was acknowledged is there when it boots again, its
//! state is what the log says, and it goes on.

use super::Drive;
use crate::alone::{ME, Nobody, SOON, gate, genesis, leads, members, settings};
use crate::folder::Folder;
use crate::raft::RaftEntry;
use crate::snapshot::Snapshots;
use crate::tree::{Leaf, Tree};
use crate::{Add, Body, Engine, OpenError, Outcome, State};
use futures_util::{StreamExt, stream};
use openraft::entry::RaftEntry as _;
use openraft::{EntryPayload, RaftLogReader};
use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;
use std::sync::Arc;
use synod_wire::{Address, Hash, Incarnation, Term};

/// Increments in one flush.
const TOGETHER: usize = 5;
/// Lives that end and begin at one time.
const AT_ONCE: usize = 4;

fn up() -> Body {
    Body::Increment {
        leader: Address([1; 20]),
        adds: vec![Add::ONE],
    }
}

fn start() -> Body {
    Body::TermStart {
        term: Term(1),
        leader: ME,
        incarnation: Incarnation(1),
        tx: Hash([9; 32]),
        block: 1,
        voted_muted: vec![],
        recovery: None,
    }
}

async fn boot(drive: &Drive) -> Result<Engine, OpenError> {
    let (files, settings) = (drive.files(ME)?, settings(Path::new("a drive")));
    let engine = Engine::on(files, settings, gate(), Arc::new(Nobody)).await?;
    engine.claim(Some((Term(1), 1)));
    Ok(engine)
}

/// Entries by their place, the engine's own among them.
#[derive(Clone, Default)]
struct Entries(BTreeMap<u64, RaftEntry>);

impl Entries {
    /// What stands in the log up to here; old ones may have gone meanwhile.
    async fn read(&mut self, engine: &Engine, upto: u64) -> Result<(), String> {
        let mut store = engine.0.out.store.clone();
        let begins = engine.view().begins - 1;
        let found = store.try_get_log_entries(begins..upto).await;
        for entry in found.map_err(|why| why.to_string())? {
            let index = entry.index();
            let known = self.0.entry(index).or_insert_with(|| entry.clone());
            assert_eq!(*known, entry, "two entries at one place");
        }
        Ok(())
    }

    fn last(&self) -> Option<u64> {
        self.0.keys().next_back().copied()
    }

    /// All that is true after the entry of that number, and the tree's root after each.
    fn applied(&self, upto: u64) -> (State, Vec<Hash>) {
        let (mut state, mut roots) = (State::default(), vec![Tree::default().root()]);
        for (index, (place, entry)) in (1..=upto).zip(&self.0) {
            assert_eq!(index, place + 1, "a hole");
            match &entry.payload {
                EntryPayload::Normal(entry) => {
                    state.apply(index, entry);
                }
                EntryPayload::Blank => state.skip(index, Leaf::Blank),
                EntryPayload::Membership(voters) => state.skip(index, Leaf::Voters(voters)),
            }
            roots.push(state.tree.root());
        }
        (state, roots)
    }
}

/// Some together; remembers those that were acknowledged.
async fn write(engine: &Engine, told: &mut Entries, bodies: Vec<Body>) -> Result<(), String> {
    let results = engine.propose_in_order(bodies, SOON).await;
    let written = results.iter().flatten().map(|done| done.index).max();
    if let Some(upto) = written {
        told.read(engine, upto).await?;
    }
    let failed = results.into_iter().find_map(Result::err);
    failed.map_or(Ok(()), |why| Err(why.to_string()))
}

/// Begins a log and writes until the entries before the first of two snapshots have gone, or the power has failed.
async fn work(engine: &Engine, told: &mut Entries) -> Result<(), String> {
    let born = engine.birth(&[ME]).await;
    born.map_err(|why| why.to_string())?;
    leads(engine).await?;
    for body in [genesis(1), start(), members(1)] {
        write(engine, told, vec![body]).await?;
    }
    for _ in 0..100 {
        if engine.view().begins > 1 {
            return Ok(());
        }
        write(engine, told, vec![up(); TOGETHER]).await?;
    }
    panic!("no entry ever went: {:?}", engine.view());
}

async fn live(drive: &Drive) -> Result<(Entries, Result<(), String>), OpenError> {
    let engine = boot(drive).await?;
    let mut told = Entries::default();
    let done = work(&engine, &mut told).await;
    engine.close().await;
    Ok((told, done))
}

/// Boots, and holds all of it.
async fn goes_on(drive: &Drive, mut entries: Entries, when: &str) {
    let engine = boot(drive).await;
    let engine = engine.unwrap_or_else(|why| panic!("{when}: {why}"));
    let durable = *engine.0.out.store.durable().borrow();
    let last = durable.map(|id| id.index);
    assert!(last >= entries.last(), "{when}: {last:?} is the last entry");
    entries.read(&engine, u64::MAX).await.unwrap();
    let begun = match last {
        None => engine.birth(&[ME]).await,
        Some(_) => engine.seek().await,
    };
    begun.unwrap_or_else(|why| panic!("{when}: {why}"));
    leads(&engine).await.unwrap();
    let mut outcome = Outcome::Void;
    for body in [genesis(1), start(), up()] {
        let done = engine.propose(body, SOON).await;
        outcome = done.unwrap_or_else(|why| panic!("{when}: {why}")).outcome;
    }
    assert!(
        matches!(outcome, Outcome::Incremented(_)),
        "{when}: {outcome:?}"
    );
    entries.read(&engine, u64::MAX).await.unwrap();
    let state = engine.with_state(State::clone);
    engine.close().await;
    let (mut expected, roots) = entries.applied(state.applied_index);
    // how long the last snapshot was is no entry's word
    expected.pace = state.pace;
    assert_eq!(state, expected, "{when}");
    leaves_are_kept(drive, &roots, when);
}

/// The newest snapshot has the tree's root, and so have the leaves up to it, whose entries may be gone.
fn leaves_are_kept(drive: &Drive, roots: &[Hash], when: &str) {
    let snapshots = Snapshots::within(Arc::new(drive.clone()), Path::new("a drive"));
    let Some(text) = snapshots.unwrap().read().unwrap() else {
        return;
    };
    let tree = text.decode().unwrap().state.tree;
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
async fn whenever_the_power_fails_the_node_boots_with_all_that_it_acknowledged_and_goes_on() {
    let whole = Drive::default();
    let (told, done) = live(&whole).await.unwrap();
    let steps = whole.steps();
    assert_eq!(done, Ok(()));
    assert!(steps > 50, "{steps} writes and flushes");
    goes_on(&whole.after_the_failure(0), told, "at the end").await;
    let dying = stream::iter(0..steps).for_each_concurrent(AT_ONCE, |step| async move {
        let drive = Drive::failing_at(step);
        // a log that was never whole has no name yet
        if let Ok((told, _)) = live(&drive).await {
            let when = format!("step {step} of {steps}");
            goes_on(&drive.after_the_failure(step), told, &when).await;
        }
    });
    dying.await;
}

/// A leader applies what its followers have on their disks before its own disk has answered.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_is_newer_than_its_log_takes_its_place() {
    let drive = Drive::default();
    let engine = boot(&drive).await.unwrap();
    let (mut told, mut copies) = (Entries::default(), Vec::new());
    engine.birth(&[ME]).await.unwrap();
    leads(&engine).await.unwrap();
    for body in [genesis(1), start(), members(1)] {
        write(&engine, &mut told, vec![body]).await.unwrap();
    }
    while engine.0.snapshots.last().is_none() {
        copies.push((told.clone(), drive.copy()));
        write(&engine, &mut told, vec![up()]).await.unwrap();
        engine.0.snapshots.idle().await;
    }
    let (last, _) = engine.0.snapshots.last().unwrap();
    let newest = drive.copy();
    engine.close().await;
    // the last ones may have been written beside the snapshot
    told.0.retain(|index, _| *index <= last.index);
    copies.retain(|(known, _)| known.last() < told.last());
    assert!(copies.len() > 2, "{} writes", copies.len());
    for (known, earlier) in copies {
        let when = format!("a log up to {:?}, a snapshot up to {last}", known.last());
        let drive = newest.with_the_log_of(&earlier);
        goes_on(&drive, told.clone(), &when).await;
    }
}
