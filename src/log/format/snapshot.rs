//! The parts of a snapshot that do not depend on the state machines. All nodes produce the same bytes at the same
//! index, so that they can compare hashes.

use super::level::FeatureLevel;
use super::types::{LogId, Membership, log_index};
use serde::{Deserialize, Serialize};
use std::io;
use synod_wire::Hash;

/// Feature level 1: the header, then the fields of the log and of one state machine, as [`crate::LegacyFormat`] defines.
pub const VERSION_INTERLEAVED: u8 = 2;
/// The feature level, the header, the log's state, the number of sections, and the sections in the order of their tags.
/// A section is a state machine's tag, name and snapshot. The level comes first, because a later one may change the rest.
pub const VERSION_SECTIONS: u8 = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    pub last: Option<LogId>,
    /// The chain hash of the last entry, which the next append names.
    pub chain: Hash,
    /// The entry that set `voters`.
    pub voters_id: Option<LogId>,
    pub voters: Membership,
}

impl SnapshotHeader {
    pub(crate) fn id(&self, len: u64, hash: Hash) -> SnapshotId {
        let index = log_index(self.last);
        SnapshotId { index, len, hash }
    }
}

/// What members compare to confirm a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotId {
    /// Its last entry, counted from 1.
    pub index: u64,
    pub len: u64,
    pub hash: Hash,
}

/// A snapshot whose bytes had the expected hash.
pub struct Decoded<S> {
    pub id: SnapshotId,
    pub header: SnapshotHeader,
    pub state: S,
}

/// Why a snapshot cannot be used. The last three are reported only for bytes that have the expected hash.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SnapshotError {
    #[error("cannot read the snapshot: {0}")]
    Io(#[from] io::Error),
    #[error("checksum {expected} expected, found {found}")]
    Checksum { expected: Hash, found: Hash },
    #[error(
        "the snapshot has feature level {found}, but this node supports only level {highest}. Upgrade this node"
    )]
    Level {
        found: FeatureLevel,
        highest: FeatureLevel,
    },
    #[error(
        "the snapshot holds the state machine {name:?} (tag {tag}), which this program lacks. Run the same program as the other members"
    )]
    UnknownSection { tag: u8, name: String },
    #[error("the snapshot is malformed: {0}")]
    Malformed(String),
}

impl From<String> for SnapshotError {
    fn from(why: String) -> Self {
        Self::Malformed(why)
    }
}
