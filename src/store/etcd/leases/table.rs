//! One node's deadlines, on its own lease clock. It does no I/O.

use super::clock::{LeaseClock, SILENCE_MAX};
use super::messages::{Key, Page, Query, Source, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;
use synod_kv::{Kv, Namespaces};
use synod_log::State;
use synod_wire::{Address, Token};
use tokio::time::Instant;

/// A lease that was last renewed before an outage lasts this much longer. That covers the second in which the clock
/// ran on, and the holder's reconnection. Several outages do not add up, so an abandoned lease always ends.
const GRACE_MS: i64 = 3_000;
/// The leases that expire in one step.
const EXPIRY_LEN_MAX: usize = 1_000;
pub(super) const PAGE_LEN: usize = 8_192;

pub(super) struct Table {
    pub clock: LeaseClock,
    /// It may still have leases that have ended.
    leases: BTreeMap<Key, Lease>,
    /// The log index, the namespaces' change and the term that `leases` reflects.
    pub applied: u64,
    last_change: u64,
    term: u64,
    pub voters: Vec<BTreeSet<Token>>,
    /// Counts the changes of deadlines.
    version: u64,
    /// When the deadlines were last known to be complete. `None` after a start or a change of the voters.
    informed: Option<Mark>,
    was_informed: bool,
    /// The term in which this node has collected the deadlines as the leader. It sees every renewal of that term.
    collected_in: Option<u64>,
}

struct Lease {
    ttl_ms: i64,
    deadline_ms: i64,
    version: u64,
    is_expiring: bool,
}

/// The table's state before other nodes were asked.
pub(super) struct Mark {
    pub applied: u64,
    pub voters: Vec<BTreeSet<Token>>,
    pub term: u64,
    version: u64,
    stopped: Duration,
}

fn with_store<R>(state: &State, app: Option<Address>, read: impl FnOnce(&Kv) -> R) -> R {
    match app {
        None => read(&state.get::<Kv>()),
        Some(app) => read(state.get::<Namespaces>().get(app)),
    }
}

fn exists(state: &State, (app, id): Key) -> bool {
    with_store(state, app, |kv| kv.lease(id, 0, false).is_some())
}

impl Lease {
    fn is_due(&self, clock: &LeaseClock) -> bool {
        let has_grace = self.deadline_ms - self.ttl_ms <= clock.grace_from_ms;
        self.is_expiring || self.deadline_ms + if has_grace { GRACE_MS } else { 0 } < clock.now_ms()
    }
}

impl Table {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            clock: LeaseClock::new(now),
            leases: BTreeMap::new(),
            applied: 0,
            last_change: 0,
            term: 0,
            voters: Vec::new(),
            version: 0,
            informed: None,
            was_informed: false,
            collected_in: None,
        }
    }

    /// Starts the leases that are new in the applied state.
    pub(super) fn follow(&mut self, state: &State, voters: Vec<BTreeSet<Token>>) {
        if self.voters != voters {
            // A quorum of the new voters need not overlap with an old quorum that has stored a renewal.
            self.voters = voters;
            self.informed = None;
        }
        let term = state.log.term.as_ref().map_or(0, |it| it.index);
        if std::mem::replace(&mut self.term, term) != term {
            self.leases
                .values_mut()
                .for_each(|it| it.is_expiring = false);
        }
        self.version += 1;
        let (namespaces, now_ms, version) =
            (state.get::<Namespaces>(), self.clock.now_ms(), self.version);
        for app in namespaces
            .changed_after(self.last_change)
            .map(Some)
            .chain([None])
        {
            with_store(state, app, |kv| {
                for (id, ttl_s) in kv.leases_after(self.applied) {
                    let ttl_ms = ttl_s * 1_000;
                    self.leases.insert(
                        (app, id),
                        Lease {
                            ttl_ms,
                            deadline_ms: now_ms + ttl_ms,
                            version,
                            is_expiring: false,
                        },
                    );
                }
            });
        }
        (self.applied, self.last_change) = (state.log.applied_index, namespaces.last_change());
        if self.leases.len() as u64
            > 2 * (state.get::<Kv>().lease_count() + namespaces.lease_count())
        {
            self.leases.retain(|key, _| exists(state, *key));
        }
    }

    /// A lease that is not known yet gets its full time when its grant is applied.
    pub(super) fn renew(&mut self, keys: &[Key]) {
        self.version += 1;
        for key in keys {
            if let Some(lease) = self.leases.get_mut(key) {
                (lease.deadline_ms, lease.version) =
                    (self.clock.now_ms() + lease.ttl_ms, self.version);
            }
        }
    }

    pub(super) fn status(&self, state: &State, query: Query) -> Status {
        let (Query::KeepAlive(key) | Query::TimeToLive(key)) = query;
        let lease = self
            .leases
            .get(&key)
            .filter(|it| !it.is_expiring && exists(state, key));
        let left_ms = lease.map_or(0, |lease| match query {
            Query::KeepAlive(_) => lease.ttl_ms,
            Query::TimeToLive(_) => (lease.deadline_ms - self.clock.now_ms()).max(0),
        });
        Status {
            revision: with_store(state, key.0, Kv::revision),
            ttl: left_ms / 1_000,
        }
    }

    pub(super) fn has_due(&self, term: u64) -> bool {
        self.has_collected(term) && self.leases.values().any(|it| it.is_due(&self.clock))
    }

    /// Marks the leases that have been due the longest, and returns them.
    pub(super) fn select_expired(
        &mut self,
        term: u64,
        state: &State,
    ) -> BTreeMap<Option<Address>, Vec<i64>> {
        let mut ids = BTreeMap::<_, Vec<_>>::new();
        if self.has_collected(term) {
            self.leases
                .retain(|key, lease| !lease.is_due(&self.clock) || exists(state, *key));
            let mut due = Vec::from_iter(
                self.leases
                    .iter_mut()
                    .filter(|(_, it)| it.is_due(&self.clock)),
            );
            due.sort_by_key(|(_, lease)| lease.deadline_ms);
            for ((app, id), lease) in due.into_iter().take(EXPIRY_LEN_MAX) {
                lease.is_expiring = true;
                ids.entry(*app).or_default().push(*id);
            }
        }
        ids
    }

    /// Whether this node still has every renewal that a quorum may count on it for.
    pub(super) fn is_informed(&self) -> bool {
        self.informed.is_some()
    }

    /// Whether there are leases, and this process has never learned how old they are.
    pub(super) fn lacks_deadlines(&self) -> bool {
        !self.was_informed && !self.leases.is_empty()
    }

    pub(super) fn has_collected(&self, term: u64) -> bool {
        self.term == term && self.collected_in == Some(term)
    }

    pub(super) fn has_leases_to_collect(&self) -> bool {
        !self.leases.is_empty() && !self.has_collected(self.term)
    }

    /// Marks the leader's own deadlines as complete. The caller has confirmed the term since `mark`.
    pub(super) fn revalidate(&mut self, mark: Mark) {
        if self.has_collected(mark.term) && mark.voters == self.voters {
            self.informed = Some(mark);
        }
    }

    /// A follower's deadlines are too late if its clock has stood still while the leader's ran.
    pub(super) fn is_in_step(&self) -> bool {
        self.informed
            .as_ref()
            .is_some_and(|it| it.term == self.term && self.clock.stopped - it.stopped < SILENCE_MAX)
    }

    pub(super) fn page(&self, after: Option<Key>) -> Page {
        let leases = self.leases.range((
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        ));
        // The extra millisecond makes up for the rounding of both clocks.
        leases
            .take(PAGE_LEN)
            .map(|(key, it)| (*key, it.deadline_ms - self.clock.now_ms() + 1))
            .collect()
    }

    pub(super) fn mark(&self) -> Mark {
        Mark {
            applied: self.applied,
            voters: self.voters.clone(),
            term: self.term,
            version: self.version,
            stopped: self.clock.stopped,
        }
    }

    /// Takes what other nodes have reported since `mark`, except for the leases that have been renewed since.
    pub(super) fn adopt(&mut self, mark: Mark, source: Source, left_ms: impl Fn(&Key) -> i64) {
        if (mark.term, &mark.voters) != (self.term, &self.voters) {
            return;
        }
        for (key, lease) in self
            .leases
            .iter_mut()
            .filter(|(_, it)| it.version <= mark.version)
        {
            lease.deadline_ms = self.clock.now_ms() + left_ms(key).clamp(-GRACE_MS, lease.ttl_ms);
        }
        self.clock.grant_grace();
        self.collected_in = (source == Source::Voter).then_some(mark.term);
        (self.informed, self.was_informed) = (Some(mark), true);
    }
}
