//! Keeps the replicated state within the memory of the smallest member.
//!
//! Memory differs between nodes, so it must not affect apply. The leader refuses a write before it enters the log.
//! All sizes are those of [`State::size_bytes`], because a process's resident size does not fall after a delete.

use crate::lock;
use crate::settings::{Retention, Settings};
use crate::store::Stores;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_kv::{Command, Error, Kv, NamespaceCommand, Namespaces, REQUEST_BYTES_MAX, Response};
use synod_log::{Log, Reservation, Screened, State};
use synod_wire::{Address, Token};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// A member's capacity outlasts a reboot of its CVM, or it could not load the state afterwards.
const ANNOUNCEMENT_LIFETIME: Duration = Duration::from_secs(30 * 60);
/// How often a large node tries to replace what it announced before its restart. Release 0.3.0 refuses every attempt.
const FIRST_ANNOUNCEMENTS_MAX: u32 = 30;
/// The leader admits up to this much before it reads the state again, so most writes avoid the lock that apply holds.
const CREDIT_BYTES_MAX: u64 = 1 << 20;

pub(crate) struct Capacity {
    own: Limit,
    retention: Retention,
    /// The growth of the admitted writes that are not applied yet.
    reserved_bytes: Arc<AtomicU64>,
    /// The largest write that has recently waited for compaction.
    wanted_bytes: AtomicU64,
    wanted: Notify,
    /// Free space that is known without the state. Lock it before the state.
    credit_bytes: Mutex<u64>,
    /// The capacity of each peer, and when it arrived. Lock it after the state.
    announced: Mutex<BTreeMap<Token, (u64, Instant)>>,
}

/// The largest state that a member can hold.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Limit {
    pub bytes: u64,
    pub member: Token,
}

impl Capacity {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            own: Limit {
                bytes: settings.capacity_bytes,
                member: settings.token,
            },
            retention: settings.retention,
            reserved_bytes: Arc::default(),
            wanted_bytes: AtomicU64::new(0),
            wanted: Notify::new(),
            credit_bytes: Mutex::default(),
            announced: Mutex::default(),
        }
    }

    /// Checks every write to the stores while this node leads.
    pub(crate) fn attach(self: &Arc<Self>, stores: &Stores) {
        let capacity = Arc::clone(self);
        stores
            .shared
            .screen_with(move |log, command| capacity.screen(log, None, command));
        let capacity = Arc::clone(self);
        stores
            .namespaces
            .screen_with(move |log, command| match command {
                NamespaceCommand::App(app, command) => capacity.screen(log, Some(*app), command),
                _ => Screened::Admitted(None),
            });
    }

    /// Announces this node's capacity after its start, and for as long as the quotas exceed it. Every member gets it,
    /// so that a new leader knows it already.
    pub(crate) async fn run<F: Future<Output = Option<()>>>(
        &self,
        log: &Log,
        announce: impl Fn(Token, u64) -> F,
    ) {
        let mut attempts_left = BTreeMap::new();
        loop {
            let status = log.status();
            let mut peers = status.replicas();
            peers.retain(|it| *it != self.own.member);
            lock(&self.announced).retain(|member, (_, at)| {
                peers.contains(member) && at.elapsed() < ANNOUNCEMENT_LIFETIME
            });
            attempts_left.retain(|member, _| peers.contains(member));
            *lock(&self.credit_bytes) = 0;
            self.wanted_bytes.store(0, Ordering::Relaxed);
            let is_small = log.with_state(size_at_quotas) > self.own.bytes;
            peers.retain(|peer| {
                is_small || status.raft_leader.is_some() && attempts_left.get(peer) != Some(&0)
            });
            let answers = join_all(peers.iter().map(|to| announce(*to, self.own.bytes))).await;
            for (peer, answer) in peers.into_iter().zip(answers) {
                let left = attempts_left.entry(peer).or_insert(FIRST_ANNOUNCEMENTS_MAX);
                *left = answer.map_or(left.saturating_sub(1), |()| 0);
            }
            sleep(ANNOUNCE_INTERVAL).await;
        }
    }

    pub(crate) fn record(&self, member: Token, bytes: u64) {
        lock(&self.announced).insert(member, (bytes, Instant::now()));
        *lock(&self.credit_bytes) = 0;
    }

    /// The smallest capacity that this node knows of.
    pub(crate) fn limit(&self) -> Limit {
        let announced = lock(&self.announced);
        let limits = announced
            .iter()
            .map(|(&member, &(bytes, _))| Limit { bytes, member });
        limits.fold(self.own, Limit::min)
    }

    /// The member that has no room for a large put, even after automatic compaction.
    pub(crate) fn full_member(&self, log: &Log) -> Option<Token> {
        let Limit { bytes, member } = self.limit();
        let threshold = bytes - (REQUEST_BYTES_MAX as u64).min(bytes / 2);
        let is_full = log.with_state(|state| {
            let size = state.size_bytes();
            size > threshold
                && size - self.compactable_bytes(state) - tombstone_bytes(state, None) > threshold
        });
        is_full.then_some(member)
    }

    /// The history that the shared keyspace may keep, and likewise all namespaces together.
    pub(crate) fn history_bytes_max(&self, log: &Log) -> u64 {
        let free_bytes = self
            .limit()
            .bytes
            .saturating_sub(log.with_state(State::size_bytes));
        match self.wanted_bytes.load(Ordering::Relaxed) > free_bytes {
            true => 0,
            false => free_bytes,
        }
    }

    /// The size of all namespaces that fits beside the other state machines, and beside the admitted writes.
    pub(crate) fn apps_bytes_max(&self, log: &Log) -> u64 {
        let reserved = self.reserved_bytes.load(Ordering::Acquire);
        let others = log.with_state(|it| it.size_bytes() - it.get::<Namespaces>().used_bytes());
        self.limit().bytes.saturating_sub(others + reserved)
    }

    /// Sleeps, but only until a write needs compaction.
    pub(crate) async fn sleep_until_wanted(&self, duration: Duration) {
        timeout(duration, self.wanted.notified()).await.ok();
    }

    fn screen(
        &self,
        log: &Log,
        app: Option<Address>,
        command: &Command,
    ) -> Screened<Result<Response, Error>> {
        let value_len =
            |key: &[u8]| log.with_state(|state| with_store(state, app, |kv| kv.value_len(key)));
        let bytes = command.growth_bytes(&value_len);
        if bytes == 0 {
            return Screened::Admitted(None);
        }
        let admit = || {
            Screened::Admitted(Some(Reservation::new(
                Arc::clone(&self.reserved_bytes),
                bytes,
            )))
        };
        let mut credit = lock(&self.credit_bytes);
        if let Some(left) = credit.checked_sub(bytes) {
            *credit = left;
            return admit();
        }
        *credit = 0;
        // This precedes the state, so a write that is applied in between counts twice and is never missed.
        let reserved = self.reserved_bytes.load(Ordering::Acquire);
        let limit = self.limit().bytes;
        log.with_state(|state| {
            let needed = state.size_bytes().saturating_add(bytes);
            if let Some(left) = limit.checked_sub(needed.saturating_add(reserved)) {
                *credit = left.min(CREDIT_BYTES_MAX);
                return admit();
            }
            // Compaction frees tombstones only after a later write, so they must not prevent that write.
            let needed = needed - tombstone_bytes(state, app);
            if needed <= limit && reserved == 0 {
                return admit();
            }
            if needed - self.compactable_bytes(state) > limit {
                return Screened::Refused(Err(Error::NoSpace));
            }
            self.wanted_bytes.fetch_max(bytes, Ordering::Relaxed);
            self.wanted.notify_waiters();
            Screened::Deferred("the write waits for memory that history or other writes hold")
        })
    }

    /// The history that the leader can free without a client's help.
    fn compactable_bytes(&self, state: &State) -> u64 {
        let bytes = |kv: &Kv| match kv.is_sweeping()
            || self.retention != Retention::Off && !is_compacted(kv)
        {
            true => kv.history_bytes(),
            false => 0,
        };
        let all = state.get::<Namespaces>();
        let of_apps: u64 = all.changed_after(0).map(|app| bytes(all.get(app))).sum();
        of_apps + with_store(state, None, bytes)
    }
}

fn with_store<R>(state: &State, app: Option<Address>, look: impl FnOnce(&Kv) -> R) -> R {
    match app {
        None => look(&state.get::<Kv>()),
        Some(app) => look(state.get::<Namespaces>().get(app)),
    }
}

fn is_compacted(kv: &Kv) -> bool {
    kv.compacted_revision() >= kv.revision() && !kv.is_sweeping()
}

/// What a fully compacted store keeps of the keys that its newest revision deleted.
fn tombstone_bytes(state: &State, app: Option<Address>) -> u64 {
    with_store(state, app, |kv| match is_compacted(kv) {
        true => kv.history_bytes(),
        false => 0,
    })
}

/// The size of the state once clients have filled the replicated quotas.
fn size_at_quotas(state: &State) -> u64 {
    let (kv, all) = (state.get::<Kv>(), state.get::<Namespaces>());
    state
        .size_bytes()
        .saturating_add(kv.quota_bytes().saturating_sub(kv.used_bytes()))
        .saturating_add(all.quota_bytes().saturating_sub(all.used_bytes()))
}
