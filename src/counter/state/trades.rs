//! Decodes the batches of a settlement, and describes a decided trade for receipts.

use serde::de::{Deserializer, Error as _, SeqAccess, Visitor};
use std::fmt;
use synod_ledger::{Decision, TradeRecord};
use synod_proof::{Operation, PreciseTradeOperation, TradeOperation, TradeOutcome};
use synod_wire::batch::Batch;
use synod_wire::trade::TradeRefusal;

/// The most batches in one [`crate::Command::SettleBatches`].
pub const SETTLE_BATCHES_MAX: usize = 16;

/// Stops at the limit, because a decoded batch is some 50 times larger than its bytes.
pub(super) fn decode_batches<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Vec<Batch>, D::Error> {
    struct Limited;

    impl<'de> Visitor<'de> for Limited {
        type Value = Vec<Batch>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {SETTLE_BATCHES_MAX} batches of trades")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Vec<Batch>, A::Error> {
            let mut batches = Vec::new();
            while let Some(batch) = seq.next_element()? {
                if batches.len() == SETTLE_BATCHES_MAX {
                    return Err(A::Error::invalid_length(batches.len() + 1, &self));
                }
                batches.push(batch);
            }
            Ok(batches)
        }
    }

    deserializer.deserialize_seq(Limited)
}

pub(super) fn operation(position: u64, record: &TradeRecord) -> Operation {
    let (offer, first) = (&record.offer, record.offer.order());
    let trade = TradeOperation {
        position,
        proposer: offer.id.proposer,
        incarnation: offer.id.incarnation,
        sequence: offer.id.sequence,
        first_incarnation: first.incarnation,
        first_sequence: first.sequence,
        payer: offer.payer(),
        payee: offer.payee(),
        amount_wh: offer.amount.0,
        price_hundredths: offer.terms.price.map_or(0, |price| price.hundredths()),
        outcome: outcome(record.decision),
        note: offer.terms.note.as_str().to_owned(),
    };
    match offer.terms.price.filter(|_| !offer.terms.fits_level_2()) {
        Some(price) => Operation::PreciseTrade(PreciseTradeOperation::new(trade, price)),
        None => Operation::Trade(trade),
    }
}

fn outcome(decision: Decision) -> TradeOutcome {
    match decision {
        Decision::Settled => TradeOutcome::Settled,
        Decision::Expired => TradeOutcome::Expired,
        Decision::Refused(TradeRefusal::InsufficientCredits) => TradeOutcome::InsufficientCredits,
        Decision::Refused(TradeRefusal::TooMuch) => TradeOutcome::BalanceTooLarge,
        Decision::Refused(TradeRefusal::Busy) => TradeOutcome::Busy,
        Decision::Refused(TradeRefusal::Again) => TradeOutcome::Duplicate,
        Decision::Refused(TradeRefusal::Declined) => TradeOutcome::Declined,
        Decision::Refused(TradeRefusal::Cancelled) => TradeOutcome::Cancelled,
    }
}
