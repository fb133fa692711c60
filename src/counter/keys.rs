//! Idempotency keys. A key is remembered for a day of log time and never evicted early. When the table is full, writes
//! with new keys are refused.

use crate::increment::{Add, Added, WriteKey, Written};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

/// How long a key is remembered.
pub const KEY_TTL_MS: u64 = 24 * 60 * 60 * 1_000;
/// Keys that are remembered; each takes about 140 bytes of memory.
pub const KEYS_LEN_MAX: usize = 1 << 20;

/// What was written under which key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    known: BTreeMap<WriteKey, Written>,
    /// When each was written, oldest first: log time never goes back.
    order: VecDeque<(u64, WriteKey)>,
}

impl Keys {
    /// Log time has come to this.
    pub fn advance(&mut self, log_time_ms: u64) {
        let is_old =
            |entry: &mut (u64, WriteKey)| entry.0.saturating_add(KEY_TTL_MS) <= log_time_ms;
        while let Some((_, key)) = self.order.pop_front_if(is_old) {
            self.known.remove(&key);
        }
    }

    /// The result that an increment would have at this time, if its key already determines it.
    pub(crate) fn recall(&self, add: &Add, time_ms: u64) -> Option<Added> {
        // Only entries expire keys, so refusing every write would keep the table full for ever.
        self.known(add)
            .filter(|added| *added != Added::NoRoom || !self.will_have_room(time_ms))
    }

    pub(crate) fn known(&self, add: &Add) -> Option<Added> {
        match self.find(add.key.as_ref()?) {
            Some(known) if known.count == add.count => Some(Added::Before(*known)),
            Some(known) => Some(Added::OtherCount(known.count)),
            None => (!self.has_room()).then_some(Added::NoRoom),
        }
    }

    /// What this key was used for.
    pub fn find(&self, key: &WriteKey) -> Option<&Written> {
        self.known.get(key)
    }

    /// False: there is no room.
    pub fn has_room(&self) -> bool {
        self.known.len() < KEYS_LEN_MAX
    }

    /// The next entry makes room, if it is stamped with this time.
    pub fn will_have_room(&self, log_time_ms: u64) -> bool {
        let oldest = self.order.front();
        let is_old = |(at, _): &(u64, WriteKey)| at.saturating_add(KEY_TTL_MS) <= log_time_ms;
        self.has_room() || oldest.is_some_and(is_old)
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.known.len()
    }

    pub(super) fn remember(&mut self, log_time_ms: u64, key: WriteKey, written: Written) {
        self.known.insert(key, written);
        self.order.push_back((log_time_ms, key));
    }
}
