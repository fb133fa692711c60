//! Copies the readable entries of a damaged log into a new one. It trusts neither the manifest nor the order of the
//! files, and follows the chain hashes from the snapshot until an entry is missing.
//!
//! The result is a log that this node had at some time. The next leader decides about the entries that are
//! not known to be committed.

use super::log_dir::LogDir;
use super::meta::Meta;
use super::remains::{Remains, after};
use super::segment_log::SegmentLog;
use super::{FILE, LOG, Options, Owner, WriteOp, store};
use crate::format::level::FeatureLevel;
use crate::format::record::Record;
use crate::format::types::{LogEntry, LogId, Payload, Vote, log_index};
use crate::storage::damage::{self, OpenError, is_damage};
use crate::storage::folder::Folder;
use crate::storage::quarantine::KeptSet;
use redb::{ReadableDatabase as _, ReadableTable as _};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use synod_wire::Hash;

pub(crate) struct Salvage<'a> {
    pub set: KeptSet,
    /// The entries in the set's segments.
    pub remains: &'a Remains,
    /// The last entry of the snapshot, and its chain hash.
    pub base: Option<(LogId, Hash)>,
    /// The feature level of the snapshot.
    pub level: FeatureLevel,
}

/// The new log.
struct Copy {
    dir: Arc<LogDir>,
    log: SegmentLog,
    newest: Option<(LogId, Hash)>,
    batch: Vec<Record>,
    batch_bytes: usize,
    /// The content of the old database, if all its pages are intact.
    old: Meta,
}

impl Salvage<'_> {
    /// The directory must have no log. Returns the length of the new one.
    pub(crate) fn run(
        &self,
        folder: Arc<dyn Folder>,
        path: &Path,
        owner: &Owner,
        options: Options,
    ) -> Result<u64, OpenError> {
        let dir = Arc::new(LogDir::new(folder, path, owner, options));
        let mut copy = Copy {
            log: store::open(&dir)?,
            dir,
            newest: self.base,
            batch: Vec::new(),
            batch_bytes: 0,
            old: Meta::default(),
        };
        self.fill(&mut copy)
            .map_err(|why| damage::told(&path.join(FILE), why))?;
        Ok(copy.next_index())
    }

    fn fill(&self, copy: &mut Copy) -> Result<(), redb::Error> {
        if let Some((last, hash)) = self.base {
            copy.write(WriteOp::Level(self.level))?;
            copy.write(WriteOp::Purge(last, hash))?;
        }
        let manifest = self.set.prefix() + FILE;
        if copy.dir.folder.names()?.contains(&manifest) {
            copy_table(copy, &manifest)?;
        }
        let (committed, mut held) = (self.remains.committed.max(copy.old.committed), None);
        while let Some(record) = self.remains.get(after(copy.newest))? {
            // An entry of an earlier term may be one that was replaced.
            if committed.is_some_and(|it| it.term == record.id.term && record.id <= it) {
                held = Some(record.id);
            }
            copy.push(record)?;
        }
        copy.flush()?;
        // The level decides whether a damaged disk votes in a cold start, and its entry may be among the lost ones.
        if copy.old.levels.level() > copy.log.meta.levels.level() {
            copy.write(WriteOp::Level(copy.old.levels.level()))?;
        }
        copy.log.write(&[], held)?;
        self.set.store_committed(&*copy.dir.folder, committed)?;
        let least = copy.newest.map(|(last, _)| Vote::for_nobody(last.term));
        // The node must go on rejecting the leaders that its vote has replaced.
        let vote = least
            .into_iter()
            .chain(copy.old.vote)
            .max_by_key(|it| it.term);
        vote.map_or(Ok(()), |it| copy.write(WriteOp::Vote(it)))
    }
}

impl Copy {
    fn next_index(&self) -> u64 {
        log_index(self.newest.map(|(id, _)| id))
    }

    fn push(&mut self, record: Record) -> Result<(), redb::Error> {
        self.newest = Some((record.id, record.hash));
        self.batch_bytes += record.bytes.len();
        self.batch.push(record);
        match self.batch_bytes >= self.dir.options.copy_bytes() {
            true => self.flush(),
            false => Ok(()),
        }
    }

    fn flush(&mut self) -> Result<(), redb::Error> {
        let records = std::mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let raised = |record: &Record| match postcard::from_bytes::<LogEntry>(&record.bytes) {
            Ok(LogEntry {
                payload: Payload::Normal(entry),
                ..
            }) => Some((record.id, entry.raise_level()?.level)),
            Ok(_) | Err(_) => None,
        };
        let levels = records.iter().filter_map(raised).collect();
        self.write(WriteOp::Append(records, levels))
    }

    fn write(&mut self, operation: WriteOp) -> Result<(), redb::Error> {
        self.log.write(&[operation], None).map(drop)
    }
}

/// Reads the vote from the database, and in log formats 4 and 5 also the entries.
fn copy_table(copy: &mut Copy, name: &str) -> Result<(), redb::Error> {
    let (file, space) = (copy.dir.folder.backend(name)?, Arc::clone(&copy.dir.space));
    let mut written = Ok(());
    let read = || -> Result<(), redb::Error> {
        let mut db = space.database(file)?;
        let table = db.begin_read()?.open_table(LOG)?;
        for row in table.range(copy.next_index()..)? {
            let parsed = Record::parse(row?.1.value()).ok();
            let verify = |it: Record| Record::verified(after(copy.newest), it.bytes, it.hash);
            let Some(record) = parsed.and_then(verify) else {
                break;
            };
            written = copy.push(record);
            if written.is_err() {
                break;
            }
        }
        drop(table);
        damage::check_pages(&mut db)?;
        copy.old = Meta::read(&db)?;
        Ok(())
    };
    // redb panics on inconsistent pages. The rows up to there are copied.
    match catch_unwind(AssertUnwindSafe(read)) {
        Ok(Err(redb::Error::Io(why))) if !is_damage(&why) => Err(why.into()),
        Ok(_) | Err(_) => written,
    }
}
