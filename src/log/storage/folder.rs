//! The file operations that snapshots and Merkle leaves need. Tests substitute a disk that loses unsynced data and
//! names when the power fails.

use std::fs::{File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

/// Files by their names.
pub trait Folder: Send + Sync {
    /// From this place on; none if there is no such name.
    fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn Read>>>;
    /// To be written; made if there is no such name.
    fn open(&self, name: &str) -> io::Result<Box<dyn Page>>;
    /// Whatever had the new name is gone.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Or there was none.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Every name is durable.
    fn sync(&self) -> io::Result<()>;
}

/// An open file.
pub trait Page {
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
        options.write(true).create(true).truncate(false);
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
}

impl Page for File {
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
