//! The task that turns the queued writes of one kind into entries.
//!
//! An entry costs far more CPU time than a write. While the quorum is near, one entry is in flight and the next one
//! fills, so a busy leader writes larger entries instead of more. While it is distant, entries leave at an interval
//! that follows the round trip, so a write does not wait for the previous entry's replies.

use super::Batchable;
use super::linger::Linger;
use super::queue::{Client, WriteQueue};
use crate::format::level::FeatureLevel;
use crate::machines::encode_commands;
use crate::raft::error::{ProposeError, unavailable, unknown};
use crate::raft::in_order::InOrder;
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
pub const ENTRY_OVERHEAD: usize = 64;
/// A batch takes no further write beyond this size, because heartbeats wait behind an entry on a slow link. No further
/// entry leaves while this much is in flight, or such a link would fall ever further behind.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// Entries of one kind in flight.
const IN_FLIGHT_MAX: usize = 32;
/// The shortest round trip to a quorum at which several entries are in flight.
const DISTANT: Duration = Duration::from_millis(5);
/// A write waits for its entry for at most this fraction of the round trip.
const ENTRIES_PER_ROUND_TRIP: u32 = 16;
/// Bounds the CPU time that pipelined entries take.
const INTERVAL_MIN: Duration = Duration::from_millis(2);
/// An entry that is not applied within this time has an unknown outcome.
const ENTRY_WITHIN: Duration = Duration::from_secs(5);

pub type SharedQueue<W> = Arc<Mutex<WriteQueue<W, <W as Batchable>::Response>>>;
type Written<W> = Result<Vec<<W as Batchable>::Response>, ProposeError>;

/// An entry in flight.
struct Flight<R> {
    clients: Vec<Client<R>>,
    len: usize,
}

pub struct Batcher<W: Batchable> {
    queue: SharedQueue<W>,
    wallet: Address,
    flights: InOrder<'static, Flight<W::Response>, Written<W>>,
    /// The number of entries that have left.
    started: Arc<AtomicU64>,
    started_at: Instant,
    /// Writes did not fit into the last entry.
    has_backlog: bool,
    linger: Linger,
    lingers_until: Instant,
}

/// No client waits for a task that has ended.
impl<W: Batchable> Drop for Batcher<W> {
    fn drop(&mut self) {
        lock(&self.queue).close();
    }
}

impl<W: Batchable> Batcher<W> {
    pub fn new(queue: SharedQueue<W>, wallet: Address) -> Self {
        Self {
            queue,
            wallet,
            flights: InOrder::new(),
            started: Arc::default(),
            started_at: Instant::now(),
            has_backlog: false,
            linger: Linger::default(),
            lingers_until: Instant::now(),
        }
    }

    /// Writes batches until the log is dropped.
    pub async fn run(mut self, log: Weak<Inner>, mut wake: mpsc::Receiver<()>) {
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
            let (wanted, until) = self.wanted(&log.0, now);
            let mut queue = lock(&self.queue);
            if queue.expiry().is_some_and(|expiry| expiry <= now) {
                let in_flight = self.flights.labels_mut();
                queue.expire(now, in_flight.flat_map(|flight| &mut flight.clients));
            }
            let Some(batch) = queue.take(wanted, len_max) else {
                return until.into_iter().chain(queue.expiry()).min();
            };
            (self.has_backlog, self.started_at) = (queue.len() > 0, now);
            drop(queue);
            let started = Arc::clone(&self.started);
            let number = started.fetch_add(1, Ordering::Relaxed) + 1;
            // A retry after a later entry has left would reorder the writes.
            let may_retry = move || started.load(Ordering::Relaxed) == number;
            let written = write_batch(log.clone(), self.wallet, batch.writes, may_retry);
            let (clients, len) = (batch.clients, batch.len);
            (self.flights).push(Flight { clients, len }, Box::pin(written));
        }
    }

    /// How many writes the next entry waits for, and until when.
    fn wanted(&self, log: &Inner, now: Instant) -> (usize, Option<Instant>) {
        if self.flights.is_empty() {
            let awaited = self.linger.awaited();
            let lingers = awaited > 1 && !self.has_backlog && now < self.lingers_until;
            return match lingers && interval(log).is_none() {
                true => (awaited, Some(self.lingers_until)),
                false => (1, None),
            };
        }
        let len: usize = self.flights.labels().map(|flight| flight.len).sum();
        let has_room = self.flights.len() < IN_FLIGHT_MAX && len < BATCH_BYTES_MAX;
        match interval(log).filter(|_| has_room && log.holds_lease()) {
            Some(interval) if self.started_at + interval <= now => (1, None),
            Some(interval) => (usize::MAX, Some(self.started_at + interval)),
            None => (usize::MAX, None),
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
        self.lingers_until = Instant::now() + self.linger.wait_max();
    }
}

/// The time between entries, if several may be in flight. Below level 2, an append waits for the previous one anyway.
fn interval(log: &Inner) -> Option<Duration> {
    let round_trip = log.quorum_round_trip().filter(|it| *it >= DISTANT)?;
    let interval = INTERVAL_MIN.max(round_trip / ENTRIES_PER_ROUND_TRIP);
    (log.out.level() >= FeatureLevel::V2).then_some(interval)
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
    (log.out.delays_notice).store(W::DELAYS_COMMIT_NOTICE, Ordering::Relaxed);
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
