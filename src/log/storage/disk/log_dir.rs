//! The names of a log's files, and how they are created and removed.

use super::marker::{self, StoredLevels};
use super::{FILE, LOG, META, Options, Owner, SEGMENTS};
use crate::histogram::Timings;
use crate::runtime::spawn_background;
use crate::storage::damage::{self, OpenError};
use crate::storage::folder::{Folder, Page, RELEASE_BYTES};
use crate::storage::io_errors;
use crate::storage::space::{DiskSpace, lacks_descriptor};
use crate::util::lock;
use redb::Error::Corrupted;
use redb::{Database, ReadableTable, StorageBackend, WriteTransaction};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use synod_wire::{ClusterId, Hash, Token};
use tokio::time::Instant;

/// A database has this name until it is complete.
const DRAFT: &str = "log.redb.new";
const SEGMENT_PREFIX: &str = "segment.";
const RESERVE_BYTES: u64 = 1 << 20;

pub(super) struct LogDir {
    pub folder: Arc<dyn Folder>,
    /// For messages.
    pub path: PathBuf,
    pub owner: Owner,
    pub options: Options,
    pub space: Arc<DiskSpace>,
    pub timings: Arc<Mutex<Timings>>,
    /// The last transaction of the manifest. The lock is held while the file changes.
    pub manifest_epoch: Mutex<u64>,
}

pub(super) fn segment_name(number: u64) -> String {
    format!("{SEGMENT_PREFIX}{number:08}")
}

pub(super) fn is_segment(name: &str) -> bool {
    name.starts_with(SEGMENT_PREFIX)
}

/// Whether the file holds entries, or lists those that do.
pub(crate) fn is_log_file(name: &str) -> bool {
    [FILE, DRAFT].contains(&name) || is_segment(name)
}

impl LogDir {
    pub(super) fn new(
        folder: Arc<dyn Folder>,
        path: &Path,
        owner: &Owner,
        options: Options,
    ) -> Self {
        Self {
            folder: io_errors::filtered(folder),
            path: path.to_owned(),
            owner: owner.clone(),
            options,
            space: Arc::default(),
            timings: Arc::default(),
            manifest_epoch: Mutex::default(),
        }
    }

    /// The numbers of the segment files that exist.
    pub(super) fn segment_numbers(&self) -> io::Result<Vec<u64>> {
        let number = |name: &String| {
            let number = name.strip_prefix(SEGMENT_PREFIX)?.parse().ok()?;
            (segment_name(number) == *name).then_some(number)
        };
        Ok(self.folder.names()?.iter().filter_map(number).collect())
    }

    /// Opens and locks the database, which it creates for a new log. Also returns the file under it.
    pub(super) fn open_database(&self) -> Result<(Database, Arc<dyn StorageBackend>), redb::Error> {
        let exists = self.folder.names()?.iter().any(|name| name == FILE);
        let is_empty = !exists || self.folder.open(FILE)?.size()? == 0;
        if is_empty && !self.segment_numbers()?.is_empty() {
            let what = "the log file is missing or empty, although there are segments";
            return Err(Corrupted(what.to_owned()));
        }
        if !exists {
            let created = self.create_draft()?;
            self.publish_draft()?;
            return Ok(created);
        }
        let file = self.folder.backend(FILE)?;
        let db = self.space.database(Arc::clone(&file))?;
        self.remove_draft()?;
        // A process that was killed may have left a rename that is not durable.
        self.folder.sync()?;
        Ok((db, file))
    }

    /// An empty database that has its owner.
    pub(super) fn create_draft(&self) -> Result<(Database, Arc<dyn StorageBackend>), redb::Error> {
        self.remove_draft()?;
        let file = self.folder.backend(DRAFT)?;
        let db = self.space.database(Arc::clone(&file))?;
        self.claim(&db)?;
        Ok((db, file))
    }

    /// After an error, either file may be the log's database at the next start.
    pub(super) fn publish_draft(&self) -> io::Result<()> {
        self.space.patiently(|| self.folder.rename(DRAFT, FILE))?;
        self.sync_names(&self.space)
    }

    /// It may wait to open the directory, but never repeats a sync that has failed.
    pub(super) fn sync_names(&self, space: &DiskSpace) -> io::Result<()> {
        space.patiently(|| match self.folder.sync() {
            Err(why) if lacks_descriptor(&why) => Err(why),
            synced => Ok(synced),
        })?
    }

    /// Fails unless a copy of this size leaves room for the manifest.
    pub(super) fn check_space(&self, bytes: u64) -> io::Result<()> {
        let needed = bytes + RESERVE_BYTES;
        match self.folder.free_bytes() {
            Some(free) if free < needed => Err(io::Error::other(format!(
                "the copy needs {needed} bytes of disk space, and {free} are free"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    pub(super) fn remove_draft(&self) -> io::Result<()> {
        self.folder.remove(DRAFT)
    }

    /// Makes a change to the database atomically, with one sync.
    pub(super) fn transact(
        &self,
        db: &Database,
        change: impl FnOnce(&WriteTransaction) -> Result<(), redb::Error>,
    ) -> Result<(), redb::Error> {
        let (began, txn) = (Instant::now(), db.begin_write()?);
        change(&txn)?;
        txn.commit()?;
        lock(&self.timings).transactions.record(began.elapsed());
        Ok(())
    }

    /// Refuses the database of another node, program or version.
    pub(super) fn check_owner(&self, db: &Database) -> Result<marker::Entries, OpenError> {
        let (path, owner) = (self.path.join(FILE), &self.owner);
        let (format, found) = self.claim(db).map_err(|why| damage::told(&path, why))?;
        let entries = marker::check(&path, &format, owner.highest, &owner.layout)?;
        if found == owner.id() {
            return Ok(entries);
        }
        let damaged = || damage::told(&path, Corrupted("no owner".to_owned()));
        let (found_cluster, found_token) = found.split_first_chunk::<32>().ok_or_else(damaged)?;
        let found_token = u64::from_be_bytes(found_token.try_into().map_err(|_| damaged())?);
        Err(OpenError::Foreign {
            path,
            cluster: owner.cluster,
            token: owner.token,
            found_cluster: ClusterId(Hash(*found_cluster)),
            found_token: Token(found_token),
        })
    }

    /// Returns the database's format and owner. A new one gets ours first.
    fn claim(&self, db: &Database) -> Result<(Vec<u8>, Vec<u8>), redb::Error> {
        let txn = db.begin_write()?;
        let found = {
            let mut meta = txn.open_table(META)?;
            txn.open_table(LOG)?;
            let format = meta.get("format")?.map(|v| v.value().to_vec());
            let old = meta.get("owner")?.map(|v| v.value().to_vec());
            if format.is_none() && old.is_none() {
                let format = StoredLevels::default().marker(&self.owner.layout);
                txn.open_table(SEGMENTS)?;
                meta.insert("format", format.as_slice())?;
                meta.insert("owner", self.owner.id().as_slice())?;
                (format, self.owner.id())
            } else {
                (format.unwrap_or_default(), old.unwrap_or_default())
            }
        };
        txn.commit()?;
        Ok(found)
    }
}

/// Closes deleted files on another thread, because the file system frees their blocks then.
pub(super) fn free(files: Vec<Arc<dyn Page>>) {
    if files.is_empty() {
        return;
    }
    // If the thread cannot start, the files are closed here.
    let _ = spawn_background("log-free", move || {
        for file in files {
            let has_reader = Arc::strong_count(&file) > 1;
            if !has_reader && file.size().is_ok_and(|size| size > RELEASE_BYTES) {
                // After a failure, closing the file still frees it.
                let _ = file.release();
            }
        }
    });
}
