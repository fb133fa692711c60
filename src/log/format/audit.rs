//! The messages with which voters check each other and their leader, and the entry that counts a cold start.

use super::extend;
use super::level::LOG_TAG;
use super::repair::{Fetch, Fetched};
use super::types::LogId;
use serde::{Deserialize, Serialize};
pub use synod_proof::strict::Memory;
use synod_proof::{Checkpoint, Contradiction, Signature};
use synod_wire::{Hash, Term, Token};

const COUNT_COLD_START: u8 = 8;

#[derive(Clone, Serialize, Deserialize)]
pub enum Audit {
    /// Asks for the peer's checkpoint of this size.
    Checkpoint(u64),
    /// Asks for the id and chain hash of the peer's entry at this index, counted from 0.
    Entry(u64),
    /// Signatures that the sender holds. The peer looks for a signer that has signed another checkpoint of that size.
    Compare(Box<Checkpoint>, Vec<Signature>),
    Accuse(Box<Contradiction>),
    /// The sender has no confidence in this leader.
    Complain(Term, Token),
    /// Asks the leader to write this entry.
    CountColdStart(CountColdStart),
    /// Asks for the tree over the Merkle leaves that the peer has pruned.
    Base,
    /// Asks for the inclusion proof of an entry, in the tree of `size` entries or in the peer's if that is smaller.
    Inclusion {
        index: u64,
        size: u64,
    },
    /// Releases up to 0.3.0 reject this and the following requests as malformed.
    Health,
    /// As `Accuse`, after the session has ended. The number is a block at which the chain lists that session.
    Testify(Box<Contradiction>, u64),
    /// Releases up to 0.4.0 reject it as malformed.
    Fetch(Fetch),
}

#[derive(Serialize, Deserialize)]
pub enum Finding {
    Checkpoint(Box<Checkpoint>, Memory),
    Entry(Option<(LogId, Hash)>),
    Done,
    /// A size, and the roots of the perfect subtrees.
    Base(u64, Vec<Hash>),
    Inclusion {
        size: u64,
        leaf: Hash,
        path: Vec<Hash>,
    },
    /// The peer has pruned the leaves, or is fetching them.
    NoLeaves,
    Health(Health),
    Fetched(Fetched),
}

/// What a member says about itself, for other members' status reports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Its log has stopped for good.
    pub stopped: bool,
    /// It signs checkpoints.
    pub signs: bool,
    /// Its last read of the chain succeeded.
    pub reads_chain: bool,
    /// The elections that its wallet pays for, if it knows.
    pub elections_left: Option<u64>,
    /// The elections that the rest of its gas budget pays for, if it knows.
    pub elections_in_budget: Option<u64>,
    /// The voters whose heartbeats it receives.
    pub hears: Vec<Token>,
    /// Damage has made it a lost disk at its start, and it has not caught up since.
    pub is_refilling: bool,
    /// It runs on a damaged log, and may count as a lost disk after a restart.
    pub is_damaged: bool,
}

/// Raises `cold_starts` by one if it has this value, at feature level 3. Several voters may ask for the same step.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct CountColdStart(pub u64);

impl CountColdStart {
    pub fn encode(self) -> Vec<u8> {
        extend(vec![LOG_TAG, COUNT_COLD_START], &self)
    }

    /// `None` unless `body` is the canonical encoding of such an entry.
    pub fn decode(body: &[u8]) -> Option<Self> {
        let count: Self =
            postcard::from_bytes(body.strip_prefix(&[LOG_TAG, COUNT_COLD_START])?).ok()?;
        (count.encode() == body).then_some(count)
    }
}
