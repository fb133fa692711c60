//! The data directory. It belongs to one node of one cluster, and one process locks it.
//!
//! Besides the log it holds the salt of the wallet's key path. Any instance of an app can derive a key whose path it can
//! guess, so the path contains 32 bytes that only this disk knows. A node that loses the directory gets a new wallet,
//! which the owner must adopt again.

mod outbox;
mod salt;

pub use outbox::{Outbox, Unsynced};

use rustix::fs::{FlockOperation, flock};
use serde::{Serialize, de::DeserializeOwned};
use std::fs::{File, OpenOptions, Permissions};
use std::io::{self, Read, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use synod_chain::Spent;
use synod_log::RESTORED_MARKER;
use synod_wire::{ClusterId, Token};

/// An opened, locked data directory. The lock ends with the process, however it ends.
pub struct DataDir {
    dir: PathBuf,
    /// Names the cluster and the token.
    marker: String,
    _lock: File,
}

/// Why the directory cannot be used.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum DataDirError {
    /// A file operation failed.
    #[error(
        "cannot use data directory {}: {path}: {why}; set --data-dir to a directory that this user can write to",
        dir.display()
    )]
    Io {
        dir: PathBuf,
        path: String,
        why: io::Error,
    },
    /// The disk is full. This is checked first, because each start pays for a registration.
    #[error("cannot write to data directory {}: {why}; free at least {SPARE_LEN} bytes of disk space", dir.display())]
    Full { dir: PathBuf, why: io::Error },
    /// Another process holds the lock.
    #[error(
        "data directory {} is in use by another process; stop that process, or use another --data-dir",
        dir.display()
    )]
    Locked { dir: PathBuf },
    /// It belongs to another node, or has a file that this version cannot read.
    #[error("data directory {} does not belong to this node: expected {expected}, found {found}; use another \
        --data-dir", dir.display())]
    Foreign {
        dir: PathBuf,
        expected: String,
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
/// Free space that a start needs, in bytes.
const SPARE_LEN: usize = 1 << 20;
/// Enough for every open request with the longest note.
const OUTBOX_LEN_MAX: u64 = 32 << 20;
/// The control socket's name in the data directory.
pub const CONTROL: &str = "control.sock";
const MARKER_LEN_MAX: u64 = 512;
const JSON_LEN_MAX: u64 = 4_096;
/// Includes the transactions that may still be mined.
const SPENT_LEN_MAX: u64 = 32_768;

impl DataDir {
    /// Opens or creates the directory, and locks it.
    pub fn open(dir: &Path, cluster: ClusterId, token: Token) -> Result<Self, DataDirError> {
        let fail = |name| move |why| io_error(dir, name, why);
        std::fs::create_dir_all(dir).map_err(fail("."))?;
        std::fs::set_permissions(dir, Permissions::from_mode(0o700)).map_err(fail("."))?;
        let lock = private().create(true).open(dir.join(LOCK));
        let lock = lock.map_err(fail(LOCK))?;
        if flock(&lock, FlockOperation::NonBlockingLockExclusive).is_err() {
            return Err(DataDirError::Locked { dir: dir.into() });
        }
        let disk = Self {
            dir: dir.to_owned(),
            marker: marker(cluster, token),
            _lock: lock,
        };
        if !is_marked(dir, cluster, token)? {
            disk.write(MARKER, disk.marker.as_bytes())?;
        }
        check_space(
            dir,
            &dir.join(format!("{SPARE}.new")),
            private().create(true).truncate(true),
        )?;
        Ok(disk)
    }

    /// The directory of the replicated log.
    pub fn log_dir(&self) -> PathBuf {
        self.dir.join("log")
    }

    pub(crate) fn collateral_dir(&self) -> PathBuf {
        self.dir.join("collateral")
    }

    /// Renames a closed log that has diverged. It is kept, because it may hold writes that no other node has. A lying
    /// leader can repeat this, so only the first and the newest are kept.
    pub(crate) fn set_log_aside(&self) -> Result<(), DataDirError> {
        self.begin_refilling()?;
        let name = match self.dir.join("log.diverged").exists() {
            true => "log.diverged-newest",
            false => "log.diverged",
        };
        let path = self.dir.join(name);
        if path.exists() {
            std::fs::remove_dir_all(&path).map_err(|why| self.io(name, why))?;
        }
        std::fs::rename(self.log_dir(), path).map_err(|why| self.io(name, why))?;
        tracing::warn!(
            "kept the diverged log as {name} in the data directory; delete it once you have examined it"
        );
        Ok(())
    }

    /// The index of the last log entry that was reported to the user.
    pub fn told(&self) -> Option<u64> {
        let text = std::fs::read_to_string(self.dir.join(TOLD)).ok()?;
        text.trim().parse().ok()
    }

    /// Sets [`Self::told`] without a sync. A power failure only causes repeated notifications.
    pub fn save_notified(&self, index: u64) {
        let (path, text) = (self.dir.join(TOLD), index.to_string());
        // Overwrite in place, which is atomic for one sector. A rename would force a flush and delay trades.
        let in_place = || -> io::Result<()> {
            let file = OpenOptions::new().write(true).open(&path)?;
            // Digits of a longer number would remain.
            match file.metadata()?.len() <= text.len() as u64 {
                true => file.write_all_at(text.as_bytes(), 0),
                false => Err(io::ErrorKind::InvalidData.into()),
            }
        };
        if let Err(why) = in_place().or_else(|_| self.write_unsynced(TOLD, text.as_bytes())) {
            tracing::debug!("cannot write {TOLD}: {why}");
        }
    }

    /// The owner's signature of this node's adoption, unless it was adopted by a transaction.
    pub fn adoption(&self) -> Result<Option<Vec<u8>>, DataDirError> {
        self.read(ADOPTION, ADOPTION_LEN_MAX)
    }

    /// Durably sets [`Self::adoption`].
    pub fn keep_adoption(&self, signature: &[u8]) -> Result<(), DataDirError> {
        self.write(ADOPTION, signature)
    }

    /// Marks a node that registered before the first election, whose empty log is therefore not a lost one.
    pub fn begin_founding(&self) -> Result<(), DataDirError> {
        self.write(FOUNDING, b"no log was ever here\n")
    }

    /// Whether the mark of [`Self::begin_founding`] is set.
    pub fn is_founding(&self) -> bool {
        self.dir.join(FOUNDING).exists()
    }

    /// Clears that mark when the log has its first entry.
    pub fn end_founding(&self) -> Result<(), DataDirError> {
        let ended = std::fs::remove_file(self.dir.join(FOUNDING));
        ended.map_err(|why| self.io(FOUNDING, why))
    }

    /// Marks a disk that lost its log. It does not count in a cold start until it has caught up.
    pub fn begin_refilling(&self) -> Result<(), DataDirError> {
        self.write(REFILLING, b"the log was lost, and is not whole again\n")
    }

    /// Whether the mark of [`Self::begin_refilling`] is set, or the log came from a backup and has not caught up since.
    pub fn is_refilling(&self) -> bool {
        self.dir.join(REFILLING).exists() || self.log_dir().join(RESTORED_MARKER).exists()
    }

    /// Whether the log came from a backup and has not caught up since.
    pub(crate) fn holds_backup(&self) -> bool {
        std::fs::metadata(self.log_dir().join(RESTORED_MARKER)).is_ok_and(|it| it.len() > 0)
    }

    /// Clears both marks, if they are set.
    pub fn end_refilling(&self) -> Result<(), DataDirError> {
        // A mark that came back after a power loss would cost the node its vote in the cold start.
        let remove = |dir: &Path, name| match std::fs::remove_file(dir.join(name)) {
            Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => (removed.and_then(|()| File::open(dir)?.sync_all()))
                .map_err(|why| self.io(name, why)),
        };
        remove(&self.log_dir(), RESTORED_MARKER)?;
        remove(&self.dir, REFILLING)
    }

    /// The used part of the gas budget. An unreadable file counts as none.
    pub fn spent(&self) -> Spent {
        let read = self.read(SPENT, SPENT_LEN_MAX).ok().flatten();
        read.and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default()
    }

    /// Sets [`Self::spent`] without a sync, which would delay elections. Only a power failure loses it.
    pub fn keep_spent(&self, spent: Spent) -> Result<(), DataDirError> {
        let bytes = serde_json::to_vec(&spent).map_err(|why| self.io(SPENT, why.into()))?;
        let written = self.write_unsynced(SPENT, &bytes);
        written.map_err(|why| self.io(SPENT, why))
    }

    /// The path of the control socket.
    pub fn control_socket(&self) -> PathBuf {
        self.dir.join(CONTROL)
    }

    /// Reads a small file that [`Self::write_json`] wrote.
    pub(crate) fn read_json<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<T>, DataDirError> {
        let bytes = self.read(name, JSON_LEN_MAX)?;
        let value = bytes.map(|bytes| serde_json::from_slice(&bytes));
        value.transpose().map_err(|why| self.io(name, why.into()))
    }

    /// Replaces a file atomically and durably.
    pub(crate) fn write_json(
        &self,
        name: &str,
        value: &impl Serialize,
    ) -> Result<(), DataDirError> {
        let bytes = serde_json::to_vec(value).map_err(|why| self.io(name, why.into()))?;
        self.write(name, &bytes)
    }

    /// Removes a file, if it exists.
    pub(crate) fn remove(&self, name: &str) -> Result<(), DataDirError> {
        match std::fs::remove_file(self.dir.join(name)) {
            Err(why) if why.kind() != io::ErrorKind::NotFound => Err(self.io(name, why)),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    fn read(&self, name: &str, len_max: u64) -> Result<Option<Vec<u8>>, DataDirError> {
        read(&self.dir, name, len_max)
    }

    fn write(&self, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
        self.put(name, bytes).map(drop)
    }

    /// Replaces a file atomically and durably, and returns it for further writes.
    fn put(&self, name: &str, bytes: &[u8]) -> Result<File, DataDirError> {
        let put = || -> io::Result<File> {
            let (file, temporary) = self.write_temporary(name, bytes)?;
            file.sync_all()?;
            std::fs::rename(&temporary, self.dir.join(name))?;
            File::open(&self.dir)?.sync_all()?;
            Ok(file)
        };
        put().map_err(|why| self.io(name, why))
    }

    fn write_unsynced(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let (_, temporary) = self.write_temporary(name, bytes)?;
        std::fs::rename(temporary, self.dir.join(name))
    }

    fn write_temporary(&self, name: &str, bytes: &[u8]) -> io::Result<(File, PathBuf)> {
        let temporary = self.dir.join(format!("{name}.new"));
        let mut file = private().create(true).truncate(true).open(&temporary)?;
        file.write_all(bytes)?;
        Ok((file, temporary))
    }

    fn io(&self, name: &str, why: io::Error) -> DataDirError {
        io_error(&self.dir, name, why)
    }
}

/// Runs the checks of [`DataDir::open`] without locking or leaving anything behind. If the directory does not exist,
/// free space is tested in its nearest ancestor.
pub fn examine(dir: &Path, cluster: ClusterId, token: Token) -> Result<(), DataDirError> {
    is_marked(dir, cluster, token)?;
    let there = dir.ancestors().find(|dir| dir.is_dir());
    let there = there.unwrap_or(Path::new("."));
    let spare = there.join(format!(".synod-{SPARE}-{}", std::process::id()));
    check_space(dir, &spare, private().create_new(true))
}

fn check_space(dir: &Path, spare: &Path, options: &OpenOptions) -> Result<(), DataDirError> {
    let file = options.open(spare);
    let written = file.and_then(|mut file| file.write_all(&vec![0; SPARE_LEN]));
    match written.and(std::fs::remove_file(spare)) {
        Err(why) if is_full(&why) => Err(DataDirError::Full {
            dir: dir.into(),
            why,
        }),
        result => result.map_err(|why| io_error(dir, SPARE, why)),
    }
}

/// Whether the directory is marked as this node's. Another node's marker is an error.
fn is_marked(dir: &Path, cluster: ClusterId, token: Token) -> Result<bool, DataDirError> {
    let expected = marker(cluster, token);
    match read(dir, MARKER, MARKER_LEN_MAX) {
        Ok(None) => Ok(false),
        Ok(Some(found)) if found == expected.as_bytes() => Ok(true),
        // The marker is damaged.
        _ if salt::read_copy(dir, &expected)?.is_some() => Ok(false),
        Ok(Some(found)) => Err(foreign(dir, expected, String::from_utf8_lossy(&found))),
        Err(why) => Err(why),
    }
}

fn marker(cluster: ClusterId, token: Token) -> String {
    format!("synod data 1, cluster {cluster}, token {token}")
}

fn read(dir: &Path, name: &str, len_max: u64) -> Result<Option<Vec<u8>>, DataDirError> {
    let mut bytes = Vec::new();
    match File::open(dir.join(name)).and_then(|file| file.take(len_max).read_to_end(&mut bytes)) {
        Ok(_) => Ok(Some(bytes)),
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(why) => Err(io_error(dir, name, why)),
    }
}

fn io_error(dir: &Path, name: &str, why: io::Error) -> DataDirError {
    let (dir, path) = (dir.to_owned(), name.to_owned());
    DataDirError::Io { dir, path, why }
}

fn foreign(dir: &Path, expected: String, found: impl ToString) -> DataDirError {
    DataDirError::Foreign {
        dir: dir.to_owned(),
        expected,
        found: found.to_string(),
    }
}

impl DataDirError {
    /// Whether freeing disk space would help.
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

/// Options to write a file that only this user can read.
fn private() -> OpenOptions {
    OpenOptions::new().write(true).mode(0o600).clone()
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
    fn last_notified_index_is_overwritten() {
        let dir = scratch("told");
        let disk = DataDir::open(&dir, cluster(1), Token(1)).expect("fresh");
        assert_eq!(disk.told(), None);
        // as an earlier version wrote it
        std::fs::write(dir.join(TOLD), "7").expect("written");
        assert_eq!(disk.told(), Some(7));
        for index in [8, 10, u64::MAX, 9] {
            disk.save_notified(index);
            assert_eq!(disk.told(), Some(index));
        }
    }

    #[test]
    fn directory_of_another_cluster_or_token_is_rejected_with_both_identities() {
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
    fn examine_writes_nothing_and_reports_startup_errors() {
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
