//! The file operations that the log, snapshots and Merkle leaves need. Tests substitute a disk that loses unsynced data
//! and names when the power fails.

use redb::backends::FileBackend;
use redb::{BackendError, StorageBackend};
use rustix::fs::Advice;
use std::fmt;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice, Read, Seek, SeekFrom};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// A deleted file shrinks by this much at a time, with a pause after each step.
pub(super) const RELEASE_BYTES: u64 = 8 << 20;
const RELEASE_PAUSE: Duration = Duration::from_millis(10);

/// A directory of named files.
pub trait Folder: Send + Sync {
    /// Reads a file from offset `from` on. `None` if it does not exist.
    fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn Read>>>;
    /// Opens a file for reading and writing, and creates it if it is missing.
    fn open(&self, name: &str) -> io::Result<Box<dyn Page>>;
    /// Renames a file, replacing any file with the new name.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Removes a file if it exists.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Makes all names durable.
    fn sync(&self) -> io::Result<()>;
    /// The names of all files.
    fn names(&self) -> io::Result<Vec<String>> {
        Err(io::ErrorKind::Unsupported.into())
    }
    /// As [`Self::open`], for a database.
    fn backend(&self, name: &str) -> Result<Arc<dyn StorageBackend>, redb::Error> {
        Ok(Arc::new(PageBackend(self.open(name)?)))
    }
    /// The free disk space, if it is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
    /// The length of a file, if it is known. Unlike [`Self::open`], it never creates one.
    fn file_bytes(&self, _name: &str) -> Option<u64> {
        None
    }
}

/// An open file.
pub trait Page: Send + Sync {
    /// The length of the file.
    fn size(&self) -> io::Result<u64>;
    /// Fills `bytes` from an offset.
    fn get(&self, at: u64, bytes: &mut [u8]) -> io::Result<()>;
    /// Frees a deleted file in steps, because the file system delays other syncs while it frees a large one.
    fn release(&self) -> io::Result<()> {
        Ok(())
    }
    /// Says that these synced bytes will not be read soon, so the page cache can reuse their memory.
    fn uncache(&self, _at: u64, _len: u64) {}
    /// Empties the file.
    fn clear(&self) -> io::Result<()> {
        self.set_len(0)
    }
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Writes all of `bytes` at an offset.
    fn put(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// As [`Self::put`], for several buffers in a row.
    fn put_all(&self, at: u64, parts: &[IoSlice]) -> io::Result<()> {
        self.put(at, &Vec::from_iter(parts.iter().map(|it| &**it)).concat())
    }
    /// Makes the content durable.
    fn sync(&self) -> io::Result<()>;
    /// As [`Self::sync`], without the file's timestamps.
    fn sync_data(&self) -> io::Result<()> {
        self.sync()
    }
}

/// A directory.
pub struct Directory(pub PathBuf);

impl Directory {
    fn file(&self, name: &str) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        options.open(self.0.join(name))
    }
}

impl Folder for Directory {
    fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn Read>>> {
        let mut file = match File::open(self.0.join(name)) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        file.seek(SeekFrom::Start(from))?;
        Ok(Some(Box::new(file)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Page>> {
        Ok(Box::new(self.file(name)?))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        let files = std::fs::read_dir(&self.0)?;
        files
            .map(|file| Ok(file?.file_name().to_string_lossy().into_owned()))
            .collect()
    }

    /// redb's own backend locks the file.
    fn backend(&self, name: &str) -> Result<Arc<dyn StorageBackend>, redb::Error> {
        Ok(Arc::new(FileBackend::new(self.file(name)?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.0.join(from), self.0.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match std::fs::remove_file(self.0.join(name)) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
            done => done,
        }
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.0)?.sync_all()
    }

    fn free_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(&self.0).ok()?;
        (disk.f_blocks > 0).then(|| disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    fn file_bytes(&self, name: &str) -> Option<u64> {
        Some(std::fs::metadata(self.0.join(name)).ok()?.len())
    }
}

impl Page for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn get(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(bytes, at)
    }

    fn release(&self) -> io::Result<()> {
        let metadata = self.metadata()?;
        // An operator's hard link still needs the content.
        if metadata.nlink() > 0 {
            return Ok(());
        }
        for step in (0..metadata.len().div_ceil(RELEASE_BYTES)).rev() {
            self.set_len(step * RELEASE_BYTES)?;
            self.sync_all()?;
            std::thread::sleep(RELEASE_PAUSE);
        }
        Ok(())
    }

    fn uncache(&self, at: u64, len: u64) {
        let _ = rustix::fs::fadvise(self, at, NonZeroU64::new(len), Advice::DontNeed);
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        File::set_len(self, len)
    }

    fn put_all(&self, mut at: u64, parts: &[IoSlice]) -> io::Result<()> {
        let mut rest = &mut parts.to_vec()[..];
        IoSlice::advance_slices(&mut rest, 0);
        while !rest.is_empty() {
            let written = rustix::io::retry_on_intr(|| rustix::io::pwritev(self, rest, at))?;
            if written == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            at += written as u64;
            IoSlice::advance_slices(&mut rest, written);
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        File::sync_data(self)
    }

    fn put(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_all()
    }
}

struct PageBackend(Box<dyn Page>);

impl fmt::Debug for PageBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PageBackend")
    }
}

impl StorageBackend for PageBackend {
    fn len(&self) -> Result<u64, BackendError> {
        Ok(self.0.size()?)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        Ok(self.0.get(offset, out)?)
    }

    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        Ok(self.0.set_len(len)?)
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        Ok(self.0.sync_data()?)
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        Ok(self.0.put(offset, data)?)
    }
}
