//! Reads log formats 4 and 5, in which the entries are rows of the database. Releases up to 0.5.0 wrote them below
//! feature level 3.

#[cfg(test)]
pub(super) mod fixture;
pub(super) mod journal;

use super::LOG;
use super::meta::{Meta, unreadable};
use crate::format::record::Record;
use crate::format::types::LogId;
use crate::storage::damage;
use redb::Error::Corrupted;
use redb::{Database, ReadableDatabase, ReadableTable, StorageBackend};
use std::path::Path;
use synod_wire::Hash;

pub(super) struct TableLog {
    db: Database,
    /// The entries that follow the last row.
    journal: Vec<Record>,
    pub meta: Meta,
    /// The last entry and its chain hash, even if it has been purged.
    pub newest: Option<(LogId, Hash)>,
    /// The size of the rows. The file can be much larger.
    pub bytes: u64,
}

impl TableLog {
    /// Verifies every entry. `file` is the file under `db`, and `path` is for messages.
    pub(super) fn open(
        mut db: Database,
        file: &dyn StorageBackend,
        path: &Path,
    ) -> Result<Self, redb::Error> {
        let meta = Meta::read(&db)?;
        let bytes = check_chain(&db, meta.first_hash(), path)?;
        damage::check_pages(&mut db)?;
        let last = last_row(&db)?.map(|it| (it.id, it.hash)).or(meta.purged);
        let journal = journal::read(file, meta.epoch, last.map_or(Hash::ZERO, |(_, hash)| hash))?;
        Ok(Self {
            newest: journal.last().map(|it| (it.id, it.hash)).or(last),
            db,
            journal,
            meta,
            bytes,
        })
    }

    /// Reads the entries from `start` on, and stops after more than `bytes_max`. It checks each one against the one
    /// before it, so the caller must check only the first.
    pub(super) fn read(&self, start: u64, bytes_max: usize) -> Result<Vec<Record>, redb::Error> {
        let log = self.db.begin_read()?.open_table(LOG)?;
        let rows = log.range(start..)?;
        let rows = rows.map(|row| Record::parse(row?.1.value()).map_err(Corrupted));
        let journal = self.journal.iter().filter(|it| it.id.index >= start);
        let (mut records, mut bytes) = (Vec::<Record>::new(), 0);
        for record in rows.chain(journal.cloned().map(Ok)) {
            let record = record?;
            if let Some(before) = records.last() {
                record.check(before.hash).map_err(Corrupted)?;
            }
            bytes += record.bytes.len();
            records.push(record);
            if bytes > bytes_max {
                break;
            }
        }
        Ok(records)
    }
}

fn last_row(db: &Database) -> Result<Option<Record>, redb::Error> {
    let log = db.begin_read()?.open_table(LOG)?;
    let last = log.last()?.map(|(_, row)| Record::parse(row.value()));
    last.transpose().map_err(|_| unreadable("last entry"))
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
