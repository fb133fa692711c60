//! What a receipt proves: one request with its result.
//!
//! The encoding is a kind byte and then the fields in their order. Numbers are big-endian, and a field of variable length
//! follows its length as a u32. Receipts outlive releases, so a kind never changes.

mod counter;
mod counter_request;
mod fields;
mod increment;
mod kv;
mod read;
#[cfg(test)]
mod tests;
mod trade;

pub use counter::{CounterAction, CounterOperation, CounterOutcome, CounterState};
pub use counter_request::{CounterBody, CounterRequest};
pub use increment::{IncrementOperation, IncrementRequest};
pub use kv::{KvChange, KvOperation};
pub use read::{ReadEntry, ReadOperation, ReadRequest};
pub use trade::{PreciseTradeOperation, TradeOperation, TradeOutcome};

use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;
use synod_wire::Address;
use synod_wire::bytes::{BadBytes, Reader, Writer};

const INCREMENT: u8 = 1;
const TRADE: u8 = 2;
const KV: u8 = 3;
const COUNTER: u8 = 4;
const READ: u8 = 5;
const PRECISE_TRADE: u8 = 6;

/// A request with its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Operation {
    /// An increment of the cluster's counter.
    Increment(IncrementOperation),
    /// A decided trade.
    Trade(TradeOperation),
    /// A revision of a key-value store.
    Kv(KvOperation),
    /// A request to a named counter.
    Counter(CounterOperation),
    /// A signed read of a key-value store.
    Read(ReadOperation),
    /// A decided trade whose price has more than two decimals.
    PreciseTrade(PreciseTradeOperation),
}

/// Operations that share a rising serial number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Series {
    /// Numbered by the counter's value after each.
    Increments,
    /// Numbered by their position in the history, from 0.
    Trades,
    /// The writes to an application's keys, or to the shared keys, numbered by revision.
    Revisions(Option<Address>),
}

impl Operation {
    /// The application whose namespace it belongs to. `None` is the namespace that operators share.
    pub fn app(&self) -> Option<Address> {
        match self {
            Self::Increment(_) | Self::Trade(_) | Self::PreciseTrade(_) => None,
            Self::Kv(operation) => operation.app,
            Self::Counter(operation) => operation.app,
            Self::Read(operation) => operation.app,
        }
    }

    /// The numbers that it uses up. The last one is its serial number: an increment by 3 skips two values.
    pub fn serials(&self) -> Option<(Series, RangeInclusive<u64>)> {
        match self {
            Self::Increment(it) => {
                let skipped = u64::from(it.count.saturating_sub(1));
                Some((
                    Series::Increments,
                    it.value.saturating_sub(skipped)..=it.value,
                ))
            }
            Self::Trade(it) | Self::PreciseTrade(PreciseTradeOperation { trade: it, .. }) => {
                Some((Series::Trades, it.position..=it.position))
            }
            Self::Kv(it) => Some((Series::Revisions(it.app), it.revision..=it.revision)),
            Self::Counter(_) | Self::Read(_) => None,
        }
    }

    /// The bytes that its leaf covers.
    pub fn encode(&self) -> Vec<u8> {
        self.append_to(Vec::new())
    }

    /// Appends [`Self::encode`] to a buffer.
    pub fn append_to(&self, buffer: Vec<u8>) -> Vec<u8> {
        let out = Writer::from(buffer);
        let out = match self {
            Self::Increment(operation) => operation.write(out.u8(INCREMENT)),
            Self::Trade(operation) => operation.write(out.u8(TRADE)),
            Self::Kv(operation) => operation.write(out.u8(KV)),
            Self::Counter(operation) => operation.write(out.u8(COUNTER)),
            Self::Read(operation) => operation.write(out.u8(READ)),
            Self::PreciseTrade(operation) => operation.write(out.u8(PRECISE_TRADE)),
        };
        out.done()
    }

    /// The inverse of [`Self::encode`].
    pub fn decode(bytes: &[u8]) -> Result<Self, BadBytes> {
        let mut input = Reader::new(bytes);
        let operation = match input.u8("kind")? {
            INCREMENT => Self::Increment(IncrementOperation::read(&mut input)?),
            TRADE => Self::Trade(TradeOperation::read(&mut input)?),
            KV => Self::Kv(KvOperation::read(&mut input)?),
            COUNTER => Self::Counter(CounterOperation::read(&mut input)?),
            READ => Self::Read(ReadOperation::read(&mut input)?),
            PRECISE_TRADE => Self::PreciseTrade(PreciseTradeOperation::read(&mut input)?),
            kind => return Err(fields::unknown("kind", kind)),
        };
        input.end().map(|()| operation)
    }
}
