//! A disk that loses power. Each write that was not synced survives, is torn or is lost. A name that was not synced may
//! revert, whatever its file holds by then.

mod copies;
mod damage;
mod formats;
mod hung;
mod log;
mod migration;
mod model;
mod newcomer;
mod partial;
mod pruning;
mod repair;
mod whole;

use crate::files::Files;
use crate::snapshot::Snapshots;
use crate::storage::disk::{Disk, FILE, Options};
use crate::storage::folder::{Folder, Page};
use crate::storage::{LogStore, OpenError};
use crate::tests::{app::application, owner};
use crate::util::lock;
use std::collections::BTreeMap;
use std::io::{self, Cursor, Read};
use std::path::Path;
use std::sync::{Arc, Mutex};
use synod_wire::Token;

const SHORT_SEGMENTS: Options = Options {
    segment_bytes: 4_096,
    verified_bytes: 32 << 10,
};

/// One file's bytes.
#[derive(Clone, Debug, Default)]
struct Bytes {
    flushed: Vec<u8>,
    seen: Vec<u8>,
    cached: Vec<Write>,
    /// A read that includes this offset fails with `EIO`.
    bad_at: Option<u64>,
}

#[derive(Clone, Debug)]
enum Write {
    Put(usize, Vec<u8>),
    Len(usize),
}

impl Write {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Self::Put(at, data) => {
                let end = at + data.len();
                set_len(bytes, bytes.len().max(end));
                bytes[*at..end].copy_from_slice(data);
            }
            Self::Len(len) => set_len(bytes, *len),
        }
    }
}

/// `resize` works byte by byte in an unoptimised build.
fn set_len(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    let missing = vec![0; len - bytes.len()];
    bytes.extend_from_slice(&missing);
}

impl Bytes {
    fn of(flushed: Vec<u8>) -> Self {
        let (seen, cached) = (flushed.clone(), Vec::new());
        Self {
            flushed,
            seen,
            cached,
            bad_at: None,
        }
    }

    fn write(&mut self, write: Write) {
        write.apply(&mut self.seen);
        self.cached.push(write);
    }

    fn flush(&mut self) {
        let cached = std::mem::take(&mut self.cached);
        cached.iter().for_each(|w| w.apply(&mut self.flushed));
    }

    fn after_the_failure(&self, rng: &mut TestRng) -> Self {
        let mut bytes = self.flushed.clone();
        for write in &self.cached {
            match (rng.roll() % 3, write) {
                (0, _) => {}
                (1, Write::Put(at, data)) => {
                    Write::Put(*at, data[..data.len() / 2].to_vec()).apply(&mut bytes);
                }
                (_, write) => write.apply(&mut bytes),
            }
        }
        Self::of(bytes)
    }
}

/// The file that each name refers to.
type Names = BTreeMap<String, usize>;

/// An atomic change to the directory.
#[derive(Clone, Debug)]
enum Naming {
    New(String, usize),
    Moved {
        from: String,
        to: String,
        file: usize,
    },
    Gone(String),
}

impl Naming {
    fn apply(&self, names: &mut Names) {
        match self {
            Self::New(name, file) => {
                names.insert(name.clone(), *file);
            }
            Self::Moved { from, to, file } => {
                names.remove(from);
                names.insert(to.clone(), *file);
            }
            Self::Gone(name) => {
                names.remove(name);
            }
        }
    }
}

struct TestRng(u64);

impl TestRng {
    fn roll(&mut self) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0
    }
}

#[derive(Debug)]
struct Platter {
    files: Vec<Bytes>,
    flushed: Names,
    seen: Names,
    cached: Vec<Naming>,
    /// The steps until the power fails, or `None` if it never does.
    left: Option<u64>,
    steps: u64,
    /// The reads and steps until one fails with `EIO`.
    error_in: Option<u64>,
}

/// All files of one node. Clones are one disk.
#[derive(Clone, Debug)]
pub(super) struct Drive(Arc<Mutex<Platter>>);

impl Default for Drive {
    fn default() -> Self {
        Self::of(Vec::new(), Names::new())
    }
}

impl Drive {
    fn of(files: Vec<Bytes>, names: Names) -> Self {
        Self(Arc::new(Mutex::new(Platter {
            files,
            flushed: names.clone(),
            seen: names,
            cached: Vec::new(),
            left: None,
            steps: 0,
            error_in: None,
        })))
    }

    /// The power fails after this many writes and syncs.
    pub(super) fn failing_at(step: u64) -> Self {
        let drive = Self::default();
        lock(&drive.0).left = Some(step);
        drive
    }

    /// The power has failed: nothing more is written.
    pub(super) fn has_failed(&self) -> bool {
        lock(&self.0).left == Some(0)
    }

    /// Writes and flushes so far.
    pub(super) fn steps(&self) -> u64 {
        lock(&self.0).steps
    }

    /// The disk at the next boot: everything that was synced, and a random part of the rest.
    pub(super) fn after_the_failure(&self, chance: u64) -> Self {
        let platter = lock(&self.0);
        let mut rng = TestRng(chance.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        let files = platter.files.iter();
        let files = files.map(|bytes| bytes.after_the_failure(&mut rng));
        let files = files.collect();
        let mut names = platter.flushed.clone();
        for naming in &platter.cached {
            if rng.roll().is_multiple_of(2) {
                naming.apply(&mut names);
            }
        }
        Self::of(files, names)
    }

    /// The host's copy of a running machine's disk, which has only what is synced.
    pub(super) fn copy(&self) -> Self {
        let platter = lock(&self.0);
        let flushed = platter.files.iter();
        let flushed = flushed.map(|bytes| Bytes::of(bytes.flushed.clone()));
        Self::of(flushed.collect(), platter.flushed.clone())
    }

    /// The same, with the log of an earlier copy.
    pub(super) fn with_the_log_of(&self, earlier: &Self) -> Self {
        let copy = self.copy();
        for name in copy.segments() {
            copy.remove(&name).unwrap();
        }
        for name in earlier.segments().iter().map(String::as_str).chain([FILE]) {
            copy.replace(name, &earlier.content(name));
        }
        copy
    }

    fn segments(&self) -> Vec<String> {
        let names = self.names().unwrap().into_iter();
        names.filter(|it| it.starts_with("segment.")).collect()
    }

    fn content(&self, name: &str) -> Vec<u8> {
        let platter = lock(&self.0);
        platter.files[platter.seen[name]].seen.clone()
    }

    fn replace(&self, name: &str, bytes: &[u8]) {
        let file = self.open(name).unwrap();
        file.clear().unwrap();
        file.put(0, bytes).unwrap();
        file.sync().unwrap();
        self.sync().unwrap();
    }

    pub(super) fn log(&self, token: Token) -> Result<LogStore, OpenError> {
        let (folder, dir) = (Arc::new(self.clone()), Path::new("a drive"));
        LogStore::with(|durable| Disk::within(folder, dir, &owner(token), SHORT_SEGMENTS, durable))
    }

    /// Opens the files that a log needs.
    pub(super) fn files(&self, token: Token) -> Result<Files, OpenError> {
        let dir = Path::new("a drive");
        let snapshots = Snapshots::within(Arc::new(self.clone()), dir);
        Files::of(dir, snapshots, || self.log(token), application())
    }

    fn step<R>(&self, act: impl FnOnce(&mut Platter) -> R) -> io::Result<R> {
        let mut platter = lock(&self.0);
        if platter.left == Some(0) {
            return Err(io::Error::other("the power has failed"));
        }
        platter.may_fail()?;
        platter.left = platter.left.map(|left| left - 1);
        platter.steps += 1;
        Ok(act(&mut platter))
    }
}

impl Folder for Drive {
    fn read(&self, name: &str, from: u64) -> io::Result<Option<Box<dyn Read>>> {
        let platter = lock(&self.0);
        let Some(file) = platter.seen.get(name) else {
            return Ok(None);
        };
        let mut bytes = Cursor::new(platter.files[*file].seen.clone());
        bytes.set_position(from);
        Ok(Some(Box::new(bytes)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn Page>> {
        let drive = self.clone();
        let known = lock(&self.0).seen.get(name).copied();
        if let Some(file) = known {
            return Ok(Box::new(Sheet { drive, file }));
        }
        let file = self.step(|platter| {
            let file = platter.files.len();
            platter.files.push(Bytes::default());
            platter.name(Naming::New(name.to_owned(), file));
            file
        })?;
        Ok(Box::new(Sheet { drive, file }))
    }

    fn names(&self) -> io::Result<Vec<String>> {
        Ok(lock(&self.0).seen.keys().cloned().collect())
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.step(|platter| {
            let (file, from, to) = (platter.seen[from], from.to_owned(), to.to_owned());
            platter.name(Naming::Moved { from, to, file });
        })
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.step(|platter| platter.name(Naming::Gone(name.to_owned())))
    }

    fn sync(&self) -> io::Result<()> {
        self.step(|platter| {
            platter.cached.clear();
            platter.flushed = platter.seen.clone();
        })
    }
}

impl Platter {
    fn may_fail(&mut self) -> io::Result<()> {
        let left = self.error_in;
        self.error_in = left.and_then(|it| it.checked_sub(1));
        match left {
            Some(0) => Err(rustix::io::Errno::IO.into()),
            Some(_) | None => Ok(()),
        }
    }

    fn name(&mut self, naming: Naming) {
        naming.apply(&mut self.seen);
        self.cached.push(naming);
    }
}

#[derive(Debug)]
struct Sheet {
    drive: Drive,
    file: usize,
}

impl Sheet {
    fn change(&self, write: Write) -> io::Result<()> {
        let file = self.file;
        self.drive.step(|platter| platter.files[file].write(write))
    }

    fn flush(&self) -> io::Result<()> {
        let file = self.file;
        self.drive.step(|platter| platter.files[file].flush())
    }
}

fn place(at: u64) -> usize {
    usize::try_from(at).unwrap()
}

impl Page for Sheet {
    fn size(&self) -> io::Result<u64> {
        Ok(lock(&self.drive.0).files[self.file].seen.len() as u64)
    }

    fn get(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        let mut platter = lock(&self.drive.0);
        platter.may_fail()?;
        let Bytes { seen, bad_at, .. } = &platter.files[self.file];
        if bad_at.is_some_and(|it| (offset..offset + out.len() as u64).contains(&it)) {
            return Err(rustix::io::Errno::IO.into());
        }
        let found = seen.get(place(offset)..place(offset) + out.len());
        out.copy_from_slice(found.ok_or_else(|| io::Error::other("behind the end"))?);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(Write::Len(place(len)))
    }

    fn sync(&self) -> io::Result<()> {
        self.flush()
    }

    fn put(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.change(Write::Put(place(offset), data.to_vec()))
    }
}
