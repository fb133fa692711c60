//! An increment of the cluster's counter that took effect.

use super::fields::unknown;
use crate::json;
use serde::{Deserialize, Serialize};
use synod_wire::bytes::{BadBytes, Reader, Writer};

/// What ties an increment to the client that sent it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum IncrementRequest {
    /// It had no idempotency key and no session.
    Anonymous,
    /// It had an idempotency key.
    Key {
        /// The first half of SHA-256("synod/write/v1" ‖ 0 ‖ the key's text).
        #[serde(with = "json::one")]
        hash: [u8; 16],
    },
    /// It was part of a session.
    Session {
        /// The first half of SHA-256("synod/session/v1" ‖ 0 ‖ the id's 16 bytes). The id itself grants access.
        #[serde(with = "json::one")]
        hash: [u8; 16],
        /// Its sequence number in the session.
        sequence: u64,
    },
}

/// An increment that took effect. A retry of it is not another operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IncrementOperation {
    /// The counter after it.
    pub value: u64,
    /// How much it added.
    pub count: u32,
    /// Who asked.
    pub request: IncrementRequest,
}

impl IncrementOperation {
    pub(super) fn write(&self, out: Writer) -> Writer {
        let (kind, hash, sequence) = match self.request {
            IncrementRequest::Anonymous => (0, [0; 16], 0),
            IncrementRequest::Key { hash } => (1, hash, 0),
            IncrementRequest::Session { hash, sequence } => (2, hash, sequence),
        };
        let out = out.u64(self.value).fixed(&self.count.to_be_bytes());
        out.u8(kind).fixed(&hash).u64(sequence)
    }

    pub(super) fn read(input: &mut Reader) -> Result<Self, BadBytes> {
        let (value, count) = (input.u64("value")?, input.fixed("count")?);
        let (kind, hash) = (input.u8("request")?, input.fixed("hash")?);
        let request = match (kind, input.u64("sequence")?) {
            (0, 0) if hash == [0; 16] => IncrementRequest::Anonymous,
            (1, 0) => IncrementRequest::Key { hash },
            (2, sequence) => IncrementRequest::Session { hash, sequence },
            _ => return Err(unknown("request", kind)),
        };
        Ok(Self {
            value,
            count: u32::from_be_bytes(count),
            request,
        })
    }
}
