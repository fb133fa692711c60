//! Describes a decided trade for receipts.

use synod_ledger::{Decision, TradeRecord};
use synod_proof::{Operation, TradeOperation, TradeOutcome};
use synod_wire::trade::TradeRefusal;

pub fn operation(position: u64, record: &TradeRecord) -> Operation {
    let (offer, first) = (&record.offer, record.offer.wish());
    Operation::Trade(TradeOperation {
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
    })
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
