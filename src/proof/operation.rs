//! What a receipt proves: one request with its result.
//!
//! The encoding is a kind byte and then the fields in their order. Numbers are big-endian, and a field of variable length
//! follows its length as a u32. Receipts outlive releases, so a kind never changes.

mod counter;
mod counter_request;
mod fields;

pub use counter::{CounterAction, CounterOperation, CounterOutcome, CounterState};
pub use counter_request::{CounterBody, CounterRequest};

use serde::{Deserialize, Serialize};
use synod_wire::bytes::{BadBytes, Reader, Writer};

const COUNTER: u8 = 4;

/// A request with its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Operation {
    /// A request to a named counter.
    Counter(CounterOperation),
}

impl Operation {
    /// The bytes that its leaf covers.
    pub fn encode(&self) -> Vec<u8> {
        let out = Writer::new();
        match self {
            Self::Counter(operation) => operation.write(out.u8(COUNTER)).done(),
        }
    }

    /// The inverse of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, BadBytes> {
        let mut input = Reader::new(bytes);
        let operation = match input.u8("kind")? {
            COUNTER => Self::Counter(CounterOperation::read(&mut input)?),
            kind => return Err(fields::unknown("kind", kind)),
        };
        input.end().map(|()| operation)
    }
}
