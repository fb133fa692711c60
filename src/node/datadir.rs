//! The data directory: one node, one cluster, one process. What it holds besides the log is the salt of the
//! wallet's path: any instance of an app can compute any key whose path it can guess, so
//! the path holds 32 bytes that only this disk knows. Directory lost = new wallet = the owner adopts again.

mod outbox;

pub use outbox::{Outbox, Unsynced};

use rand_core::{OsRng, RngCore};
use rustix::fs::{FlockOperation, flock};
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use synod_chain::Spent;
use synod_wire::{ClusterId, Token};

/// An opened, locked data directory. The lock ends with the process, however it ends.
pub struct DataDir {
    dir: PathBuf,
    _lock: File,
}

/// Why the directory cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// The file system refuses.
    #[error(
        "cannot use data directory {}: {path}: {why}; set --data-dir to a directory that this user can write to",
        dir.display()
    )]
    Io {
        /// The directory.
        dir: PathBuf,
        /// What was being opened.
        path: String,
        /// What the system said.
        why: io::Error,
    },
    /// Nothing can be written. Each start costs a registration, and this one would lead to no log.
    #[error("cannot write to data directory {}: {why}; free at least {SPARE_LEN} bytes of disk space", dir.display())]
    Full {
        /// The directory.
        dir: PathBuf,
        /// What the system said.
        why: io::Error,
    },
    /// Somebody else has it open.
    #[error(
        "data directory {} is in use by another process; stop that process, or use another --data-dir",
        dir.display()
    )]
    Locked {
        /// The directory.
        dir: PathBuf,
    },
    /// Made for another node.
    #[error("data directory {} does not belong to this node: expected {expected}, found {found}; use another \
        --data-dir", dir.display())]
    Foreign {
        /// The directory.
        dir: PathBuf,
        /// Us.
        expected: String,
        /// What its marker says.
        found: String,
    },
}

const MARKER: &str = "node";
const LOCK: &str = "lock";
const SALT: &str = "wallet.salt";
const OUTBOX: &str = "outbox.json";
const TOLD: &str = "told";
const ADOPTION: &str = "adoption";
const ADOPTION_LEN_MAX: u64 = 8 << 10;
const SPENT: &str = "spent.json";
const FOUNDING: &str = "founding";
const REFILLING: &str = "refilling";
const SPARE: &str = "spare";
/// So much has to fit onto the disk at a start.
const SPARE_LEN: usize = 1 << 20;
/// A thousand wishes and more.
const OUTBOX_LEN_MAX: u64 = 1 << 20;
/// The control socket's name in the data directory.
pub const CONTROL: &str = "control.sock";
const MARKER_LEN_MAX: u64 = 512;
/// With the transactions that may still be mined.
const SPENT_LEN_MAX: u64 = 32_768;

impl DataDir {
    /// Open, or make, and lock.
    pub fn open(dir: &Path, cluster: ClusterId, token: Token) -> Result<Self, DataDirError> {
        let fail = |path: &str| {
            let (dir, path) = (dir.to_owned(), path.to_owned());
            move |why| DataDirError::Io { dir, path, why }
        };
        std::fs::create_dir_all(dir).map_err(fail("."))?;
        std::fs::set_permissions(dir, Permissions::from_mode(0o700)).map_err(fail("."))?;
        let lock = private(OpenOptions::new().write(true).create(true).truncate(false))
            .open(dir.join(LOCK))
            .map_err(fail(LOCK))?;
        flock(&lock, FlockOperation::NonBlockingLockExclusive).map_err(|_| {
            DataDirError::Locked {
                dir: dir.to_owned(),
            }
        })?;
        let disk = Self {
            dir: dir.to_owned(),
            _lock: lock,
        };
        disk.mark(cluster, token)?;
        disk.has_room()?;
        Ok(disk)
    }

    fn has_room(&self) -> Result<(), DataDirError> {
        let written = self.beside(SPARE, &vec![0; SPARE_LEN]).map(drop);
        let removed = std::fs::remove_file(self.dir.join(format!("{SPARE}.new")));
        let done = written.and(removed);
        done.map_err(|why| full_or(self.io(SPARE, why)))
    }

    /// Where the log lives.
    pub fn log_dir(&self) -> PathBuf {
        self.dir.join("log")
    }

    /// 32 random bytes, made at first use.
    pub fn wallet_salt(&self) -> Result<[u8; 32], DataDirError> {
        if let Some(bytes) = self.read(SALT, 33)? {
            return bytes
                .try_into()
                .map_err(|found: Vec<u8>| DataDirError::Foreign {
                    dir: self.dir.clone(),
                    expected: format!("{SALT} of 32 bytes"),
                    found: format!("{SALT} of {} bytes", found.len()),
                });
        }
        let mut salt = [0; 32];
        OsRng.fill_bytes(&mut salt);
        self.write(SALT, &salt)?;
        Ok(salt)
    }

    /// The last entry of which people have been told.
    pub fn told(&self) -> Option<u64> {
        let text = std::fs::read_to_string(self.dir.join(TOLD)).ok()?;
        text.trim().parse().ok()
    }

    /// From now on [`Self::told`] is this, if the machine keeps its power: whoever hears something twice has lost nothing.
    pub fn keep_told(&self, index: u64) {
        let (path, text) = (self.dir.join(TOLD), index.to_string());
        // In its place, which no disk writes in halves: a file that takes the place of another one makes the file system write it out at once, and a trade waits.
        let in_place = || -> io::Result<()> {
            let file = OpenOptions::new().write(true).open(&path)?;
            // digits of a longer number would stay
            match file.metadata()?.len() <= text.len() as u64 {
                true => file.write_all_at(text.as_bytes(), 0),
                false => Err(io::ErrorKind::InvalidData.into()),
            }
        };
        let anew = |_| -> io::Result<()> {
            let (_, beside) = self.beside(TOLD, text.as_bytes())?;
            std::fs::rename(beside, &path)
        };
        if let Err(why) = in_place().or_else(anew) {
            tracing::debug!("cannot write {TOLD}: {why}");
        }
    }

    /// The owner's signature under our adoption, if he signed instead of sending.
    pub fn adoption(&self) -> Result<Option<Vec<u8>>, DataDirError> {
        self.read(ADOPTION, ADOPTION_LEN_MAX)
    }

    /// See [`Self::adoption`].
    pub fn keep_adoption(&self, signature: &[u8]) -> Result<(), DataDirError> {
        self.write(ADOPTION, signature)
    }

    /// This node is here before the first election: until [`Self::end_founding`] an empty log means that there never was one.
    pub fn begin_founding(&self) -> Result<(), DataDirError> {
        self.write(FOUNDING, b"no log was ever here\n")
    }

    /// See [`Self::begin_founding`].
    pub fn is_founding(&self) -> bool {
        self.dir.join(FOUNDING).exists()
    }

    /// The log has its first entry.
    pub fn end_founding(&self) -> Result<(), DataDirError> {
        let ended = std::fs::remove_file(self.dir.join(FOUNDING));
        ended.map_err(|why| self.io(FOUNDING, why))
    }

    /// This disk has lost the log that it held: until it is up to date again it is worth nothing to those who vote by disks.
    pub fn begin_refilling(&self) -> Result<(), DataDirError> {
        self.write(REFILLING, b"the log was lost, and is not whole again\n")
    }

    /// See [`Self::begin_refilling`].
    pub fn is_refilling(&self) -> bool {
        self.dir.join(REFILLING).exists()
    }

    /// Everything is here again.
    pub fn end_refilling(&self) -> Result<(), DataDirError> {
        match std::fs::remove_file(self.dir.join(REFILLING)) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => Err(self.io(REFILLING, why)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    /// What was spent on gas, and on which day; nothing at first, and nothing that could not be read: a new day would forget it too.
    pub fn spent(&self) -> Spent {
        let read = self.read(SPENT, SPENT_LEN_MAX).ok().flatten();
        read.and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default()
    }

    /// See [`Self::spent`]. Not synced, since elections would wait for it: only a machine that loses its power forgets it.
    pub fn keep_spent(&self, spent: Spent) -> Result<(), DataDirError> {
        let bytes = serde_json::to_vec(&spent).map_err(|why| self.io(SPENT, why.into()))?;
        self.beside(SPENT, &bytes)
            .and_then(|(_, beside)| std::fs::rename(beside, self.dir.join(SPENT)))
            .map_err(|why| self.io(SPENT, why))
    }

    /// Where the prompt meets the node.
    pub fn control_socket(&self) -> PathBuf {
        self.dir.join(CONTROL)
    }

    fn mark(&self, cluster: ClusterId, token: Token) -> Result<(), DataDirError> {
        match marked(&self.dir, cluster, token)? {
            true => Ok(()),
            false => self.write(MARKER, marker(cluster, token).as_bytes()),
        }
    }

    fn read(&self, name: &str, len_max: u64) -> Result<Option<Vec<u8>>, DataDirError> {
        read(&self.dir, name, len_max)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
        self.put(name, bytes).map(drop)
    }

    /// Whole or not at all: written beside, synced, renamed, directory synced. The file, to go on in it.
    fn put(&self, name: &str, bytes: &[u8]) -> Result<File, DataDirError> {
        let put = || -> io::Result<File> {
            let (file, beside) = self.beside(name, bytes)?;
            file.sync_all()?;
            std::fs::rename(&beside, self.dir.join(name))?;
            File::open(&self.dir)?.sync_all()?;
            Ok(file)
        };
        put().map_err(|why| self.io(name, why))
    }

    /// Written, but neither synced nor in its place.
    fn beside(&self, name: &str, bytes: &[u8]) -> io::Result<(File, PathBuf)> {
        let beside = self.dir.join(format!("{name}.new"));
        let mut options = OpenOptions::new();
        let mut file = private(options.write(true).create(true).truncate(true)).open(&beside)?;
        file.write_all(bytes)?;
        Ok((file, beside))
    }

    fn io(&self, name: &str, why: io::Error) -> DataDirError {
        io_error(&self.dir, name, why)
    }
}

/// What [`DataDir::open`] would refuse, for whoever only looks: nothing is locked, marked or left behind. A directory that is not there yet is
/// judged by the one in which it would be made. Writes and removes as much as a start does.
pub fn examine(dir: &Path, cluster: ClusterId, token: Token) -> Result<(), DataDirError> {
    marked(dir, cluster, token)?;
    let there = dir.ancestors().find(|dir| dir.is_dir());
    let there = there.unwrap_or(Path::new("."));
    let spare = there.join(format!(".synod-{SPARE}-{}", std::process::id()));
    let mut options = OpenOptions::new();
    let written = private(options.write(true).create_new(true))
        .open(&spare)
        .and_then(|mut file| file.write_all(&vec![0; SPARE_LEN]));
    // what could not be made cannot be removed
    let removed = std::fs::remove_file(&spare);
    written
        .and(removed)
        .map_err(|why| full_or(io_error(dir, SPARE, why)))
}

/// Does this directory belong to this node already? Another node's is an error.
fn marked(dir: &Path, cluster: ClusterId, token: Token) -> Result<bool, DataDirError> {
    let expected = marker(cluster, token);
    match read(dir, MARKER, MARKER_LEN_MAX)? {
        None => Ok(false),
        Some(found) if found == expected.as_bytes() => Ok(true),
        Some(found) => Err(DataDirError::Foreign {
            dir: dir.to_owned(),
            expected,
            found: String::from_utf8_lossy(&found).into_owned(),
        }),
    }
}

fn marker(cluster: ClusterId, token: Token) -> String {
    format!("synod data 1, cluster {cluster}, token {token}")
}

fn read(dir: &Path, name: &str, len_max: u64) -> Result<Option<Vec<u8>>, DataDirError> {
    let mut bytes = Vec::new();
    match File::open(dir.join(name)) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(why) => return Err(io_error(dir, name, why)),
        Ok(file) => file
            .take(len_max)
            .read_to_end(&mut bytes)
            .map_err(|why| io_error(dir, name, why))?,
    };
    Ok(Some(bytes))
}

fn io_error(dir: &Path, name: &str, why: io::Error) -> DataDirError {
    DataDirError::Io {
        dir: dir.to_owned(),
        path: name.to_owned(),
        why,
    }
}

/// A disk without room has an error of its own.
fn full_or(why: DataDirError) -> DataDirError {
    match why {
        DataDirError::Io { dir, why, .. } if is_full(&why) => DataDirError::Full { dir, why },
        other => other,
    }
}

impl DataDirError {
    /// It goes on when somebody makes room.
    pub fn is_full(&self) -> bool {
        match self {
            Self::Io { why, .. } => is_full(why),
            Self::Full { .. } => true,
            Self::Locked { .. } | Self::Foreign { .. } => false,
        }
    }
}

fn is_full(why: &io::Error) -> bool {
    let kind = why.kind();
    [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded].contains(&kind)
}

fn private(options: &mut OpenOptions) -> &mut OpenOptions {
    options.mode(0o600)
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::Address;

    fn cluster(n: u64) -> ClusterId {
        ClusterId::of(n, Address::ZERO)
    }

    fn scratch(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().join(format!("synod-disk-{}-{name}", std::process::id()));
        let _ = std::fs::remove_dir_all(&dir);
        dir
    }

    #[test]
    fn the_salt_is_made_once_and_readable_by_the_owner_only() {
        let dir = scratch("salt");
        let first = DataDir::open(&dir, cluster(1), Token(1))
            .expect("fresh")
            .wallet_salt()
            .expect("made");
        let again = DataDir::open(&dir, cluster(1), Token(1))
            .expect("same")
            .wallet_salt()
            .expect("read");
        assert_eq!(first, again);
        assert_ne!(first, [0; 32]);
        let mode = std::fs::metadata(dir.join(SALT))
            .expect("is there")
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn what_people_were_told_is_written_over_what_they_were_told_before() {
        let dir = scratch("told");
        let disk = DataDir::open(&dir, cluster(1), Token(1)).expect("fresh");
        assert_eq!(disk.told(), None);
        // as an earlier version wrote it
        std::fs::write(dir.join(TOLD), "7").expect("written");
        assert_eq!(disk.told(), Some(7));
        for index in [8, 10, u64::MAX, 9] {
            disk.keep_told(index);
            assert_eq!(disk.told(), Some(index));
        }
    }

    #[test]
    fn a_directory_of_another_cluster_or_token_is_refused_with_both_names() {
        let dir = scratch("foreign");
        drop(DataDir::open(&dir, cluster(1), Token(1)).expect("fresh"));
        for (other, token) in [(cluster(2), Token(1)), (cluster(1), Token(2))] {
            let text = DataDir::open(&dir, other, token)
                .map(drop)
                .expect_err("foreign")
                .to_string();
            assert!(
                text.contains(&cluster(1).to_string()) && text.contains(&other.to_string()),
                "{text}"
            );
        }
    }

    #[test]
    fn whoever_only_looks_leaves_nothing_and_hears_what_a_start_would() {
        let dir = scratch("examined");
        let entries = |dir: &Path| std::fs::read_dir(dir).expect("a folder").count();
        examine(&dir.join("later/node1"), cluster(1), Token(1)).expect("it could be made");
        assert!(!dir.exists(), "it was not");
        let open = DataDir::open(&dir, cluster(1), Token(1)).expect("fresh");
        let before = entries(&dir);
        examine(&dir, cluster(1), Token(1)).expect("ours, although it is open");
        assert_eq!(entries(&dir), before);
        drop(open);
        let why = examine(&dir, cluster(1), Token(2)).expect_err("another node's");
        assert!(matches!(why, DataDirError::Foreign { .. }), "{why}");
    }

    #[test]
    fn a_second_process_on_the_same_directory_is_refused() {
        let dir = scratch("lock");
        let _first = DataDir::open(&dir, cluster(1), Token(1)).expect("fresh");
        assert!(matches!(
            DataDir::open(&dir, cluster(1), Token(1)),
            Err(DataDirError::Locked { .. })
        ));
    }
}
