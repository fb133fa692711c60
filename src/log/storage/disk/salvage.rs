//! Copies the readable entries of a damaged log into a new one. It trusts neither the manifest nor the order of the
//! files, and follows the chain hashes from the snapshot until an entry is missing.
//!
//! The result is a log that this node had at some time. It has no commit index, so the next leader decides what stays.

use super::log_dir::{LogDir, is_segment};
use super::meta::Meta;
use super::segment::{HEADER_LEN, Span};
use super::segment_log::SegmentLog;
use super::{FILE, LOG, Options, Owner, WriteOp, store};
use crate::format::level::FeatureLevel;
use crate::format::record::Record;
use crate::format::types::{LogEntry, LogId, Payload, Vote, log_index};
use crate::storage::damage::{self, OpenError, is_damage};
use crate::storage::folder::{Folder, Page};
use redb::ReadableDatabase as _;
use std::collections::BTreeMap;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::Arc;
use synod_wire::Hash;

pub(crate) struct Salvage {
    /// What the names of the damaged files begin with.
    pub prefix: String,
    /// The last entry of the snapshot, and its chain hash.
    pub base: Option<(LogId, Hash)>,
    /// The feature level of the snapshot.
    pub level: FeatureLevel,
}

/// Where a record with a valid header is.
struct Place {
    /// Of two entries that continue the chain, the later one has replaced the other.
    epoch: u64,
    file: Arc<dyn Page>,
    offset: u64,
    len: u64,
    hash: Hash,
}

/// The new log.
struct Copy {
    dir: Arc<LogDir>,
    log: SegmentLog,
    newest: Option<(LogId, Hash)>,
    batch: Vec<Record>,
    batch_bytes: usize,
    /// The vote in the old database, if all its pages are intact.
    vote: Option<Vote>,
}

impl Salvage {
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
            vote: None,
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
        let mut segments = Vec::new();
        for name in copy.dir.folder.names()? {
            match name.strip_prefix(&self.prefix) {
                Some(FILE) => copy_table(copy, &name)?,
                Some(old) if is_segment(old) => segments.push(name),
                Some(_) | None => {}
            }
        }
        copy_segments(copy, &segments)?;
        copy.flush()?;
        // No token has the id 0, so this vote helps no candidate.
        let least = copy.newest.map(|(last, _)| Vote {
            term: last.term,
            voted_for: 0,
            committed: false,
        });
        // The node must go on rejecting the leaders that its vote has replaced.
        let vote = least.into_iter().chain(copy.vote).max_by_key(|it| it.term);
        vote.map_or(Ok(()), |it| copy.write(WriteOp::Vote(it)))
    }
}

impl Copy {
    fn next_index(&self) -> u64 {
        log_index(self.newest.map(|(id, _)| id))
    }

    /// The record, if it is the next entry.
    fn check(&self, bytes: &[u8], hash: Hash) -> Option<Record> {
        let id = postcard::from_bytes::<LogId>(bytes).ok()?;
        let before = self.newest.map_or(Hash::ZERO, |(_, hash)| hash);
        let record = Record::new(before, id, bytes.to_vec().into());
        (record.hash == hash && id.index == self.next_index()).then_some(record)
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
            let Some(record) = parsed.and_then(|it| copy.check(&it.bytes, it.hash)) else {
                break;
            };
            written = copy.push(record);
            if written.is_err() {
                break;
            }
        }
        drop(table);
        damage::check_pages(&mut db)?;
        copy.vote = Meta::read(&db)?.vote;
        Ok(())
    };
    // redb panics on inconsistent pages. The rows up to there are copied.
    match catch_unwind(AssertUnwindSafe(read)) {
        Ok(Err(redb::Error::Io(why))) if !is_damage(&why) => Err(why.into()),
        Ok(_) | Err(_) => written,
    }
}

fn copy_segments(copy: &mut Copy, names: &[String]) -> Result<(), redb::Error> {
    let mut places = BTreeMap::<u64, Vec<Place>>::new();
    for name in names {
        find_records(&copy.dir.folder.open(name)?.into(), &mut places)?;
    }
    while let Some(mut candidates) = places.remove(&copy.next_index()) {
        candidates.sort_by_key(|it| it.epoch);
        while let Some(place) = candidates.pop() {
            let bytes = Span::read(&*place.file, place.offset..place.offset + place.len)?.bytes;
            if let Some(record) = copy.check(&bytes, place.hash) {
                copy.push(record)?;
                break;
            }
        }
    }
    Ok(())
}

/// Adds the records of one segment, by index. After an invalid header it searches for the next valid one.
fn find_records(file: &Arc<dyn Page>, places: &mut BTreeMap<u64, Vec<Place>>) -> io::Result<()> {
    for found in Span::read(&**file, 0..file.size()?)?.records(None) {
        if let Some(id) = found.id() {
            places.entry(id.index).or_default().push(Place {
                epoch: found.header.epoch,
                file: Arc::clone(file),
                offset: found.offset + HEADER_LEN as u64,
                len: found.header.len,
                hash: found.header.hash,
            });
        }
    }
    Ok(())
}
