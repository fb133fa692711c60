//! The state at one place of the log as one text, the same on every node, so that its hash can be compared. It is written down after so many bytes of
//! entries, and takes the place of the entries before it: on this disk, and for members that need entries which nobody has any more.

use crate::compaction::Written;
use crate::folder::{Directory, Folder};
use crate::gate::lock;
use crate::leaves::Leaves;
use crate::raft::{LogId, Types, outside};
use crate::state::State;
use openraft::SnapshotMeta;
use openraft::alias::{SnapshotMetaOf, StoredMembershipOf};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::VecDeque;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use synod_wire::Hash;
use tokio::sync::{OwnedMutexGuard, watch};

/// 2: the state has the log's charter.
const VERSION: u8 = 2;
const FILE: &str = "snapshot";
/// Members may ask for so many of the newest.
const SAID_LEN_MAX: usize = 8;
/// An entry costs this much besides its own bytes: its hash, its id, its place in the file.
const ENTRY_BYTES: u64 = 64;
/// Whoever gives birth to a log cannot make all others write all the time.
const AFTER_BYTES_MIN: u64 = 1 << 10;
/// Whoever comes after so many bytes of entries gets a state that has them: some three hundred trades, which would be six hundred signatures to check.
const NEWCOMER_BYTES: u64 = 64 << 10;

/// When the state is written down next. A function of the log, like the state that it is part of, so that all nodes write at the same places.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pace {
    /// As Genesis says; 0 before.
    after_bytes: u64,
    since_bytes: u64,
    /// Length of the newest snapshot.
    written_bytes: u64,
}

impl Pace {
    /// Another entry of so many bytes.
    pub(crate) fn applied(&mut self, len: u64) {
        self.since_bytes = self.since_bytes.saturating_add(len + ENTRY_BYTES);
    }

    /// At least so many bytes of entries lie between two snapshots.
    pub fn after_bytes(&self) -> u64 {
        self.after_bytes
    }

    pub(crate) fn set(&mut self, after_bytes: u64) {
        self.after_bytes = after_bytes.max(AFTER_BYTES_MIN);
    }

    /// Somebody is listed for the first time, who has nothing of the log. What he would have to judge anew the others have judged: it is written down now.
    /// Each token makes all write once at most.
    pub(crate) fn newcomer(&mut self) {
        if self.since_bytes >= NEWCOMER_BYTES {
            self.since_bytes = u64::MAX;
        }
    }

    /// Before the state is encoded, so that all nodes write the same bytes.
    pub(crate) fn restart(&mut self) {
        self.since_bytes = 0;
    }

    pub(crate) fn wrote(&mut self, len: usize) {
        self.written_bytes = len as u64;
    }

    /// A large state is written as seldom as it is large: it costs no more than the log itself.
    pub(crate) fn is_due(&self) -> bool {
        self.after_bytes != 0 && self.since_bytes >= self.after_bytes.max(self.written_bytes)
    }
}

/// Says of a snapshot what members compare.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct About {
    /// The last entry in it; outside's index.
    pub index: u64,
    /// Bytes.
    pub len: u64,
    /// SHA-256 of the text.
    pub hash: Hash,
}

/// The bytes of a snapshot.
#[derive(Clone)]
pub struct Text {
    pub bytes: Vec<u8>,
    pub hash: Hash,
}

/// What a snapshot says.
#[derive(Serialize, Deserialize)]
pub struct Content {
    pub last: Option<LogId>,
    /// Of the last entry: the next append names it.
    pub chain: Hash,
    pub voters: StoredMembershipOf<Types>,
    pub state: State,
}

impl Content {
    pub fn head(&self) -> Head {
        let meta = SnapshotMeta {
            last_log_id: self.last,
            last_membership: self.voters.clone(),
        };
        Head {
            meta,
            chain: self.chain,
        }
    }
}

impl Text {
    pub fn new(bytes: Vec<u8>) -> Self {
        let hash = Hash(Sha256::digest(&bytes).into());
        Self { bytes, hash }
    }

    /// The bytes of a snapshot.
    pub fn encode(
        last: Option<LogId>,
        chain: Hash,
        voters: &StoredMembershipOf<Types>,
        state: &State,
    ) -> Vec<u8> {
        let parts = (last, chain, voters, state);
        let bytes = postcard::to_extend(&parts, vec![VERSION]);
        bytes.expect("writing to memory does not fail")
    }

    /// Of our own disk, or of a text that was vouched for (`install`).
    pub fn decode(&self) -> Result<Content, String> {
        let Some((&VERSION, rest)) = self.bytes.split_first() else {
            let found = self.bytes.first();
            return Err(format!(
                "snapshot format {VERSION} expected, found {found:?}"
            ));
        };
        let (mut content, more) =
            postcard::take_from_bytes::<Content>(rest).map_err(|why| why.to_string())?;
        if !more.is_empty() {
            return Err(format!("{} trailing bytes", more.len()));
        }
        content.state.pace.wrote(self.bytes.len());
        content.state.let_terms_go();
        Ok(content)
    }

    pub fn about(&self, last: Option<LogId>) -> About {
        About {
            index: outside(last),
            len: self.bytes.len() as u64,
            hash: self.hash,
        }
    }
}

/// The newest snapshot on disk, and the leaves of the tree before it.
pub struct Snapshots {
    pub leaves: Leaves,
    folder: Arc<dyn Folder>,
    /// For people.
    path: PathBuf,
    kept: Mutex<Kept>,
    /// Whoever writes holds it.
    turn: Arc<tokio::sync::Mutex<()>>,
    news: watch::Sender<Written>,
}

/// What the engine and the log have to know of a snapshot.
#[derive(Clone)]
pub struct Head {
    pub meta: SnapshotMetaOf<Types>,
    pub chain: Hash,
}

#[derive(Default)]
struct Kept {
    newest: Option<(About, Head)>,
    said: VecDeque<About>,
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
            folder,
            path: dir.join(FILE),
            kept: Mutex::default(),
            turn: Arc::default(),
            news: watch::channel(Written::default()).0,
        };
        if let Some(text) = snapshots.read().map_err(|why| why.to_string())? {
            let content = text.decode()?;
            let about = text.about(content.last);
            snapshots
                .news
                .send_modify(|written| *written = written.and(about.index));
            snapshots.keep(about, content.head());
        }
        Ok(snapshots)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Told when another one is on disk.
    pub fn news(&self) -> watch::Receiver<Written> {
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
        newest.meta.last_log_id.map(|last| (last, newest.chain))
    }

    /// Of this text, if it is the newest.
    pub fn meta(&self, text: &Text) -> Option<SnapshotMetaOf<Types>> {
        let kept = lock(&self.kept);
        let newest = kept.newest.as_ref();
        let (_, newest) = newest.filter(|(about, _)| about.hash == text.hash)?;
        Some(newest.meta.clone())
    }

    /// What this node computed at that place, if it was lately.
    pub fn said(&self, index: u64) -> Option<About> {
        let kept = lock(&self.kept);
        kept.said.iter().find(|said| said.index == index).copied()
    }

    /// Of the newest one on disk; its checksum was compared.
    pub fn read(&self) -> io::Result<Option<Text>> {
        let Some(mut file) = self.folder.read(FILE, 0)? else {
            return Ok(None);
        };
        let mut hash = [0; 32];
        let mut bytes = Vec::new();
        file.read_exact(&mut hash)?;
        file.read_to_end(&mut bytes)?;
        let text = Text::new(bytes);
        if text.hash != Hash(hash) {
            let why = format!("checksum {} expected, found {}", Hash(hash), text.hash);
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        Ok(Some(text))
    }

    /// Whole or not at all: written beside, synced, renamed, directory synced.
    pub fn write(&self, text: &Text, newest: Head) -> io::Result<()> {
        let about = text.about(newest.meta.last_log_id);
        let beside = format!("{FILE}.new");
        if let Err(why) = self.put(&beside, text) {
            // half of it would keep all the room that the log has left; the first error is the one to tell
            let _ = self.folder.remove(&beside);
            return Err(why);
        }
        self.folder.rename(&beside, FILE)?;
        self.folder.sync()?;
        self.keep(about, newest);
        self.news
            .send_modify(|written| *written = written.and(about.index));
        Ok(())
    }

    fn put(&self, name: &str, text: &Text) -> io::Result<()> {
        let page = self.folder.open(name)?;
        // the power may have failed while another one was written
        page.clear()?;
        page.put(0, &text.hash.0)?;
        page.put(text.hash.0.len() as u64, &text.bytes)?;
        page.sync()
    }

    /// Before it is on disk: others may ask for it at once.
    pub fn say(&self, about: About) {
        let mut kept = lock(&self.kept);
        kept.said.retain(|said| said.index != about.index);
        if kept.said.len() == SAID_LEN_MAX {
            kept.said.pop_front();
        }
        kept.said.push_back(about);
    }

    fn keep(&self, about: About, newest: Head) {
        self.say(about);
        lock(&self.kept).newest = Some((about, newest));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{Add, Body, Entry};
    use openraft::StoredMembership;
    use synod_wire::Address;
    use tempfile::TempDir;

    fn text(value: u8) -> (Text, Head) {
        let mut state = State::default();
        let body = Body::Increment {
            leader: Address([value; 20]),
            adds: vec![Add::ONE],
        };
        state.apply(1, &Entry { time_ms: 1, body });
        let last = LogId {
            leader_id: 1.into(),
            index: 0,
        };
        let voters = StoredMembership::default();
        let text = Text::new(Text::encode(Some(last), Hash::ZERO, &voters, &state));
        let newest = text.decode().unwrap().head();
        (text, newest)
    }

    #[test]
    fn what_was_written_is_read_and_a_torn_one_beside_it_changes_nothing() {
        let dir = TempDir::new().unwrap();
        let snapshots = Snapshots::open(dir.path()).unwrap();
        assert!(snapshots.read().unwrap().is_none());
        let (text, newest) = text(1);
        let meta = newest.meta.clone();
        snapshots.write(&text, newest).unwrap();
        std::fs::write(dir.path().join("snapshot.new"), b"half a").unwrap();
        let again = Snapshots::open(dir.path()).unwrap();
        assert_eq!(again.read().unwrap().unwrap().bytes, text.bytes);
        assert_eq!(again.meta(&text), Some(meta));
        assert_eq!(again.said(1), Some(text.about(text.decode().unwrap().last)));
        assert_eq!(again.said(2), None);
    }

    #[test]
    fn one_that_cannot_be_written_keeps_no_room_and_the_next_one_is_written() {
        let dir = TempDir::new().unwrap();
        let snapshots = Snapshots::open(dir.path()).unwrap();
        let beside = dir.path().join("snapshot.new");
        std::os::unix::fs::symlink("/dev/full", &beside).unwrap();
        let (text, newest) = text(1);
        assert!(snapshots.write(&text, newest.clone()).is_err());
        assert!(!beside.exists() && snapshots.last().is_none());
        snapshots.write(&text, newest).unwrap();
    }

    #[test]
    fn a_flipped_bit_is_refused_with_both_checksums() {
        let dir = TempDir::new().unwrap();
        let (text, newest) = text(1);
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

    #[test]
    fn a_large_state_is_written_as_seldom_as_it_is_large() {
        let mut pace = Pace::default();
        pace.applied(1_024);
        assert!(!pace.is_due(), "nobody has said how often");
        pace.set(1);
        assert_eq!((pace.is_due(), pace.after_bytes()), (true, AFTER_BYTES_MIN));
        pace.wrote(1_100);
        assert!(!pace.is_due());
        pace.applied(0);
        assert!(pace.is_due());
    }

    #[test]
    fn a_newcomer_gets_a_state_that_has_all_but_a_few_entries() {
        let mut pace = Pace::default();
        pace.set(8 << 20);
        pace.wrote(100 << 20);
        pace.applied(NEWCOMER_BYTES - ENTRY_BYTES - 1);
        pace.newcomer();
        assert!(!pace.is_due(), "a few entries are sooner sent than a state");
        pace.applied(1);
        assert!(!pace.is_due(), "nobody came");
        pace.newcomer();
        assert!(pace.is_due());
        pace.restart();
        assert!(!pace.is_due(), "once");
    }
}
