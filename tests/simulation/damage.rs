//! Damages the files of a node's log, while the node runs or while it is stopped.

pub mod any_file;
mod several_disks;

pub use several_disks::{damage_several_disks, snapshot_hash};

use crate::disk::Disk;
use crate::world::World;
use std::ops::Range;
use synod_log::format::types::LogId;
use synod_log::storage::folder::{Folder as _, Page as _};
use synod_wire::Token;

#[derive(Clone, Copy, Debug)]
pub enum LogFile {
    /// Counted from the oldest, which is 0.
    Segment(usize),
    NewestSegment,
    Manifest,
    Snapshot,
    Checksums,
    Leaves,
}

#[derive(Clone, Copy, Debug)]
pub enum Damage {
    /// Flips a bit at this percentage of the used bytes, which end before the trailing zeros.
    Flip(u64),
    /// Overwrites up to 512 bytes with zeros, between these percentages of the used bytes.
    Zeros(u64, u64),
    /// Removes this many used bytes from the end.
    Cut(u64),
    Delete,
}

const HEADER_LEN: u64 = 88;

/// The place of an entry and its header in a segment.
#[derive(Clone, Debug)]
pub struct StoredEntry {
    /// Counted from 1.
    pub index: u64,
    hash: [u8; 32],
    file: String,
    bytes: Range<u64>,
    /// A later write follows it in its file, so damage to it cannot pass for a torn write.
    is_followed: bool,
}

#[derive(Clone, Copy, Debug)]
pub enum EntryDamage {
    /// Flips a bit of the header's byte with this number.
    Header(u64),
    /// Flips a bit at this percentage of the entry.
    Body(u64),
    /// Overwrites the header and the entry with zeros.
    Wipe,
}

impl World {
    /// Damages a file on a running node's disk. Returns false if it is missing or empty. For a stopped node, call
    /// [`Disk::damage`] on the disk that [`Self::power_off`] returns.
    ///
    /// The disk may count as a lost one, and the damage may stay unnoticed until the next start. So this is within
    /// the fault model only while all other disks are complete: none is damaged, stale or still being refilled. It lasts
    /// until [`Self::until_repaired`] returns.
    pub fn damage(&self, token: Token, file: LogFile, damage: Damage) -> bool {
        self.disk(token).damage(file, damage)
    }

    /// Makes a node scrub its files, and waits until it has caught up and finds no damage. It may restart meanwhile.
    pub async fn until_repaired(&self, token: Token) {
        let mut scrubbing = None;
        let is_repaired = async || {
            let Some(replica) = self.replica(token) else {
                return false;
            };
            let (incarnation, passes) = (replica.peer.incarnation, replica.store.scrub());
            scrubbing.take_if(|(of, _)| *of != incarnation);
            // The pass that is under way may have begun before the damage.
            passes >= scrubbing.get_or_insert((incarnation, passes + 2)).1
                && replica.store.damage().is_none()
                && replica.status().has_caught_up
        };
        self.until("the node is repaired", is_repaired).await;
    }
}

impl Disk {
    /// The entries of each segment, up to its first damaged header.
    pub fn entries(&self) -> Vec<StoredEntry> {
        let mut all = Vec::<StoredEntry>::new();
        for name in self
            .names()
            .unwrap()
            .into_iter()
            .filter(|it| it.starts_with("segment."))
        {
            let (file, mut at, mut synced, first) = (self.file(&name), 0, 0, all.len());
            let mut head = [0; HEADER_LEN as usize];
            while file.get(at, &mut head).is_ok() && head[0] != 0 {
                let field = |number: usize| u64::from_be_bytes(head.as_chunks().0[number]);
                let mut id = vec![0; field(1).min(20) as usize];
                let end = field(1).saturating_add(at + HEADER_LEN);
                if end > file.size().unwrap() {
                    break;
                }
                file.get(at + HEADER_LEN, &mut id).unwrap();
                let Ok(LogId { index, .. }) = postcard::from_bytes(&id) else {
                    break;
                };
                all.push(StoredEntry {
                    index: index + 1,
                    hash: *head[48..].first_chunk().unwrap(),
                    file: name.clone(),
                    bytes: at..end,
                    is_followed: false,
                });
                (at, synced) = (end, field(2));
            }
            all[first..]
                .iter_mut()
                .for_each(|it| it.is_followed = it.bytes.end <= synced);
        }
        all
    }

    pub fn damage_entry(&self, entry: &StoredEntry, damage: EntryDamage) {
        tracing::info!("damaging {entry:?}: {damage:?}");
        self.marks.lock().unwrap().was_damaged = true;
        let (file, len) = (self.file(&entry.file), entry.bytes.end - entry.bytes.start);
        let mut bytes = vec![0; len as usize];
        file.get(entry.bytes.start, &mut bytes).unwrap();
        match damage {
            EntryDamage::Header(at) => bytes[at as usize] ^= 1,
            EntryDamage::Body(percent) => {
                bytes[(HEADER_LEN + (len - HEADER_LEN - 1) * percent / 100) as usize] ^= 1
            }
            EntryDamage::Wipe => bytes.fill(0),
        }
        file.put(entry.bytes.start, &bytes)
            .and_then(|()| file.sync())
            .unwrap();
    }

    /// As [`World::damage`].
    pub fn damage(&self, file: LogFile, damage: Damage) -> bool {
        let Some(name) = self.name_of(file) else {
            return false;
        };
        let file = self.file(&name);
        let mut bytes = vec![0; file.size().unwrap() as usize];
        file.get(0, &mut bytes).unwrap();
        let Some(last) = bytes.iter().rposition(|byte| *byte != 0) else {
            return false;
        };
        tracing::info!("damaging {name}: {damage:?}");
        self.marks.lock().unwrap().was_damaged = true;
        let done = match damage {
            Damage::Flip(percent) => {
                let at = last as u64 * percent / 100;
                file.put(at, &[bytes[at as usize] ^ 1])
            }
            Damage::Zeros(from, to) => {
                let [from, to] = [from, to].map(|it| last as u64 * it / 100);
                file.put(from, &vec![0; (to - from).min(512) as usize])
            }
            Damage::Cut(len) => file.set_len((last as u64 + 1).saturating_sub(len)),
            Damage::Delete => self.remove(&name).and_then(|()| self.sync()),
        };
        done.and_then(|()| file.sync()).unwrap();
        true
    }

    fn name_of(&self, file: LogFile) -> Option<String> {
        let mut names = self.names().unwrap().into_iter();
        match file {
            LogFile::Segment(n) => names.filter(|it| it.starts_with("segment.")).nth(n),
            LogFile::NewestSegment => names.rfind(|it| it.starts_with("segment.")),
            LogFile::Manifest => names.find(|it| it == "log.redb"),
            LogFile::Snapshot => names.rfind(|it| it == "snapshot" || it == "snapshot.v3"),
            LogFile::Checksums => names.find(|it| it == "checksums"),
            LogFile::Leaves => names.find(|it| it == "leaves"),
        }
    }
}
