//! Turns the nodes' notifications into lines of the trace, and lists their unfinished work.

use crate::world::World;
use synod_ledger::News;
use synod_wire::trade::Reply;
use synod_wire::{Token, Wh};

impl World {
    pub fn hear(&mut self, token: Token, news: &News) {
        if let News::Decided { record, .. } = news {
            self.decided.entry(token).or_default().push(record.offer.id);
        }
        let line = match news {
            News::Offered { offer, .. } => {
                let (side, amount, with) = (offer.side.name(), offer.amount, offer.with);
                format!("offers {}: {side} {amount} with {with}", offer.id)
            }
            News::AskedBefore { offer, .. } => format!("was asked before: {}", offer.id),
            News::Declined { why, .. } => format!("declined: {why}"),
            News::Heard(offer) => format!("hears {}", offer.id),
            News::Asks(offer) => format!("asks its owner about {}", offer.id),
            News::Answered(offer, Reply::Accepted) => {
                format!("{} accepted", offer.id)
            }
            News::Answered(offer, Reply::Refused(why)) => {
                format!("{} refused: {}", offer.id, why.reason())
            }
            News::Decided { record, .. } => {
                let (payer, payee) = (record.payer_after, record.payee_after);
                let name = record.decision.name();
                format!("{} {name}; payer {payer}, payee {payee}", record.offer.id)
            }
            News::OfferedAnew { void, offer } => format!("offers {void} anew as {}", offer.id),
            News::Void(offer) => format!("{} is void", offer.id),
            News::Outdone { offer, by } => {
                let (mine, other) = (offer.amount, by.amount);
                format!(
                    "{} of {mine} refused: the log decided another one, of {other}",
                    offer.id
                )
            }
            News::HeldBack { from, sequence } => format!("holds back {from}:{sequence}"),
            News::Refused { from, why } => format!("refuses {from}: {why}"),
        };
        self.note(format!("{token}: {line}"));
    }

    /// The unfinished work. It is empty once everything is decided, delivered and forgotten, and no tick is due.
    pub fn unrest(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (token, node) in &self.nodes {
            let Some(ledger) = &node.ledger else {
                continue;
            };
            let open: Vec<String> = ledger.open().map(|t| t.offer.id.to_string()).collect();
            let reserved = ledger.reserved(&node.accounts);
            if !open.is_empty()
                || ledger.buffered() > 0
                || !node.outbox.is_empty()
                || reserved != Wh(0)
            {
                let (held, kept) = (ledger.buffered(), node.outbox.len());
                found.push(format!(
                    "{token}: open {open:?}, {held} held, {kept} in the outbox, {reserved} reserved"
                ));
            }
            if node.applied < self.log.entries.len() {
                found.push(format!("{token}: its log is behind"));
            }
            if ledger.deadline() != u64::MAX {
                found.push(format!("{token}: wants a tick at {}", ledger.deadline()));
            }
        }
        found
    }
}
