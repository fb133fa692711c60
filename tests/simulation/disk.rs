//! A disk in memory. A power loss keeps what was synced, and a random part of the rest.

use crate::scheduler::chance;
use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::sync::{Arc, Mutex};
use synod_log::storage::folder::{Folder, Page};

#[derive(Default)]
pub struct Disk {
    names: Mutex<BTreeMap<String, File>>,
    synced_names: Mutex<BTreeMap<String, File>>,
    pub marks: Mutex<Marks>,
}

/// What the node's data directory records beside the log.
#[derive(Clone, Copy, Default)]
pub struct Marks {
    /// The node registered before the first election, and has had no log since.
    pub is_founding: bool,
    /// The log was lost, and the node has not caught up since.
    pub is_refilling: bool,
    /// A scenario has damaged a file. On any other disk, a node must never find damage.
    pub was_damaged: bool,
    /// There is room for appends, but not for a snapshot or a copy of the log.
    pub is_nearly_full: bool,
}

#[derive(Clone, Debug, Default)]
pub struct File(Arc<Mutex<Content>>);

#[derive(Debug, Default)]
struct Content {
    current: Vec<u8>,
    synced: Vec<u8>,
    unsynced: Vec<Change>,
}

#[derive(Debug)]
enum Change {
    Write(usize, Vec<u8>),
    Resize(usize),
}

impl Change {
    fn apply(&self, file: &mut Vec<u8>) {
        // `Vec::resize` is slow in an unoptimised build.
        let mut grow = |len: usize| file.append(&mut vec![0; len.saturating_sub(file.len())]);
        match self {
            Self::Resize(len) => {
                grow(*len);
                file.truncate(*len);
            }
            Self::Write(at, bytes) => {
                grow(at + bytes.len());
                file[*at..][..bytes.len()].copy_from_slice(bytes);
            }
        }
    }
}

impl Disk {
    pub fn file(&self, name: &str) -> File {
        self.names
            .lock()
            .unwrap()
            .entry(name.to_owned())
            .or_default()
            .clone()
    }

    pub fn has(&self, name: &str) -> bool {
        self.names.lock().unwrap().contains_key(name)
    }

    /// A separate disk, with what this one would hold if the power failed now.
    pub fn image(&self) -> Arc<Self> {
        let names = if chance(50) {
            &self.names
        } else {
            &self.synced_names
        };
        let mut names = names.lock().unwrap().clone();
        names.values_mut().for_each(|file| *file = file.image());
        Arc::new(Self {
            names: names.clone().into(),
            synced_names: names.into(),
            marks: Mutex::new(*self.marks.lock().unwrap()),
        })
    }
}

impl File {
    fn image(&self) -> Self {
        let content = self.0.lock().unwrap();
        let mut synced = content.synced.clone();
        for change in content.unsynced.iter().filter(|_| chance(50)) {
            change.apply(&mut synced);
        }
        let (current, unsynced) = (synced.clone(), Vec::new());
        Self(Arc::new(Mutex::new(Content {
            current,
            synced,
            unsynced,
        })))
    }

    fn change(&self, change: Change) -> io::Result<()> {
        let mut content = self.0.lock().unwrap();
        change.apply(&mut content.current);
        content.unsynced.push(change);
        Ok(())
    }
}

impl Folder for Disk {
    fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn Read>>> {
        Ok(self.names.lock().unwrap().get(name).map(|file| {
            let mut reader = Cursor::new(file.0.lock().unwrap().current.clone());
            reader.set_position(from);
            Box::new(reader) as Box<dyn Read>
        }))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Page>> {
        match name == "snapshot.new" && self.free_bytes().is_some() {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(Box::new(self.file(name))),
        }
    }

    fn free_bytes(&self) -> Option<u64> {
        self.marks.lock().unwrap().is_nearly_full.then_some(0)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(self.names.lock().unwrap().keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut names = self.names.lock().unwrap();
        let file = names.remove(from).ok_or(io::ErrorKind::NotFound)?;
        names.insert(to.to_owned(), file);
        Ok(())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.names.lock().unwrap().remove(name);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        *self.synced_names.lock().unwrap() = self.names.lock().unwrap().clone();
        Ok(())
    }
}

impl Page for File {
    fn size(&self) -> io::Result<u64> {
        Ok(self.0.lock().unwrap().current.len() as u64)
    }

    fn get(&self, at: u64, bytes: &mut [u8]) -> io::Result<()> {
        let content = self.0.lock().unwrap();
        content
            .current
            .get(at as usize..)
            .unwrap_or_default()
            .read_exact(bytes)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Change::Resize(len as usize))
    }

    fn put(&self, at: u64, bytes: &[u8]) -> io::Result<()> {
        self.change(Change::Write(at as usize, bytes.to_vec()))
    }

    fn sync(&self) -> io::Result<()> {
        let Content {
            synced, unsynced, ..
        } = &mut *self.0.lock().unwrap();
        unsynced.drain(..).for_each(|change| change.apply(synced));
        Ok(())
    }
}
