//! Checks causal order: compares a node's deliveries with what each author had delivered when it sent the message.

use std::collections::{BTreeMap, BTreeSet};
use synod_ledger::{Accounts, Notification};
use synod_wire::batch::BatchFrame;
use synod_wire::{Clock, Incarnation, Message, Tick, Token, TradeId};

/// Every causal message that was sent, by author and number, with its clock.
#[derive(Default)]
pub struct SentMessages {
    clocks: BTreeMap<(Token, Tick), Clock>,
    requests: BTreeMap<TradeId, Tick>,
    answers: BTreeMap<(TradeId, Token), Vec<Tick>>,
    /// The trades that follow the first one of a batch, by author and message, and whether it has answers.
    followers: BTreeSet<(Token, Tick, bool, TradeId)>,
}

impl SentMessages {
    pub fn note_batch(&mut self, frame: &BatchFrame) {
        let (from, tick) = (frame.from(), frame.tick());
        if self.clocks.contains_key(&(from, tick)) {
            return;
        }
        self.note(from, frame.summary());
        let is_answer = frame.batch().answerer().is_some();
        for id in frame.batch().ids().skip(1) {
            self.followers.insert((from, tick, is_answer, id));
        }
    }

    pub fn note(&mut self, from: Token, message: &Message) {
        let Some(clock) = message.clock() else {
            return;
        };
        let tick = clock.tick(from);
        if self.clocks.insert((from, tick), clock.clone()).is_some() {
            return;
        }
        match message {
            Message::TradeRequest(t) => {
                self.requests.insert(t.offer.id, tick);
            }
            Message::TradeConfirm(t) => {
                self.answers
                    .entry((t.offer.id, from))
                    .or_default()
                    .push(tick);
            }
            _ => {}
        }
    }
}

/// One boot of one node.
#[derive(Default)]
pub struct Checker {
    delivered: Clock,
}

impl Checker {
    /// Adopts a clock whose messages were skipped.
    pub fn take_over(&mut self, clock: &Clock) {
        for (token, tick) in clock.iter() {
            if tick > self.delivered.tick(token) {
                self.delivered.set(token, tick);
            }
        }
    }

    /// Checks that a delivered message is its author's next one, and that all its dependencies are delivered or void.
    pub fn check(
        &mut self,
        me: (Token, Incarnation),
        sent_messages: &SentMessages,
        accounts: &Accounts,
        notification: &Notification,
    ) {
        let (me, mine) = me;
        let (author, id) = match notification {
            Notification::Offered { offer, .. }
            | Notification::OfferedAnew { offer, .. }
            | Notification::Heard(offer) => (offer.id.proposer, offer.id),
            Notification::Answered(offer, reply) => (offer.speaker(*reply), offer.id),
            _ => return,
        };
        let (before, is_answer) = (
            self.delivered.tick(author),
            matches!(notification, Notification::Answered(..)),
        );
        if sent_messages
            .followers
            .contains(&(author, before, is_answer, id))
        {
            return;
        }
        let ticks = match notification {
            Notification::Answered(..) => sent_messages.answers[&(id, author)].clone(),
            _ => vec![sent_messages.requests[&id]],
        };
        let listed = accounts.session(author).map(|s| s.incarnation);
        let next = |tick: &&Tick| {
            Some(tick.incarnation) == listed
                && **tick > before
                && (tick.incarnation > before.incarnation || tick.sequence == before.sequence + 1)
        };
        let tick = *ticks.iter().find(next).unwrap_or_else(|| {
            panic!("{me}: delivers {author}:{ticks:?} after {before:?}");
        });
        assert!(
            tick.incarnation == before.incarnation || tick.sequence == 1,
            "{me}: delivers {author}:{tick:?} first of its incarnation"
        );
        for (about, needed) in sent_messages.clocks[&(author, tick)].iter() {
            let listed = accounts.session(about).map(|s| s.incarnation);
            let met = about == author
                || about == me && needed.incarnation < mine
                || self.delivered.tick(about) >= needed
                || listed.is_some_and(|listed| listed > needed.incarnation)
                || accounts
                    .closed(about, needed.incarnation)
                    .is_some_and(|last| needed.sequence > last);
            assert!(
                met,
                "{me}: delivers {author}:{tick:?} before {about}:{needed:?}; at {}",
                self.delivered
            );
        }
        self.delivered.set(author, tick);
    }

    pub fn delivered(&self) -> &Clock {
        &self.delivered
    }
}
