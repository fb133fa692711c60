//! The file operations that snapshots and Merkle leaves need. Tests substitute a disk that loses unsynced data and
//! names when the power fails.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;
use std::time::Duration;

/// A deleted file shrinks by this much at a time, with a pause after each step.
const RELEASE_BYTES: u64 = 8 << 20;
const RELEASE_PAUSE: Duration = Duration::from_millis(10);

/// Files by their names.
pub trait Folder: Send + Sync {
    /// From this place on; none if there is no such name.
    fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn Read>>>;
    /// Opens a file for reading and writing, and creates it if it is missing.
    fn open(&self, name: &str) -> io::Result<Box<dyn Page>>;
    /// Whatever had the new name is gone.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Or there was none.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Every name is durable.
    fn sync(&self) -> io::Result<()>;
    /// The free disk space, if it is known.
    fn free_bytes(&self) -> Option<u64> {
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
    /// Nothing is in it any more.
    fn clear(&self) -> io::Result<()>;
    /// Bytes at a place, all of them.
    fn put(&self, at: u64, bytes: &[u8]) -> io::Result<()>;
    /// Every byte is durable.
    fn sync(&self) -> io::Result<()>;
}

/// A directory.
pub struct Directory(pub PathBuf);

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
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false);
        Ok(Box::new(options.open(self.0.join(name))?))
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

    fn clear(&self) -> io::Result<()> {
        self.set_len(0)
    }

    fn put(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, at)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_all()
    }
}
