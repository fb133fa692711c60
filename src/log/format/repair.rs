//! The messages with which a node fetches the parts of its log that are damaged. See `docs/design/repair.md`.

use super::snapshot::SnapshotId;
use super::types::LogId;
use serde::{Deserialize, Serialize};
use synod_wire::Hash;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Fetch {
    Status,
    /// Asks for about `len` bytes of the entries that follow the chain hash `before`. The index counts from 0.
    Entries {
        index: u64,
        before: Hash,
        len: u64,
    },
    /// Asks for a part of the snapshot that has this hash.
    Snapshot {
        hash: Hash,
        offset: u64,
        len: u64,
    },
    /// As `Snapshot`, also from a file that the peer knows to be damaged. Release 0.5.0 rejects this and the next
    /// request as malformed.
    AnyCopy {
        hash: Hash,
        offset: u64,
        len: u64,
    },
    Inventory,
}

#[derive(Serialize, Deserialize)]
pub enum Fetched {
    Status(SourceStatus),
    /// Consecutive entries, as they are stored.
    Entries(Vec<Vec<u8>>),
    Snapshot {
        total_len: u64,
        bytes: Vec<u8>,
    },
    /// The peer has no readable copy.
    Missing,
    /// The bytes that `AnyCopy` asks for. Any of them may be wrong.
    Copy(Vec<u8>),
    Inventory(Inventory),
}

/// What a peer could supply instead of the snapshot or the entries that a node has lost.
#[derive(Clone, Serialize, Deserialize)]
pub struct Inventory {
    /// The snapshot on its disk.
    pub newest: Option<SnapshotId>,
    /// The recent snapshots that it has computed or installed.
    pub known: Vec<SnapshotId>,
    /// Its last entry. `None` while its log awaits a repair.
    pub last: Option<LogId>,
}

/// What a peer says about its own log.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct SourceStatus {
    /// It knows of no damage, and has not lost its disk.
    pub is_intact: bool,
    /// Its Raft term, if it is Raft's leader.
    pub leads: Option<u64>,
}
