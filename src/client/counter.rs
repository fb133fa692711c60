//! What a verified answer says about a counter and about the cluster.

use std::fmt;
use synod_agent::KeyEpoch;
use synod_proof::{Checkpoint, ProvenOperation};
use synod_wire::{Hash, Term};

/// A counter, as a verified answer showed it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counter {
    /// Its name.
    pub name: String,
    /// It starts at 0, and each advance adds 1.
    pub value: u64,
    /// The digest of the last write.
    pub digest: Hash,
    /// The note of the last write.
    pub note: Vec<u8>,
    /// The cluster's history at the time of the answer.
    pub history: History,
    /// The entry's index and the position in it, which name the answer's receipt.
    pub operation: (u64, u64),
    /// The epoch of the key that authenticates the last write. `None` if it has no MAC.
    pub key_epoch: Option<KeyEpoch>,
    /// How many compromised nodes this answer tolerates between cold starts. It is 0 without a MAC.
    pub tolerated: usize,
}

impl Counter {
    pub(crate) fn of(answer: &ProvenOperation, found: &synod_proof::CounterOperation) -> Self {
        Self {
            name: found.name.clone(),
            value: found.state.value,
            digest: found.state.digest,
            note: found.state.note.clone(),
            history: History::of(&answer.signed.checkpoint),
            operation: (answer.inclusion.index, answer.inclusion.position),
            key_epoch: None,
            tolerated: 0,
        }
    }
}

/// A counter whose last write may not be the application's own.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Unauthenticated {
    /// Its digest and note prove nothing. Once a person has identified the latest state, an advance from it repairs it.
    pub counter: Counter,
    /// What is wrong with the MAC.
    pub reason: String,
}

impl fmt::Display for Unauthenticated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, reason) = (&self.counter.name, &self.reason);
        write!(
            f,
            "the last write to counter {name} may not be this application's: {reason}"
        )
    }
}

/// The events that may have cost the cluster acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The log's id.
    pub log_id: Hash,
    /// The term of the last recovery, or 0. It only rises.
    pub recovery_term: Term,
    /// How often a majority has restarted from its disks.
    pub cold_starts: u64,
}

impl History {
    pub(crate) fn of(checkpoint: &Checkpoint) -> Self {
        Self {
            log_id: checkpoint.log_id,
            recovery_term: checkpoint.recovery_term,
            cold_starts: checkpoint.cold_starts,
        }
    }
}

/// A recovery or a cold start since a counter's last write. The counter may have lost writes, or may have been lost.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Interruption {
    /// `true` for a recovery, and `false` for a cold start.
    pub is_recovery: bool,
    /// The cluster's history now. [`crate::Client::accept`] takes it.
    pub history: History,
    /// What the cluster has for the counter now.
    pub counter: Option<Counter>,
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_recovery {
            true => write!(
                f,
                "the cluster was recovered in term {}",
                self.history.recovery_term
            )?,
            false => write!(
                f,
                "the cluster has had cold start number {}",
                self.history.cold_starts
            )?,
        }
        f.write_str(", and may have lost writes")
    }
}
