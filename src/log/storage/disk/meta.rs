//! What the database holds besides entries and segments, in every format.

use super::META;
use super::marker::StoredLevels;
use crate::format::extend;
use crate::format::level::FeatureLevel;
use crate::format::types::{LogId, Vote, log_index};
use redb::Error::Corrupted;
use redb::{Database, ReadableDatabase, ReadableTable, WriteTransaction};
use serde::Serialize;
use serde::de::DeserializeOwned;
use synod_wire::Hash;

/// Release 0.2.0 chose this key.
const EPOCH_KEY: &str = "journal";

#[derive(Clone, Default, PartialEq, Eq)]
pub(super) struct Meta {
    pub vote: Option<Vote>,
    /// It may lag, but is never ahead of the stored entries.
    pub committed: Option<LogId>,
    pub purged: Option<(LogId, Hash)>,
    pub levels: StoredLevels,
    /// Counts transactions. It is 0 in log format 4.
    pub epoch: u64,
}

impl Meta {
    pub(super) fn read(db: &Database) -> Result<Self, redb::Error> {
        let table = db.begin_read()?.open_table(META)?;
        Ok(Self {
            purged: get(&table, "purged", "purge index")?,
            committed: get(&table, "committed", "commit index")?,
            vote: get(&table, "vote", "vote")?,
            levels: get(&table, "levels", "feature level")?.unwrap_or_default(),
            epoch: get(&table, EPOCH_KEY, "epoch")?.unwrap_or(0),
        })
    }

    pub(super) fn write(&self, txn: &WriteTransaction, layout: &str) -> Result<(), redb::Error> {
        let has_levels = self.levels.level() > FeatureLevel::V1;
        let mut table = txn.open_table(META)?;
        for (key, value) in [
            ("format", Some(self.levels.marker(layout))),
            ("purged", self.purged.map(encode)),
            ("committed", self.committed.map(encode)),
            ("vote", self.vote.map(encode)),
            ("levels", has_levels.then(|| encode(&self.levels))),
            (EPOCH_KEY, (self.epoch > 0).then(|| encode(self.epoch))),
        ] {
            if table.get(key)?.as_ref().map(|it| it.value()) != value.as_deref() {
                match value {
                    Some(value) => table.insert(key, value.as_slice())?,
                    None => table.remove(key)?,
                };
            }
        }
        Ok(())
    }

    /// The index of the first entry that has not been purged.
    pub(super) fn first(&self) -> u64 {
        log_index(self.purged.map(|(id, _)| id))
    }

    /// The chain hash before that entry.
    pub(super) fn first_hash(&self) -> Hash {
        self.purged.map_or(Hash::ZERO, |(_, hash)| hash)
    }

    /// Takes Raft's commit index for a log that ends with `last`.
    pub(super) fn commit(&mut self, committed: Option<LogId>, last: Option<LogId>) {
        self.committed = self.committed.max(committed_within(committed, last));
    }
}

/// The last entry that is known to be committed in a log that ends with `last`. A commit beyond the end says nothing
/// about the entries of another term, which a snapshot may be about to replace.
pub(super) fn committed_within(committed: Option<LogId>, last: Option<LogId>) -> Option<LogId> {
    let (committed, last) = committed.zip(last)?;
    let is_held = committed.term < last.term && committed.index < last.index;
    (is_held || committed.term == last.term).then_some(committed.min(last))
}

pub(super) fn unreadable(name: &str) -> redb::Error {
    Corrupted(format!("{name} unreadable"))
}

fn encode(value: impl Serialize) -> Vec<u8> {
    extend(Vec::new(), &value)
}

fn get<T: DeserializeOwned>(
    table: &impl ReadableTable<&'static str, &'static [u8]>,
    key: &str,
    name: &str,
) -> Result<Option<T>, redb::Error> {
    let parsed = table.get(key)?.map(|v| postcard::from_bytes(v.value()));
    parsed.transpose().map_err(|_| unreadable(name))
}
