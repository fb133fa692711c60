//! Log formats 4 and 5: the entries are rows of the database. They are written below feature level 3, so that a node
//! can go back to its previous release.

pub(super) mod journal;

use super::log_dir::LogDir;
use super::marker::Entries;
use super::meta::{Meta, committed_within, unreadable};
use super::{FILE, LOG, WriteOp};
use crate::format::level::FeatureLevel;
use crate::format::record::Record;
use crate::format::types::{LogId, log_index};
use crate::storage::damage;
use redb::Error::Corrupted;
use redb::{Database, ReadableDatabase, ReadableTable, StorageBackend};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use synod_wire::Hash;

pub(super) struct TableLog {
    dir: Arc<LogDir>,
    pub db: Arc<Database>,
    pub meta: Meta,
    pub last: Option<LogId>,
    /// The size of the rows. The file can be much larger.
    pub bytes: u64,
}

impl TableLog {
    /// Verifies every entry, and moves those of the journal into the table.
    pub(super) fn open(
        dir: Arc<LogDir>,
        mut db: Database,
        file: &dyn StorageBackend,
    ) -> Result<Self, redb::Error> {
        let meta = Meta::read(&db)?;
        let bytes = check_chain(&db, meta.first_hash(), &dir.path.join(FILE))?;
        damage::check_pages(&mut db)?;
        let (db, last) = (Arc::new(db), None);
        let mut log = Self {
            dir,
            db,
            meta,
            last,
            bytes,
        };
        let (last, hash) = log.newest()?.unzip();
        log.last = last;
        let journaled = journal::read(file, log.meta.epoch, hash.unwrap_or(Hash::ZERO))?;
        if !journaled.is_empty() {
            log.write(&[WriteOp::Append(journaled, Vec::new())], None)?;
        }
        Ok(log)
    }

    /// The last entry and its chain hash, even if it has been purged.
    pub(super) fn newest(&self) -> Result<Option<(LogId, Hash)>, redb::Error> {
        let log = self.db.begin_read()?.open_table(LOG)?;
        let last = log.last()?.map(|(_, row)| Record::parse(row.value()));
        let last = last.transpose().map_err(|_| unreadable("last entry"))?;
        Ok(last.map(|it| (it.id, it.hash)).or(self.meta.purged))
    }

    /// Stores the batch and the commit index in one transaction. Returns whether there was anything to store.
    pub(super) fn write(
        &mut self,
        batch: &[WriteOp],
        committed: Option<LogId>,
    ) -> Result<bool, redb::Error> {
        if batch.is_empty() && committed_within(committed, self.last) <= self.meta.committed {
            return Ok(false);
        }
        let (meta, last) = (&mut self.meta, &mut self.last);
        let (mut added, mut removed) = (0, 0);
        let mut remove = |row: &[u8]| {
            removed += row.len() as u64;
            false
        };
        self.dir.transact(&self.db, |txn| {
            let mut log = txn.open_table(LOG)?;
            for operation in batch {
                match operation {
                    WriteOp::Append(records, raised) => {
                        meta.levels.appended(raised);
                        for record in records {
                            let row = [&record.hash.0[..], &record.bytes[..]].concat();
                            log.insert(record.id.index, row.as_slice())?;
                            *last = Some(record.id);
                            added += row.len() as u64;
                        }
                    }
                    WriteOp::Level(level) => meta.levels.raise_floor(*level),
                    WriteOp::Vote(vote) => meta.vote = Some(*vote),
                    WriteOp::Truncate(after) => {
                        log.retain_in(log_index(*after).., |_, row| remove(row))?;
                        meta.levels.truncated(log_index(*after));
                        *last = *after;
                    }
                    WriteOp::Purge(upto, hash) => {
                        let held = log.get(upto.index)?.map(|it| Record::parse(it.value()));
                        let is_own = matches!(held, Some(Ok(record)) if record.id == *upto);
                        meta.levels.purged(upto.index, is_own);
                        log.retain_in(..=upto.index, |_, row| remove(row))?;
                        meta.purged = Some((*upto, *hash));
                        if last.is_none_or(|last| last.index <= upto.index) {
                            *last = Some(*upto);
                        }
                    }
                    WriteOp::Rewrite | WriteOp::Replace(_) | WriteOp::Close => {}
                }
            }
            meta.commit(committed, *last);
            // A new epoch invalidates what release 0.2.0 has left in the journal.
            meta.epoch += u64::from(meta.epoch > 0 || meta.levels.level() > FeatureLevel::V1);
            meta.write(txn, Entries::InTable, &self.dir.owner.layout)
        })?;
        self.bytes = (self.bytes + added).saturating_sub(removed);
        Ok(true)
    }
}

/// Stops after more than `bytes_max`. It checks each record against the one before it, if that is still there.
pub(super) fn read(
    db: &Database,
    range: Range<u64>,
    bytes_max: usize,
) -> Result<Vec<Record>, redb::Error> {
    let log = db.begin_read()?.open_table(LOG)?;
    let (mut records, mut bytes, mut before) = (Vec::new(), 0, None);
    for item in log.range(range.start.saturating_sub(1)..range.end)? {
        let record = Record::parse(item?.1.value()).map_err(Corrupted)?;
        if let Some(before) = before.replace(record.hash) {
            record.check(before).map_err(Corrupted)?;
        }
        if range.contains(&record.id.index) {
            bytes += record.bytes.len();
            records.push(record);
        }
        if bytes > bytes_max {
            break;
        }
    }
    Ok(records)
}

/// Verifies the chain hash of every record, and returns their size.
fn check_chain(db: &Database, mut before: Hash, path: &Path) -> Result<u64, redb::Error> {
    let mut bytes = 0;
    let log = db.begin_read()?.open_table(LOG)?;
    for item in log.iter()? {
        let (index, value) = item?;
        bytes += value.value().len() as u64;
        let record = Record::parse(value.value());
        match record.and_then(|record| record.check(before).map(|()| record.hash)) {
            Ok(hash) => before = hash,
            Err(why) => {
                let place = damage::place(path, value.value());
                let place = place.unwrap_or_else(|| format!("record {}", index.value()));
                return Err(Corrupted(format!("{place}: {why}")));
            }
        }
    }
    Ok(bytes)
}
