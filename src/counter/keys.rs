//! Idempotency keys. A key is global, is remembered for a day of log time, and is never evicted early. A client that has
//! used up its quota is refused new keys. At feature level 1 all keys belong to one client, so they share one quota.

use crate::increment::{Add, Added, WriteKey, Written};
use crate::quota::{ClientId, Quota};
use immutable_chunkmap::map::Map;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use synod_wire::Term;

/// How long a key is remembered.
pub(crate) const KEY_TTL_MS: u64 = 24 * 60 * 60 * 1_000;
/// Keys that one client can hold. The table has twice as many places.
// This crate's unit tests fill the table, which takes half a minute at its real size.
pub const KEYS_LEN_MAX: usize = if cfg!(test) { 1 << 15 } else { 1 << 20 };
/// The usual size of a key in a snapshot.
const KEY_BYTES: u64 = 48;

/// A key and the result of its increment, without the operation id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    key: WriteKey,
    client: ClientId,
    time_ms: u64,
    count: u32,
    new_value: u64,
    index: u64,
    term: Term,
}

impl Record {
    fn new(key: WriteKey, client: ClientId, time_ms: u64, written: Written) -> Self {
        Self {
            key,
            client,
            time_ms,
            count: written.count,
            new_value: written.new_value,
            index: written.index,
            term: written.term,
        }
    }

    fn written(&self, operation_id: u64) -> Written {
        Written {
            count: self.count,
            new_value: self.new_value,
            operation_id,
            index: self.index,
            term: self.term,
        }
    }
}

/// By operation id, which is also the order of expiry. A clone shares the chunks, so it costs nothing.
pub(crate) type Records = Map<u64, Record, 128>;

/// What was written under which key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    records: Records,
    /// The operation id of each key. Like the quota, it is rebuilt from the records of a snapshot.
    operations: BTreeMap<WriteKey, u64>,
    quota: Quota<{ 2 * KEYS_LEN_MAX }>,
}

impl Keys {
    /// Drops the keys that have expired at this log time.
    pub fn advance(&mut self, log_time_ms: u64) {
        while let Some((operation_id, record)) = self.oldest_expired(log_time_ms) {
            self.records.remove_cow(&operation_id);
            self.operations.remove(&record.key);
            self.quota.release(record.client);
        }
    }

    fn oldest_expired(&self, log_time_ms: u64) -> Option<(u64, Record)> {
        let (operation_id, record) = self.records.into_iter().next()?;
        let has_expired = record.time_ms.saturating_add(KEY_TTL_MS) <= log_time_ms;
        has_expired.then_some((*operation_id, *record))
    }

    /// The result that an increment would have at this time, if its key already determines it.
    pub(crate) fn recall(&self, client: ClientId, add: &Add, time_ms: u64) -> Option<Added> {
        // Only entries expire keys, so refusing every write would keep the table full for ever.
        self.known(client, add)
            .filter(|added| *added != Added::NoRoom || self.oldest_expired(time_ms).is_none())
    }

    pub(crate) fn known(&self, client: ClientId, add: &Add) -> Option<Added> {
        match self.find(add.key.as_ref()?) {
            Some(written) => Some(written.repeated(add.count)),
            None => (!self.quota.has_room(client)).then_some(Added::NoRoom),
        }
    }

    /// What this key was used for.
    pub fn find(&self, key: &WriteKey) -> Option<Written> {
        let operation_id = self.operations.get(key)?;
        Some(self.records[operation_id].written(*operation_id))
    }

    /// The number of keys.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    pub(crate) fn remember(
        &mut self,
        client: ClientId,
        time_ms: u64,
        key: WriteKey,
        written: Written,
    ) {
        let record = Record::new(key, client, time_ms, written);
        self.records.insert_cow(written.operation_id, record);
        self.operations.insert(key, written.operation_id);
        self.quota.take(client);
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.len() as u64 * KEY_BYTES
    }

    pub(crate) fn snapshot(&self) -> Records {
        self.records.clone()
    }

    pub(crate) fn restore(records: Records) -> Result<Self, &'static str> {
        let mut keys = Self::default();
        for (operation_id, record) in &records {
            if keys.operations.insert(record.key, *operation_id).is_some() {
                return Err("the snapshot has an idempotency key twice");
            }
            keys.quota.take(record.client);
        }
        Ok(Self { records, ..keys })
    }
}

/// The format of feature level 1, which has no clients: the results by key, then each key with its time, oldest first.
#[derive(Serialize, Deserialize)]
#[serde(rename = "Keys")]
struct Released<Known, Order> {
    known: Known,
    order: Order,
}

struct Known<'a>(&'a Keys);

impl Serialize for Known<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let operations = self.0.operations.iter();
        serializer.collect_map(operations.map(|(key, id)| (key, self.0.records[id].written(*id))))
    }
}

impl Serialize for Keys {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let records = self.records.into_iter();
        let order: Vec<_> = records.map(|(_, it)| (it.time_ms, it.key)).collect();
        let known = Known(self);
        Released { known, order }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Keys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let released: Released<BTreeMap<WriteKey, Written>, Vec<(u64, WriteKey)>> =
            Released::deserialize(deserializer)?;
        let Released { mut known, order } = released;
        let inconsistent = || D::Error::custom("the idempotency keys are inconsistent");
        let mut keys = Self::default();
        for (time_ms, key) in order {
            let written = known.remove(&key).ok_or_else(inconsistent)?;
            keys.remember(ClientId::UNNAMED, time_ms, key, written);
        }
        let is_complete = known.is_empty() && keys.records.len() == keys.len();
        is_complete.then_some(keys).ok_or_else(inconsistent)
    }
}
