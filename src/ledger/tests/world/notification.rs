//! Turns the nodes' notifications into lines of the trace, and lists their unfinished work.

use crate::world::World;
use synod_ledger::Notification;
use synod_wire::trade::Reply;
use synod_wire::{Token, Wh};

impl World {
    pub fn hear(&mut self, token: Token, notification: &Notification) {
        if let Notification::Decided { record, .. } = notification {
            self.decided.entry(token).or_default().push(record.offer.id);
        }
        let line = match notification {
            Notification::Offered { offer, .. } => {
                let (side, amount, with) = (offer.side.name(), offer.amount, offer.with);
                format!("offers {}: {side} {amount} with {with}", offer.id)
            }
            Notification::AskedBefore { offer, .. } => format!("was asked before: {}", offer.id),
            Notification::Declined { why, .. } => format!("declined: {why}"),
            Notification::Heard(offer) => format!("hears {}", offer.id),
            Notification::Asks(offer) => format!("asks its owner about {}", offer.id),
            Notification::Answered(offer, Reply::Accepted) => {
                format!("{} accepted", offer.id)
            }
            Notification::Answered(offer, Reply::Refused(why)) => {
                format!("{} refused: {}", offer.id, why.reason())
            }
            Notification::Decided { record, .. } => {
                let (payer, payee) = (record.payer_after, record.payee_after);
                let name = record.decision.name();
                format!("{} {name}; payer {payer}, payee {payee}", record.offer.id)
            }
            Notification::OfferedAnew { void, offer } => {
                format!("offers {void} anew as {}", offer.id)
            }
            Notification::Void(offer) => format!("{} is void", offer.id),
            Notification::Outdone { offer, by } => {
                let (mine, other) = (offer.amount, by.amount);
                format!(
                    "{} of {mine} refused: the log decided another one, of {other}",
                    offer.id
                )
            }
            Notification::HeldBack { from, sequence } => format!("holds back {from}:{sequence}"),
            Notification::Refused { from, why } => format!("refuses {from}: {why}"),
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
