//! Reads the log's files in the background, so that damage is found while the other nodes can still repair it.
//!
//! Leaves and archive blocks are fetched again at once. Damage to the entries, the manifest or the snapshot is
//! reported to [`super::repair`].

use super::{Inner, Log};
use crate::format::sha256::Sha256;
use crate::format::types::log_index;
use crate::merkle::leaves::PIECE_LEN;
use crate::runtime::spawn_blocking;
use crate::storage::quarantine;
use crate::storage::{damaged, is_damage};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// A pass reads this much at a time, and pauses after each step: 4 MiB a second.
const STEP_BYTES: usize = 1 << 20;
const STEP_PAUSE: Duration = Duration::from_millis(250);
/// The pause between two passes.
const INTERVAL: Duration = Duration::from_secs(600);
/// The pause before the first pass.
const SHORT_INTERVAL: Duration = Duration::from_secs(60);
/// Raft may have stopped on damage, so a pass begins this soon after that.
const STOP_NOTICED_WITHIN: Duration = Duration::from_secs(5);
/// Damaged files that are no longer needed give way to a repair and this much more.
const RESERVE_BYTES: u64 = 256 << 20;

#[derive(Default)]
pub(super) struct Scrubber {
    requested: watch::Sender<()>,
    passes: AtomicU64,
}

#[cfg(any(test, all(feature = "simulation", debug_assertions)))]
impl Log {
    /// Begins a pass soon, and returns the number of finished ones.
    pub fn scrub(&self) -> u64 {
        self.0.scrubber.requested.send_replace(());
        self.0.scrubber.passes.load(Ordering::Relaxed)
    }
}

/// Runs until the log is closed or dropped.
pub(super) async fn run(log: Weak<Inner>) {
    let Some(mut closed) = log.upgrade().map(|it| it.closed.subscribe()) else {
        return;
    };
    tokio::select! {
        biased;
        _ = closed.wait_for(|closed| *closed) => {}
        _ = repeat(&log) => {}
    }
}

async fn repeat(weak: &Weak<Inner>) -> Option<()> {
    let mut requested = weak.upgrade()?.scrubber.requested.subscribe();
    let (mut ended, mut is_first, mut had_stopped) = (Instant::now(), true, false);
    loop {
        let is_requested = timeout(STOP_NOTICED_WITHIN, requested.changed())
            .await
            .is_ok();
        let log = Log(weak.upgrade()?);
        let interval = match is_first {
            true => SHORT_INTERVAL,
            false => INTERVAL,
        };
        let has_stopped = log.stop_reason().is_some();
        drop(log);
        if !is_requested && has_stopped == had_stopped && ended.elapsed() < interval {
            continue;
        }
        pass(weak).await?;
        (ended, is_first, had_stopped) = (Instant::now(), false, has_stopped);
    }
}

async fn pass(weak: &Weak<Inner>) -> Option<()> {
    let checked = async {
        step(weak, |log| log.out.store.check_files()).await?;
        check_entries(weak).await?;
        check_snapshot(weak).await
    };
    match checked.await {
        Ok(()) => {}
        Err(why) if is_damage(&why) => weak.upgrade()?.out.store.report_damage(&why),
        Err(why) => tracing::debug!(%why, "cannot check the log's files"),
    }
    let others = [
        check_leaves(weak).await,
        check_archive(weak).await,
        step(weak, free_space).await,
    ];
    for why in others.into_iter().filter_map(Result::err) {
        tracing::debug!(%why, "cannot check the files beside the log");
    }
    let passes = &weak.upgrade()?.scrubber.passes;
    passes.fetch_add(1, Ordering::Relaxed);
    Some(())
}

fn upgrade(weak: &Weak<Inner>) -> io::Result<Arc<Inner>> {
    weak.upgrade()
        .ok_or_else(|| io::Error::other("the log is closed"))
}

/// Runs `work` on a blocking thread, and then pauses without keeping the log alive.
async fn step<T: Send + 'static>(
    weak: &Weak<Inner>,
    work: impl FnOnce(&Inner) -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let log = upgrade(weak)?;
    let done = spawn_blocking(move || work(&log)).await;
    let value = done.map_err(io::Error::other)??;
    sleep(STEP_PAUSE).await;
    Ok(value)
}

async fn check_entries(weak: &Weak<Inner>) -> io::Result<()> {
    let (mut next, end) = (Some(0), log_index(upgrade(weak)?.out.store.last()));
    while let Some(start) = next.filter(|start| *start < end) {
        let check = move |log: &Inner| log.out.store.check_entries(start..end, STEP_BYTES);
        next = step(weak, check).await?;
    }
    Ok(())
}

async fn check_snapshot(weak: &Weak<Inner>) -> io::Result<()> {
    let Some(file) = upgrade(weak)?.out.snapshots.newest() else {
        return Ok(());
    };
    let matches = async {
        let (mut hasher, opened) = (Sha256::new(), Arc::clone(&file));
        for offset in (0..file.id.len).step_by(STEP_BYTES) {
            let file = Arc::clone(&file);
            let read = move |_: &Inner| {
                hasher.update(&file.chunk(offset, STEP_BYTES)?);
                Ok(hasher)
            };
            hasher = step(weak, read).await?;
        }
        let is_stored =
            move |log: &Inner| Ok(opened.has_prefix()? && log.out.snapshots.is_stored());
        io::Result::Ok(hasher.finish() == file.id.hash && step(weak, is_stored).await?)
    };
    let what = match matches.await {
        Ok(true) => return Ok(()),
        Ok(false) => "the file is missing, or does not match its checksum".to_owned(),
        Err(why) if is_damage(&why) => why.to_string(),
        Err(why) => return Err(why),
    };
    let snapshots = &upgrade(weak)?.out.snapshots;
    match snapshots.newest().is_some_and(|it| Arc::ptr_eq(&it, &file)) {
        true => Err(damaged(snapshots.path(), what)),
        false => Ok(()),
    }
}

async fn check_leaves(weak: &Weak<Inner>) -> io::Result<()> {
    // Each leaf is stored before its root can be seen, so the view has them all.
    let (size, root) = Log(upgrade(weak)?).root();
    let matches = async {
        let view = step(weak, |log| log.out.snapshots.leaves.complete_view()).await?;
        let Some(view) = view.filter(|it| it.pruned() <= size).map(Arc::new) else {
            return Ok(true);
        };
        let mut tree = view.base();
        while tree.size() < size {
            let (view, before) = (Arc::clone(&view), tree.size());
            let read = move |_: &Inner| {
                let leaves = view.read(before + 1, PIECE_LEN.min(size - before))?;
                leaves.into_iter().for_each(|leaf| tree.push_leaf(leaf));
                Ok(tree)
            };
            tree = step(weak, read).await?;
            if tree.size() == before {
                return Ok(false);
            }
        }
        io::Result::Ok(tree.root() == root)
    };
    match matches.await {
        Ok(true) => return Ok(()),
        Err(why) if !is_damage(&why) => return Err(why),
        Ok(false) | Err(_) => {}
    }
    tracing::warn!(
        "the stored leaves do not match the log's Merkle root; fetching them from peers"
    );
    let marked = upgrade(weak)?
        .on_disk(move |leaves| leaves.miss(size))
        .await;
    marked.map_err(io::Error::other)
}

async fn check_archive(weak: &Weak<Inner>) -> io::Result<()> {
    for number in 0..upgrade(weak)?.log_state(|state| state.archive.count()) {
        let read = move |log: &Inner| {
            // A failed read makes the archive fetch the block.
            drop(log.read_block(number));
            Ok(())
        };
        step(weak, read).await?;
    }
    Ok(())
}

fn free_space(log: &Inner) -> io::Result<()> {
    let folder = log.out.snapshots.folder();
    let needed = RESERVE_BYTES.saturating_add(log.repair_bytes());
    let is_short = folder.free_bytes().is_some_and(|free| free < needed);
    let sets = log.redundant_sets()?;
    match is_short || sets.len() > 1 {
        true => quarantine::discard(folder, &sets),
        false => Ok(()),
    }
}
