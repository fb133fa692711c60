//! The reads that wait for the bucket, and when each is tried again.

use super::caller::Process;
use fuser::Errno;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use synod_volume::{Ino, PackId};

const PAUSE_MAX: Duration = Duration::from_secs(4);

/// Takes the result of a read from the bucket.
pub(super) type Receiver = Box<dyn FnOnce(Result<Vec<u8>, Errno>) + Send>;

#[derive(Clone, Copy)]
pub(super) struct Wanted {
    /// The kernel's number for the request.
    pub request: u64,
    pub caller: Process,
    pub ino: Ino,
    pub offset: u64,
    pub len: u32,
    /// The bytes go into the page cache.
    pub is_for_cache: bool,
}

/// A summary of the reads that wait for the bucket.
#[derive(Default)]
pub struct WaitingReads {
    pub count: usize,
    /// The packs on which their last attempts have failed.
    pub packs: BTreeSet<PackId>,
}

struct Fetch {
    wanted: Wanted,
    receiver: Receiver,
    started: Instant,
    failed_on: Option<PackId>,
    /// `None` during an attempt.
    retry_at: Option<Instant>,
}

/// The waiting reads, by the kernel's request number.
#[derive(Default)]
pub(super) struct Fetches(BTreeMap<u64, Fetch>);

impl Fetches {
    pub(super) fn insert(&mut self, wanted: Wanted, receiver: Receiver) {
        let fetch = Fetch {
            wanted,
            receiver,
            started: Instant::now(),
            failed_on: None,
            retry_at: None,
        };
        self.0.insert(wanted.request, fetch);
    }

    pub(super) fn remove(&mut self, request: u64) -> Option<Receiver> {
        self.0.remove(&request).map(|it| it.receiver)
    }

    pub(super) fn into_receivers(self) -> impl Iterator<Item = Receiver> {
        self.0.into_values().map(|it| it.receiver)
    }

    /// Schedules the next attempt. The pause grows with the time that the read has waited.
    pub(super) fn postpone(&mut self, request: u64, failed_on: Option<PackId>) {
        if let Some(fetch) = self.0.get_mut(&request) {
            fetch.failed_on = failed_on.or(fetch.failed_on);
            fetch.retry_at = Some(Instant::now() + PAUSE_MAX.min(fetch.started.elapsed() / 2));
        }
    }

    /// Returns up to `limit` reads whose next attempt is due, the most overdue first. The caller must attempt them.
    pub(super) fn take_due(&mut self, limit: usize) -> Vec<Wanted> {
        let now = Instant::now();
        let mut due = Vec::from_iter(self.0.values_mut());
        due.retain(|it| it.retry_at.is_some_and(|at| at <= now));
        due.sort_by_key(|it| it.retry_at);
        let begin = |fetch: &mut Fetch| {
            fetch.retry_at = None;
            fetch.wanted
        };
        due.into_iter().take(limit).map(begin).collect()
    }

    /// The request numbers of each calling thread.
    pub(super) fn by_caller(&self) -> BTreeMap<Process, Vec<u64>> {
        let mut callers = BTreeMap::<_, Vec<_>>::new();
        for (request, fetch) in &self.0 {
            callers
                .entry(fetch.wanted.caller)
                .or_default()
                .push(*request);
        }
        callers
    }

    pub(super) fn older_than(&self, age: Duration) -> WaitingReads {
        let mut reads = WaitingReads::default();
        for fetch in self.0.values().filter(|it| it.started.elapsed() >= age) {
            reads.count += 1;
            reads.packs.extend(fetch.failed_on);
        }
        reads
    }
}
