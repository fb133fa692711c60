//! Keeps enough space for PostgreSQL to restart on a full volume. It stops when its WAL cannot grow, and its crash
//! recovery then needs a new WAL segment before any client can delete rows.

use super::sqlite::Files;
use std::collections::BTreeMap;
use synod_volume::{Ino, Tree};

/// The lock file that a server creates in its data directory at each start.
const LOCK_FILE: &[u8] = b"postmaster.pid";
const SEGMENT_NAME_LEN: usize = 24;
/// A second recovery may be needed before the rows are deleted.
const RESERVED_SEGMENTS: u64 = 2;
/// For the small files.
const EXTRA_BYTES: u64 = 2 << 20;
/// The size of a whole file of transaction states. Lock files, caches and statistics are smaller.
const SMALL_FILE_BYTES: u64 = 256 << 10;
/// Where `global/pg_control` has its `DBState`, and the value of `DB_IN_PRODUCTION` (src/include/catalog/pg_control.h).
const STATE_AT: u64 = 16;
const IN_PRODUCTION: u32 = 6;

/// The data directory of each server that has started on this mount, with the bytes that are reserved for it.
#[derive(Default)]
pub(super) struct Reserves(BTreeMap<Ino, u64>);

impl Reserves {
    /// Call this before a file is created.
    pub(super) fn note(&mut self, tree: &Tree, parent: Ino, name: &[u8]) {
        if name != LOCK_FILE {
            return;
        }
        self.0
            .retain(|directory, _| tree.inode(*directory).is_some());
        let entries = tree
            .lookup(parent, b"pg_wal")
            .into_iter()
            .flat_map(|it| tree.entries(it));
        let mut segments = entries.filter(|(name, _)| name.len() == SEGMENT_NAME_LEN);
        if let Some(segment) = segments.find_map(|(_, ino)| tree.inode(ino)) {
            self.0
                .insert(parent, RESERVED_SEGMENTS * segment.size + EXTRA_BYTES);
        }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.0.values().sum()
    }

    /// Whether a file may use the reserve to grow to this size. `folders` are its ancestors, the nearest first.
    pub(super) fn are_open_to(
        &self,
        files: &impl Files<Ino = Ino>,
        folders: impl Iterator<Item = Ino>,
        name: &[u8],
        size: u64,
    ) -> bool {
        let folders = Vec::from_iter(folders);
        let Some(&directory) = folders.iter().find(|it| self.0.contains_key(it)) else {
            return false;
        };
        // Many small tables would use the reserve up. VACUUM needs only their maps of free and visible pages.
        let is_needed = match files
            .find(directory, b"base")
            .is_some_and(|it| folders.contains(&it))
        {
            true => name.ends_with(b"_fsm") || name.ends_with(b"_vm") || name.starts_with(b"pg_"),
            false => size <= SMALL_FILE_BYTES,
        };
        // An empty file takes no more than its name.
        size == 0 || is_needed || is_recovering(files, directory)
    }
}

fn is_recovering(files: &impl Files<Ino = Ino>, directory: Ino) -> bool {
    let control = files
        .find(directory, b"global")
        .and_then(|it| files.find(it, b"pg_control"));
    let state = control.and_then(|it| files.bytes(it, STATE_AT, 4));
    state.is_some_and(|it| it != IN_PRODUCTION.to_ne_bytes())
}
