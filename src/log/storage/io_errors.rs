//! Keeps I/O errors from passing for damage, which costs a node its vote. A read counts only if it fails again and
//! again, and a failed write or sync never does.

use super::damage::is_damage;
use super::folder::{Folder, Page};
use redb::StorageBackend;
use std::io::{self, IoSlice, Read};
use std::sync::Arc;
use std::time::Duration;

const RETRIES: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(30);

/// It blocks between the attempts.
pub(super) fn reading<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..RETRIES {
        match read() {
            Err(why) if why.raw_os_error().is_some() && is_damage(&why) => {
                std::thread::sleep(RETRY_PAUSE)
            }
            done => return done,
        }
    }
    read()
}

/// Keeps the message, and hides the code that [`is_damage`] looks for.
pub(super) fn writing(done: io::Result<()>) -> io::Result<()> {
    done.map_err(|why| match is_damage(&why) {
        true => io::Error::other(why.to_string()),
        false => why,
    })
}

/// Applies these rules to a folder and its files. `DiskSpace::database` applies them to a database.
pub(crate) fn filtered(folder: Arc<dyn Folder>) -> Arc<dyn Folder> {
    Arc::new(Filtered(folder))
}

struct Filtered<T>(T);

impl Folder for Filtered<Arc<dyn Folder>> {
    fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn Read>>> {
        let file = reading(|| self.0.read(name, from))?;
        Ok(file.map(|it| Box::new(Filtered(it)) as Box<dyn Read>))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Page>> {
        Ok(Box::new(Filtered(reading(|| self.0.open(name))?)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        writing(self.0.rename(from, to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        writing(self.0.remove(name))
    }

    fn sync(&self) -> io::Result<()> {
        writing(self.0.sync())
    }

    fn names(&self) -> io::Result<Vec<String>> {
        reading(|| self.0.names())
    }

    fn backend(&self, name: &str) -> Result<Arc<dyn StorageBackend>, redb::Error> {
        reading(|| match self.0.backend(name) {
            Err(redb::Error::Io(why)) => Err(why),
            opened => Ok(opened),
        })?
    }

    fn free_bytes(&self) -> Option<u64> {
        self.0.free_bytes()
    }

    fn file_bytes(&self, name: &str) -> Option<u64> {
        self.0.file_bytes(name)
    }
}

impl Read for Filtered<Box<dyn Read>> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        reading(|| self.0.read(bytes))
    }
}

impl Page for Filtered<Box<dyn Page>> {
    fn uncache(&self, at: u64, len: u64) {
        self.0.uncache(at, len);
    }

    fn size(&self) -> io::Result<u64> {
        reading(|| self.0.size())
    }

    fn get(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        reading(|| self.0.get(at, bytes))
    }

    fn release(&self) -> io::Result<()> {
        writing(self.0.release())
    }

    fn clear(&self) -> io::Result<()> {
        writing(self.0.clear())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        writing(self.0.set_len(len))
    }

    fn put(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        writing(self.0.put(at, bytes))
    }

    fn put_all(&self, at: u64, parts: &[IoSlice]) -> io::Result<()> {
        writing(self.0.put_all(at, parts))
    }

    fn sync(&self) -> io::Result<()> {
        writing(self.0.sync())
    }

    fn sync_data(&self) -> io::Result<()> {
        writing(self.0.sync_data())
    }
}
