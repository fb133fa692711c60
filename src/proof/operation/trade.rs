//! A decided trade. It names the parties and the signed terms, but no balance.

use super::fields::{read_text, unknown, write_bytes};
use serde::{Deserialize, Serialize};
use synod_wire::bytes::{BadBytes, Reader, Writer};
use synod_wire::terms::Price;
use synod_wire::{Incarnation, Token, TradeId};

/// How a trade ended. Only `Settled` moves credits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TradeOutcome {
    /// The credits moved.
    Settled = 1,
    /// The offer expired.
    Expired = 2,
    /// The payer's balance did not cover the amount.
    InsufficientCredits = 3,
    /// The payee's balance would overflow.
    BalanceTooLarge = 4,
    /// The other party had too many open trades.
    Busy = 5,
    /// The same request was decided under another id.
    Duplicate = 6,
    /// The other party declined.
    Declined = 7,
    /// The proposer cancelled.
    Cancelled = 8,
}

/// A trade that the log has decided.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TradeOperation {
    /// Its position in the history of decided trades, from 0.
    pub position: u64,
    /// The first part of its id.
    pub proposer: Token,
    /// The second part of its id.
    pub incarnation: Incarnation,
    /// The third part of its id.
    pub sequence: u64,
    /// The second part of [`Self::first_id`].
    pub first_incarnation: Incarnation,
    /// The third part of [`Self::first_id`].
    pub first_sequence: u64,
    /// The member that gives the credits.
    pub payer: Token,
    /// The member that receives them.
    pub payee: Token,
    /// The amount in watt-hours.
    pub amount_wh: u64,
    /// The signed price in hundredths, or 0 if there is none.
    pub price_hundredths: u64,
    /// How it ended.
    pub outcome: TradeOutcome,
    /// The signed note.
    pub note: String,
}

impl TradeOperation {
    /// The trade's id.
    pub fn id(&self) -> TradeId {
        TradeId {
            proposer: self.proposer,
            incarnation: self.incarnation,
            sequence: self.sequence,
        }
    }

    /// The id of the request's first offer. It differs from [`Self::id`] if the proposer offered again after a restart.
    pub fn first_id(&self) -> TradeId {
        TradeId {
            proposer: self.proposer,
            incarnation: self.first_incarnation,
            sequence: self.first_sequence,
        }
    }

    pub(super) fn write(&self, out: Writer) -> Writer {
        let numbers = [
            self.position,
            self.proposer.0,
            self.incarnation.0,
            self.sequence,
            self.first_incarnation.0,
            self.first_sequence,
            self.payer.0,
            self.payee.0,
            self.amount_wh,
            self.price_hundredths,
        ];
        let out = numbers.into_iter().fold(out, Writer::u64);
        write_bytes(out.u8(self.outcome as u8), self.note.as_bytes())
    }

    pub(super) fn read(input: &mut Reader) -> Result<Self, BadBytes> {
        Ok(Self {
            position: input.u64("position")?,
            proposer: Token(input.u64("proposer")?),
            incarnation: Incarnation(input.u64("incarnation")?),
            sequence: input.u64("sequence")?,
            first_incarnation: Incarnation(input.u64("first incarnation")?),
            first_sequence: input.u64("first sequence")?,
            payer: Token(input.u64("payer")?),
            payee: Token(input.u64("payee")?),
            amount_wh: input.u64("amount")?,
            price_hundredths: input.u64("price")?,
            outcome: match input.u8("outcome")? {
                1 => TradeOutcome::Settled,
                2 => TradeOutcome::Expired,
                3 => TradeOutcome::InsufficientCredits,
                4 => TradeOutcome::BalanceTooLarge,
                5 => TradeOutcome::Busy,
                6 => TradeOutcome::Duplicate,
                7 => TradeOutcome::Declined,
                8 => TradeOutcome::Cancelled,
                other => return Err(unknown("outcome", other)),
            },
            note: read_text(input, "note")?,
        })
    }
}

/// A decided trade whose price has more than two decimals, from feature level 3 on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PreciseTradeOperation {
    /// The trade. Its `price_hundredths` is rounded down.
    pub trade: TradeOperation,
    /// The signed price, such as `0.0275`.
    pub price: String,
}

impl PreciseTradeOperation {
    /// Adds the exact price to a trade.
    pub fn new(trade: TradeOperation, price: Price) -> Self {
        let price = price.to_string();
        Self { trade, price }
    }

    pub(super) fn write(&self, out: Writer) -> Writer {
        write_bytes(self.trade.write(out), self.price.as_bytes())
    }

    pub(super) fn read(input: &mut Reader) -> Result<Self, BadBytes> {
        Ok(Self {
            trade: TradeOperation::read(input)?,
            price: read_text(input, "price")?,
        })
    }
}
