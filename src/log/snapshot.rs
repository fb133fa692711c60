//! The snapshot file. A snapshot replaces the entries before it, on this disk and for members that need compacted
//! entries. This module stores its bytes with a checksum, and decodes only the header.

pub mod schedule;

use crate::archive::Archive;
use crate::format::snapshot::{SnapshotBytes, SnapshotHeader, SnapshotId};
use crate::format::types::LogId;
use crate::merkle::leaves::Leaves;
use crate::storage::folder::{Directory, Folder};
use crate::util::lock;
use std::collections::VecDeque;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use synod_wire::Hash;
use tokio::sync::{OwnedMutexGuard, watch};

const FILE: &str = "snapshot";
/// The number of recent snapshots that this node can confirm to others.
const SAID_LEN_MAX: usize = 8;

/// The newest snapshots on disk, by their last entries; 0 = none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SnapshotIndexes {
    pub last_but_one: u64,
    pub last: u64,
}

impl SnapshotIndexes {
    /// Another one is there.
    pub fn and(self, last: u64) -> Self {
        let last_but_one = if last == self.last {
            self.last_but_one
        } else {
            self.last
        };
        Self { last_but_one, last }
    }
}

/// The newest snapshot on disk, and the leaves of the tree before it.
pub struct Snapshots {
    pub leaves: Leaves,
    pub(crate) archive: Archive,
    folder: Arc<dyn Folder>,
    /// For people.
    path: PathBuf,
    kept: Mutex<Kept>,
    /// Whoever writes holds it.
    turn: Arc<tokio::sync::Mutex<()>>,
    news: watch::Sender<SnapshotIndexes>,
}

#[derive(Default)]
struct Kept {
    newest: Option<(SnapshotId, SnapshotHeader)>,
    said: VecDeque<SnapshotId>,
}

impl Snapshots {
    /// Looks at what is there; in words what is wrong with it.
    pub fn open(dir: &Path) -> Result<Self, String> {
        Self::within(Arc::new(Directory(dir.to_owned())), dir)
    }

    /// In this folder, whatever it is made of.
    pub fn within(folder: Arc<dyn Folder>, dir: &Path) -> Result<Self, String> {
        let snapshots = Self {
            leaves: Leaves::within(Arc::clone(&folder), dir),
            archive: Archive::within(Arc::clone(&folder), dir),
            folder,
            path: dir.join(FILE),
            kept: Mutex::default(),
            turn: Arc::default(),
            news: watch::channel(SnapshotIndexes::default()).0,
        };
        if let Some(text) = snapshots.read().map_err(|why| why.to_string())? {
            let (_, header, _) = text.split()?;
            snapshots.keep(text.about(header.last), header);
        }
        Ok(snapshots)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Told when another one is on disk.
    pub fn news(&self) -> watch::Receiver<SnapshotIndexes> {
        self.news.subscribe()
    }

    /// None but the holder writes.
    pub async fn turn(&self) -> OwnedMutexGuard<()> {
        Arc::clone(&self.turn).lock_owned().await
    }

    /// Waits until nothing is written any more.
    pub async fn idle(&self) {
        drop(self.turn().await);
    }

    /// Last entry of the newest one, and its chain hash.
    pub fn last(&self) -> Option<(LogId, Hash)> {
        let kept = lock(&self.kept);
        let (_, newest) = kept.newest.as_ref()?;
        newest.last.map(|last| (last, newest.chain))
    }

    pub fn is_newest(&self, text: &SnapshotBytes) -> bool {
        let kept = lock(&self.kept);
        kept.newest
            .as_ref()
            .is_some_and(|(about, _)| about.hash == text.hash)
    }

    /// What this node computed at that place, if it was lately.
    pub fn said(&self, index: u64) -> Option<SnapshotId> {
        let kept = lock(&self.kept);
        kept.said.iter().find(|said| said.index == index).copied()
    }

    /// Of the newest one on disk; its checksum was compared.
    pub fn read(&self) -> io::Result<Option<SnapshotBytes>> {
        let Some(mut file) = self.folder.read(FILE, 0)? else {
            return Ok(None);
        };
        let mut hash = [0; 32];
        let mut bytes = Vec::new();
        file.read_exact(&mut hash)?;
        file.read_to_end(&mut bytes)?;
        let text = SnapshotBytes::new(bytes);
        if text.hash != Hash(hash) {
            let why = format!("checksum {} expected, found {}", Hash(hash), text.hash);
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(Some(text))
    }

    /// Whole or not at all: written beside, synced, renamed, directory synced.
    pub fn write(&self, text: &SnapshotBytes, newest: SnapshotHeader) -> io::Result<()> {
        let about = text.about(newest.last);
        let beside = format!("{FILE}.new");
        if let Err(why) = self.put(&beside, text) {
            // half of it would keep all the room that the log has left; the first error is the one to tell
            let _ = self.folder.remove(&beside);
            return Err(why);
        }
        self.folder.rename(&beside, FILE)?;
        self.folder.sync()?;
        self.keep(about, newest);
        Ok(())
    }

    fn put(&self, name: &str, text: &SnapshotBytes) -> io::Result<()> {
        let page = self.folder.open(name)?;
        // the power may have failed while another one was written
        page.clear()?;
        page.put(0, &text.hash.0)?;
        page.put(text.hash.0.len() as u64, &text.bytes)?;
        page.sync()
    }

    /// Before it is on disk: others may ask for it at once.
    pub fn say(&self, about: SnapshotId) {
        let mut kept = lock(&self.kept);
        kept.said.retain(|said| said.index != about.index);
        if kept.said.len() == SAID_LEN_MAX {
            kept.said.pop_front();
        }
        kept.said.push_back(about);
    }

    fn keep(&self, about: SnapshotId, newest: SnapshotHeader) {
        self.say(about);
        lock(&self.kept).newest = Some((about, newest));
        self.news
            .send_modify(|written| *written = written.and(about.index));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machines::State;
    use crate::tests::{Tally, id};
    use tempfile::TempDir;

    fn text() -> (SnapshotBytes, SnapshotHeader) {
        let header = SnapshotHeader {
            last: Some(id(1, 0)),
            ..SnapshotHeader::default()
        };
        let bytes = State::default().with::<Tally>().encode(&header);
        (SnapshotBytes::new(bytes), header)
    }

    #[test]
    fn the_last_but_one_is_known_however_seldom_somebody_looks() {
        let written = [300, 600, 600, 900]
            .into_iter()
            .fold(SnapshotIndexes::default(), SnapshotIndexes::and);
        let (last_but_one, last) = (600, 900);
        assert_eq!(written, SnapshotIndexes { last_but_one, last });
    }

    #[test]
    fn what_was_written_is_read_and_a_torn_one_beside_it_changes_nothing() {
        let dir = TempDir::new().unwrap();
        let snapshots = Snapshots::open(dir.path()).unwrap();
        assert!(snapshots.read().unwrap().is_none());
        let (text, newest) = text();
        let last = newest.last;
        snapshots.write(&text, newest).unwrap();
        std::fs::write(dir.path().join("snapshot.new"), b"half a").unwrap();
        let again = Snapshots::open(dir.path()).unwrap();
        assert_eq!(again.read().unwrap().unwrap().bytes, text.bytes);
        assert!(again.is_newest(&text));
        assert_eq!(again.last().map(|(id, _)| id), last);
        assert_eq!(again.said(1), Some(text.about(last)));
        assert_eq!(again.said(2), None);
    }

    #[test]
    fn one_that_cannot_be_written_keeps_no_room_and_the_next_one_is_written() {
        let dir = TempDir::new().unwrap();
        let snapshots = Snapshots::open(dir.path()).unwrap();
        let beside = dir.path().join("snapshot.new");
        std::os::unix::fs::symlink("/dev/full", &beside).unwrap();
        let (text, newest) = text();
        assert!(snapshots.write(&text, newest.clone()).is_err());
        assert!(!beside.exists() && snapshots.last().is_none());
        snapshots.write(&text, newest).unwrap();
    }

    #[test]
    fn a_flipped_bit_is_refused_with_both_checksums() {
        let dir = TempDir::new().unwrap();
        let (text, newest) = text();
        let snapshots = Snapshots::open(dir.path()).unwrap();
        snapshots.write(&text, newest).unwrap();
        let whole = std::fs::read(snapshots.path()).unwrap();
        for byte in [0, 31, 32, whole.len() - 1] {
            let mut bytes = whole.clone();
            bytes[byte] ^= 1;
            std::fs::write(snapshots.path(), bytes).unwrap();
            let why = Snapshots::open(dir.path()).err().unwrap();
            assert!(why.starts_with("checksum 0x"), "{byte}: {why}");
        }
        std::fs::write(snapshots.path(), &whole[..20]).unwrap();
        assert!(Snapshots::open(dir.path()).is_err(), "cut");
    }
}
