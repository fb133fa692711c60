//! Runs snapshot writes on a background thread, one at a time. A write that becomes due meanwhile replaces the one that
//! waits, so apply never waits and memory stays bounded.
//!
//! A member installs only a snapshot that several nodes have hashed, so busy nodes must not all skip different ones.
//! Each snapshot therefore has a rank that is the same on every node, and the highest-ranked of the replaced writes is
//! kept too. Ranks follow the marks of a ruler: however slow the nodes are, some rank is rare enough that all write it.

use crate::runtime;
use crate::util::lock;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

/// One write.
pub(crate) struct Job {
    rank: u32,
    run: Box<dyn FnOnce() + Send>,
}

impl Job {
    /// The snapshot at `index`, which follows the one that was due at `previous`.
    pub(crate) fn new(previous: u64, index: u64, run: impl FnOnce() + Send + 'static) -> Self {
        // The largest power of two that has a multiple between the two indexes.
        let rank = (previous ^ index).checked_ilog2().unwrap_or(0);
        let run = Box::new(run);
        Self { rank, run }
    }
}

#[derive(Default)]
struct Waiting {
    is_running: bool,
    /// It is older than `newest`.
    highest: Option<Job>,
    newest: Option<Job>,
}

impl Waiting {
    /// Returns the job that is skipped.
    fn push(&mut self, job: Job) -> Option<Job> {
        let replaced = self.newest.replace(job)?;
        match &self.highest {
            Some(highest) if highest.rank > replaced.rank => Some(replaced),
            Some(_) | None => self.highest.replace(replaced),
        }
    }

    fn pop(&mut self) -> Option<Job> {
        let next = self.highest.take().or_else(|| self.newest.take());
        self.is_running = next.is_some();
        next
    }
}

#[derive(Default)]
pub(crate) struct Queue {
    waiting: Arc<Mutex<Waiting>>,
    issued: AtomicU64,
    /// The numbers of the live tickets.
    tickets: watch::Sender<BTreeSet<u64>>,
}

/// Stands for unfinished work on the snapshot files until it is dropped.
pub(crate) struct Ticket(u64, watch::Sender<BTreeSet<u64>>);

impl Drop for Ticket {
    fn drop(&mut self) {
        self.1.send_if_modified(|live| live.remove(&self.0));
    }
}

impl Queue {
    pub(crate) fn ticket(&self) -> Ticket {
        let number = self.issued.fetch_add(1, Ordering::Relaxed);
        self.tickets.send_if_modified(|live| live.insert(number));
        Ticket(number, self.tickets.clone())
    }

    /// Waits for the work that had begun or was waiting at this call.
    pub(crate) async fn idle(&self) {
        let mut tickets = self.tickets.subscribe();
        let before = tickets.borrow().clone();
        // The sender is a field of `self`.
        let _ = tickets.wait_for(|live| live.is_disjoint(&before)).await;
    }

    /// Never blocks. It must be called from the runtime.
    pub(crate) fn push(&self, job: Job) {
        let mut waiting = lock(&self.waiting);
        if waiting.is_running {
            return drop_in_background(waiting.push(job));
        }
        let shared = Arc::clone(&self.waiting);
        match runtime::spawn_background("snapshot-writer", move || work(job, &shared)) {
            Ok(()) => waiting.is_running = true,
            Err(why) => tracing::warn!(%why, "cannot start a thread; skipping a snapshot"),
        }
    }

    /// Skips the writes that have not begun.
    pub(crate) fn clear(&self) {
        let mut waiting = lock(&self.waiting);
        drop_in_background(waiting.highest.take());
        drop_in_background(waiting.newest.take());
    }
}

/// A view may be the last owner of a large state, which takes long to free.
fn drop_in_background(job: Option<Job>) {
    if let Some(job) = job {
        runtime::spawn_blocking(move || drop(job));
    }
}

fn work(first: Job, waiting: &Mutex<Waiting>) {
    let mut next = Some(first);
    while let Some(job) = next {
        if catch_unwind(AssertUnwindSafe(job.run)).is_err() {
            tracing::error!("encoding a snapshot panicked; the log grows until one is written");
        }
        next = lock(waiting).pop();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The snapshots that a node writes out of 2,000, if each write lasts for `busy` further ones.
    fn written(first: u64, busy: u64) -> Vec<u64> {
        let (mut waiting, done) = (Waiting::default(), Arc::new(Mutex::new(Vec::new())));
        for number in first..=2_000 {
            let done = Arc::clone(&done);
            let run = move || lock(&done).push(number);
            waiting.push(Job::new(37 * (number - 1), 37 * number, run));
            if (number - first).is_multiple_of(busy) {
                (waiting.pop().unwrap().run)();
            }
        }
        while let Some(job) = waiting.pop() {
            (job.run)();
        }
        lock(&done).clone()
    }

    #[test]
    fn busy_nodes_keep_writing_common_snapshots_and_end_with_the_newest() {
        for nodes in [[(1, 2), (2, 2), (1, 4)], [(1, 10), (4, 10), (7, 30)]] {
            let [a, b, c] = nodes.map(|(first, busy)| written(first, busy));
            assert!(a.is_sorted() && a.len() < 1_100, "{a:?}");
            let common = a.iter().filter(|n| b.contains(n) && c.contains(n));
            let common: Vec<u64> = common.copied().collect();
            assert!(common[0] < 130 && common.ends_with(&[2_000]), "{common:?}");
            assert!(common.is_sorted_by(|a, b| b - a < 130), "{common:?}");
        }
    }
}
