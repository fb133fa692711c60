//! An increment of the counter, and its result.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use synod_wire::{Address, Term};

/// One increment adds at most this.
pub const COUNT_MAX: u32 = 1_000_000;

/// A hashed idempotency key: the first half of SHA-256("synod/write/v1" ‖ 0 ‖ the client's text).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WriteKey(pub [u8; 16]);

impl WriteKey {
    /// Hashes the value of an `Idempotency-Key` header.
    pub fn of(text: &str) -> Self {
        let digest = Sha256::new()
            .chain_update(b"synod/write/v1\0")
            .chain_update(text);
        let digest: [u8; 32] = digest.finalize().into();
        let (half, _) = digest.split_first_chunk().expect("32 is more than 16");
        Self(*half)
    }
}

/// One client's increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Add {
    /// The amount, from 1 to [`COUNT_MAX`].
    pub count: u32,
    /// The idempotency key. An increment takes effect once for each key.
    pub key: Option<WriteKey>,
}

impl Add {
    /// An increment by one, without an idempotency key.
    pub const ONE: Self = Self {
        count: 1,
        key: None,
    };

    pub(crate) fn is_valid(&self) -> bool {
        (1..=COUNT_MAX).contains(&self.count)
    }
}

/// One increment that took effect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Log time, unix milliseconds.
    pub timestamp_ms: u64,
    /// The counter after it.
    pub new_value: u64,
    /// Wallet of the leader that took it.
    pub leader: Address,
    /// Its log index.
    pub index: u64,
    /// The amount.
    pub count: u32,
}

/// The result of an increment that took effect. A retry gets the same one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The amount.
    pub count: u32,
    /// The counter after it.
    pub new_value: u64,
    /// Its number among all increments, counted from 1.
    pub operation_id: u64,
    /// Its log index.
    pub index: u64,
    /// The term of its entry.
    pub term: Term,
}

impl Written {
    /// The result of a retry that asks for `count`.
    pub(crate) fn repeated(self, count: u32) -> Added {
        match self.count == count {
            true => Added::Before(self),
            false => Added::OtherCount(self.count),
        }
    }
}

/// What became of one client's increment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Added {
    /// It took effect in this entry.
    Now(Written),
    /// It had taken effect before, under the same key.
    Before(Written),
    /// The key was used for an increment by this other amount.
    OtherCount(u32),
    /// No further key can be stored. Nothing was added.
    NoRoom,
    /// The counter would overflow. Nothing was added.
    Full,
}
