//! Leases and their deadlines in log time. The keyspace knows which keys a lease has.
//!
//! From feature level 3 on, the etcd API keeps the deadlines that count in memory, and `ExpireLeases` ignores these.

use crate::error::Error;
use crate::moment::Moment;
use serde::{Deserialize, Serialize};
use synod_index::Index;

/// A new term renews every lease in one step, so their number is bounded.
pub(crate) const LEASES_MAX: usize = 100_000;
/// What the quota charges for a lease.
pub(crate) const LEASE_BYTES: u64 = 128;
/// etcd's bounds. A shorter time to live is raised, and a longer one is refused.
const TTL_MIN_S: i64 = 2;
const TTL_MAX_S: i64 = 9_000_000_000;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Lease {
    pub(crate) ttl_s: i64,
    pub(crate) deadline_ms: u64,
    /// The [`Moment::index`] at which the log last granted or renewed it.
    #[serde(skip)]
    pub(crate) index: u64,
}

impl Lease {
    fn starting(at: Moment, ttl_s: i64) -> Self {
        let deadline_ms = at.time_ms.saturating_add(ttl_s.unsigned_abs() * 1_000);
        Self {
            ttl_s,
            deadline_ms,
            index: at.index,
        }
    }
}

#[derive(Clone, Default)]
pub(crate) struct Leases {
    by_id: Index<i64, Lease>,
    by_deadline: Index<(u64, i64), ()>,
    /// The value is the time to live.
    by_index: Index<(u64, i64), i64>,
    pub(crate) last_generated_id: i64,
}

impl Leases {
    pub(crate) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(crate) fn get(&self, id: i64) -> Option<Lease> {
        self.by_id.get(&id).copied()
    }

    pub(crate) fn by_id(&self) -> impl Iterator<Item = (i64, Lease)> {
        self.by_id.iter().map(|(id, lease)| (*id, *lease))
    }

    /// Each deadline and its lease, earliest first.
    pub(crate) fn by_deadline(&self) -> impl Iterator<Item = (u64, i64)> {
        self.by_deadline.iter().map(|(entry, ())| *entry)
    }

    pub(crate) fn after(&self, index: u64) -> impl Iterator<Item = (i64, i64)> {
        self.by_index
            .seek(|(at, _)| *at <= index)
            .map(|((_, id), ttl_s)| (*id, *ttl_s))
    }

    /// Returns the lease's id and its time to live.
    pub(crate) fn grant(&mut self, at: Moment, id: i64, ttl_s: i64) -> Result<(i64, i64), Error> {
        if ttl_s > TTL_MAX_S {
            return Err(Error::LeaseTtlTooLarge);
        }
        if self.get(id).is_some() {
            return Err(Error::LeaseExists);
        }
        if self.len() >= LEASES_MAX {
            return Err(Error::TooManyLeases);
        }
        let id = match id {
            0 => self.generate_id(at.time_ms),
            chosen => chosen,
        };
        let ttl_s = ttl_s.max(TTL_MIN_S);
        self.insert(id, Lease::starting(at, ttl_s));
        Ok((id, ttl_s))
    }

    /// Ids rise with log time, so a cluster that is restored from a backup does not hand out an id again.
    fn generate_id(&mut self, now_ms: u64) -> i64 {
        let from_time = ((now_ms << 20) >> 2).cast_signed();
        let mut id = from_time.max(self.last_generated_id + 1);
        while self.get(id).is_some() {
            id += 1;
        }
        self.last_generated_id = id;
        id
    }

    /// Restarts the time to live, and returns it.
    pub(crate) fn renew(&mut self, at: Moment, id: i64) -> Option<i64> {
        let ttl_s = self.get(id)?.ttl_s;
        self.insert(id, Lease::starting(at, ttl_s));
        Some(ttl_s)
    }

    pub(crate) fn renew_all(&mut self, at: Moment) {
        let old = std::mem::take(&mut self.by_id);
        (self.by_deadline, self.by_index) = Default::default();
        for (id, lease) in old.iter() {
            let index = at.index.max(lease.index);
            self.insert(*id, Lease::starting(Moment { index, ..at }, lease.ttl_s));
        }
    }

    pub(crate) fn remove(&mut self, id: i64) -> Result<(), Error> {
        let lease = self.by_id.remove(&id).ok_or(Error::LeaseNotFound)?;
        self.by_deadline.remove(&(lease.deadline_ms, id));
        self.by_index.remove(&(lease.index, id));
        Ok(())
    }

    /// Adds a lease from a snapshot.
    pub(crate) fn load(&mut self, id: i64, lease: Lease) -> Result<(), &'static str> {
        let is_new = id != 0 && self.get(id).is_none() && self.len() < LEASES_MAX;
        if !is_new || !(TTL_MIN_S..=TTL_MAX_S).contains(&lease.ttl_s) {
            return Err("a lease could not have been granted");
        }
        self.insert(id, lease);
        Ok(())
    }

    fn insert(&mut self, id: i64, lease: Lease) {
        if let Some(old) = self.by_id.insert(id, lease) {
            self.by_deadline.remove(&(old.deadline_ms, id));
            self.by_index.remove(&(old.index, id));
        }
        self.by_deadline.insert((lease.deadline_ms, id), ());
        self.by_index.insert((lease.index, id), lease.ttl_s);
    }
}
