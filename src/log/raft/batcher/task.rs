//! The task that turns the queued writes of one kind into entries.
//!
//! An entry costs far more CPU time than a write. While the quorum is near, an entry joins those in flight only when it
//! is large, so a busy leader writes larger entries instead of more. While it is distant, entries also leave at an
//! interval that follows the round trip, so a write does not wait for the previous entry's replies.

use super::Batchable;
use super::linger::Linger;
use super::queue::{Client, WriteQueue};
use crate::machines::encode_commands;
use crate::raft::error::{ProposeError, unavailable, unknown};
use crate::raft::in_order::InOrder;
use crate::raft::pacing::Pacer;
use crate::raft::{Inner, Log};
use crate::state::Outcome;
use crate::util::lock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_wire::Address;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// The bytes of an entry that are kept for its version, time, tag and length.
pub(super) const ENTRY_OVERHEAD: usize = 64;
/// A batch takes no further write beyond this size, because heartbeats wait behind an entry on a slow link. It is
/// also the smallest window.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// An entry with so many writes does not wait for the previous one.
const LARGE_BATCH_LEN: usize = 256;
/// So many writes are worth an entry. Waiting for more would leave the cores idle while all clients share one sync.
const LINGER_LEN_MAX: usize = 64;
/// An entry that starts this soon after the previous one has ended will probably be followed as soon.
const BUSY_WITHIN: Duration = Duration::from_millis(1);
/// Entries of one kind in flight.
const IN_FLIGHT_MAX: usize = 32;
/// An entry that takes this much longer than a round trip to a quorum has waited behind too many others.
const BACKLOG_MAX: Duration = Duration::from_secs(1);
/// The shortest round trip to a quorum at which several entries are in flight.
const DISTANT: Duration = Duration::from_millis(5);
/// A write waits for its entry for at most this fraction of the round trip.
const ENTRIES_PER_ROUND_TRIP: u32 = 16;
/// Bounds the CPU time that pipelined entries take.
const INTERVAL_MIN: Duration = Duration::from_millis(2);
/// An entry that is not applied within this time has an unknown outcome.
const ENTRY_WITHIN: Duration = Duration::from_secs(5);

pub(super) type SharedQueue<W> = Arc<Mutex<WriteQueue<W, <W as Batchable>::Response>>>;
type Written<W> = Result<Vec<<W as Batchable>::Response>, ProposeError>;

/// An entry in flight.
struct Flight<R> {
    clients: Vec<Client<R>>,
    len: usize,
    /// The same, with the entries that were in flight when it left.
    window_len: usize,
    started_at: Instant,
    late_at: Instant,
}

pub(super) struct Batcher<W: Batchable> {
    queue: SharedQueue<W>,
    wallet: Address,
    flights: InOrder<'static, Flight<W::Response>, Written<W>>,
    /// How many may be in flight. On slow disks the writes then wait in the queue, where a follower's can go first.
    flights_max: usize,
    /// The number of entries that have left.
    started: Arc<AtomicU64>,
    started_at: Instant,
    /// Writes did not fit into the last entry.
    has_backlog: bool,
    linger: Linger,
    finished_at: Instant,
    /// Sizes the window by the time that entries take to commit.
    pacer: Pacer,
}

/// No client waits for a task that has ended.
impl<W: Batchable> Drop for Batcher<W> {
    fn drop(&mut self) {
        lock(&self.queue).close();
    }
}

impl<W: Batchable> Batcher<W> {
    pub(super) fn new(queue: SharedQueue<W>, wallet: Address) -> Self {
        Self {
            queue,
            wallet,
            flights: InOrder::new(),
            flights_max: IN_FLIGHT_MAX,
            started: Arc::default(),
            started_at: Instant::now(),
            has_backlog: false,
            linger: Linger::default(),
            finished_at: Instant::now(),
            pacer: Pacer::default(),
        }
    }

    /// Writes batches until the log is dropped.
    pub(super) async fn run(mut self, log: Weak<Inner>, mut wake: mpsc::Receiver<()>) {
        let mut timer = Box::pin(sleep_until(Instant::now()));
        let mut due = None;
        loop {
            tokio::select! {
                biased;
                (flight, written) = self.flights.next() => self.finish(flight, written),
                woken = wake.recv() => if woken.is_none() { return },
                () = &mut timer, if due.is_some() => {}
            }
            let Some(log) = log.upgrade().map(Log) else {
                return;
            };
            due = self.advance(&log);
            if let Some(due) = due.filter(|due| *due != timer.deadline()) {
                timer.as_mut().reset(due);
            }
        }
    }

    /// Answers late clients and starts an entry if one is due. Returns when to look again, unless a write comes first.
    fn advance(&mut self, log: &Log) -> Option<Instant> {
        let len_max = BATCH_BYTES_MAX.min(log.feature_level().entry_len_max() - ENTRY_OVERHEAD);
        loop {
            let now = Instant::now();
            let (wanted_bytes, (wanted, until)) = match self.has_room(&log.0, now) {
                true => (len_max, self.wanted(&log.0, now)),
                false => (usize::MAX, (usize::MAX, None)),
            };
            let mut queue = lock(&self.queue);
            queue.wanted_bytes = wanted_bytes;
            if queue.expiry().is_some_and(|expiry| expiry <= now) {
                let in_flight = self.flights.labels_mut();
                queue.expire(now, in_flight.flat_map(|flight| &mut flight.clients));
            }
            let Some(batch) = queue.take(wanted, len_max) else {
                return until.into_iter().chain(queue.expiry()).min();
            };
            (self.has_backlog, self.started_at) = (queue.len() > 0, now);
            // A follower's client may be about to read its own write there.
            let is_local = self.flights.is_empty() && !queue.has_forwarded;
            queue.has_forwarded &= self.has_backlog;
            drop(queue);
            let round_trip = log.0.quorum_round_trip();
            self.pacer.set_latency(round_trip);
            let delays_notice =
                W::DELAYS_COMMIT_NOTICE || is_local && now - self.finished_at < BUSY_WITHIN;
            log.0
                .out
                .delays_notice
                .store(delays_notice, Ordering::Relaxed);
            let started = Arc::clone(&self.started);
            let number = started.fetch_add(1, Ordering::Relaxed) + 1;
            // A retry after a later entry has left would reorder the writes.
            let may_retry = move || started.load(Ordering::Relaxed) == number;
            let written = write_batch(log.clone(), self.wallet, batch.writes, may_retry);
            let (clients, len) = (batch.clients, batch.len);
            let flight = Flight {
                clients,
                len,
                window_len: self.window_len() + len,
                started_at: now,
                late_at: now + round_trip.unwrap_or_default() + BACKLOG_MAX,
            };
            self.flights.push(flight, Box::pin(written));
        }
    }

    fn window_len(&self) -> usize {
        self.flights.labels().map(|flight| flight.len).sum()
    }

    fn has_room(&self, log: &Inner, now: Instant) -> bool {
        self.flights.is_empty()
            || self.flights.len() < self.flights_max
                && self.window_len() < self.pacer.window_len(now).max(BATCH_BYTES_MAX)
                && log.holds_lease()
    }

    /// How many writes the next entry waits for, and until when.
    fn wanted(&self, log: &Inner, now: Instant) -> (usize, Option<Instant>) {
        if self.flights.is_empty() {
            let (awaited, until) = (
                self.linger.awaited(),
                self.finished_at + self.linger.wait_max(),
            );
            let lingers = awaited > 1 && !self.has_backlog && now < until;
            return match lingers && interval(log).is_none() {
                true => (awaited.min(LINGER_LEN_MAX), Some(until)),
                false => (1, None),
            };
        }
        match interval(log).map(|interval| self.started_at + interval) {
            Some(due) if due <= now => (1, None),
            due => (LARGE_BATCH_LEN, due),
        }
    }

    fn finish(&mut self, flight: Flight<W::Response>, written: Written<W>) {
        // This precedes the replies, or a client that returns at once would count twice.
        let queued = lock(&self.queue).len();
        self.linger.served(flight.clients.len(), queued);
        let mut responses = written.map(Vec::into_iter);
        for mut client in flight.clients {
            client.answer(match &mut responses {
                Ok(responses) => Ok(responses.next().expect("one response for each write")),
                Err(why) => Err(why.clone()),
            });
        }
        self.finished_at = Instant::now();
        self.flights_max = match self.finished_at > flight.late_at {
            true => self.flights_max.div_ceil(2),
            false => (self.flights_max + 1).min(IN_FLIGHT_MAX),
        };
        match responses {
            Ok(_) => self
                .pacer
                .delivered(flight.window_len, flight.started_at, self.finished_at),
            Err(_) => self.pacer.lost(),
        }
    }
}

/// The time between entries, if several may be in flight.
fn interval(log: &Inner) -> Option<Duration> {
    let round_trip = log.quorum_round_trip().filter(|it| *it >= DISTANT)?;
    Some(INTERVAL_MIN.max(round_trip / ENTRIES_PER_ROUND_TRIP))
}

async fn write_batch<W: Batchable>(
    log: Log,
    wallet: Address,
    batch: Vec<W>,
    may_retry: impl Fn() -> bool + Send + Sync,
) -> Written<W> {
    let log = &*log.0;
    log.accepts_client_writes()?;
    let body = encode_commands::<W::Machine>(&W::pack(wallet, batch));
    let body = body.map_err(|why| why.to_string());
    let mut results = tokio::select! {
        biased;
        results = log.append(vec![body], ENTRY_WITHIN, &may_retry) => results,
        // This disk is full, but the followers may have the entry.
        why = log.out.store.space().ends() => return Err(unknown(why)),
    };
    match results.pop().expect("one entry has one result")?.outcome {
        Outcome::Applied(responses) => W::unpack(responses.of::<W::Machine>()).map_err(unavailable),
        Outcome::Rejected(why, _) => {
            Err(unavailable(format!("the log ignored the entry: {why:?}")))
        }
        other => unreachable!("commands are applied or rejected, found {other:?}"),
    }
}
