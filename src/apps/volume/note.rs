//! What a volume's counter holds. The note is `directory/2 ` and a [`Note`] in postcard, and the digest is its SHA-256.
//! So no two runs write the same digest, and a condition on the digest names one run's write.

use crate::cipher;
use crate::id::VolumeId;
use crate::image::encode;
use crate::ports::{Entry, Reading};
use serde::{Deserialize, Serialize};

const PREFIX: &[u8] = b"directory/2 ";

/// Chosen at random by each start.
pub(crate) type Run = [u8; 16];
/// The start of the hash of an owner's signature.
pub type ApprovalId = [u8; 8];

/// The volume is the result of the records `first..next`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Head {
    pub first: u64,
    pub next: u64,
    /// The hash of the newest record.
    pub hash: [u8; 32],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// No program has run on it.
    #[default]
    Empty,
    Ready,
    /// An approved change has begun. The head still names what was there before, which nobody has approved.
    Restoring,
    Deleted,
    /// An import has begun. Only another import may follow, or its user would take an empty directory for the result.
    Importing,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    pub volume: VolumeId,
    pub state: State,
    pub head: Head,
    pub run: Run,
    /// The run and the counter's value that this run took over from.
    pub from: (Run, u64),
    /// How many approvals of the owner have been used.
    pub approvals: u64,
    /// The approval of the last restore, so that a start which still asks for it does not wait for another.
    pub restored: ApprovalId,
    /// A copy may be alive that resumes after a cold start if it finds its own last write. The next run must therefore
    /// anchor its takeover before it serves.
    pub needs_anchor: bool,
}

impl Note {
    /// `None` if the entry is forged, or belongs to another kind of directory.
    pub fn of(entry: &Entry) -> Option<Self> {
        let bytes = entry
            .note
            .strip_prefix(PREFIX)
            .filter(|_| entry.is_authentic);
        postcard::from_bytes(bytes?).ok()
    }

    /// Identifies the files, for an approval. The hash alone would leave open with which record they begin.
    pub fn digest(&self) -> [u8; 32] {
        cipher::hash(&encode(&(self.volume, self.head)))
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        postcard::to_extend(self, PREFIX.to_vec()).expect("all lengths are known")
    }

    /// It falls only in a rollback. The counter's value will not do, because an approved copy continues from a lower one.
    pub(crate) fn position(&self) -> (u64, u64) {
        (self.approvals, self.head.next)
    }
}

/// Returns the counter's note, or the default if it has none.
pub(crate) fn note_of(reading: &Reading) -> Note {
    reading
        .counter
        .as_ref()
        .and_then(Note::of)
        .unwrap_or_default()
}
