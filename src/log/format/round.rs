//! The first entry of a leader that was elected without the chain. It needs feature level 3.

use super::extend;
use super::level::LOG_TAG;
use serde::{Deserialize, Serialize};
use synod_wire::{Incarnation, Term, Token};

const PREFIX: [u8; 2] = [LOG_TAG, 1];

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct RoundStart {
    pub term: Term,
    pub leader: Token,
    pub incarnation: Incarnation,
}

impl RoundStart {
    pub(crate) fn encode(&self) -> Vec<u8> {
        extend(PREFIX.to_vec(), self)
    }

    /// `None` unless `body` is the canonical encoding of such an entry.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        let start: Self = postcard::from_bytes(body.strip_prefix(&PREFIX)?).ok()?;
        (start.encode() == body).then_some(start)
    }
}
