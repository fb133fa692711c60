//! What every step of a negotiation works with: this node's session, the accounts, the broadcast and the effects.

use super::payload::TradeMessage;
use crate::broadcast::Broadcast;
use crate::settlement::{Accounts, Signed};
use crate::{Contradiction, Declined, Effect, Facts, Identity, Notification, Refusal, Settings};
use std::collections::VecDeque;
use synod_wire::{Token, message::Kind};

/// This node's session, and what the last tick reported about it.
pub(crate) struct Local {
    pub settings: Settings,
    pub me: Identity,
    pub facts: Facts,
    pub ticked_at: Option<u64>,
    /// Another session has used this incarnation's trade ids, because a reorganisation reverted its registration.
    pub reused: bool,
}

impl Local {
    /// Whether the log lists this very session.
    pub(crate) fn is_listed(&self, accounts: &Accounts) -> bool {
        let (session, key) = (accounts.session(self.me.token), self.me.session.public());
        session.is_some_and(|s| s.incarnation == self.me.incarnation && s.key == key)
    }

    /// See [`crate::Ledger::is_closed`].
    pub(crate) fn is_closed(&self, accounts: &Accounts) -> bool {
        let closed = accounts.closed(self.me.token, self.me.incarnation);
        self.reused || closed.is_some()
    }

    /// Why this node cannot sign a new message.
    pub(crate) fn check_state(&self, accounts: &Accounts) -> Result<(), Declined> {
        if !self.facts.may_speak {
            return Err(Declined::Muted);
        }
        if !self.is_listed(accounts) {
            return Err(Declined::NotListed);
        }
        if self.is_closed(accounts) {
            return Err(Declined::Closed);
        }
        Ok(())
    }
}

pub(crate) struct Context<'a> {
    pub now: u64,
    pub me: Token,
    pub local: &'a mut Local,
    pub accounts: &'a Accounts,
    pub broadcast: &'a mut Broadcast<TradeMessage>,
    pub effects: &'a mut VecDeque<Effect>,
}

impl Context<'_> {
    /// The time by which offers expire: the later of the wall clock and log time, so no single clock decides.
    pub(crate) fn log_now(&self) -> u64 {
        let (now, facts) = (self.now, &self.local.facts);
        let since = now.saturating_sub(self.local.ticked_at.unwrap_or(now));
        facts.wall_ms.saturating_add(since).max(facts.log_time_ms)
    }

    pub(crate) fn sends_batches(&self) -> bool {
        self.accounts.takes_batches()
    }

    pub(crate) fn effect(&mut self, effect: Effect) {
        self.effects.push_back(effect);
    }

    pub(crate) fn notify(&mut self, notification: Notification) {
        self.effect(Effect::Notification(notification));
    }

    pub(crate) fn refuse(&mut self, from: Token, why: Refusal) {
        let refused = &mut self.broadcast.queue.stats.refused;
        *refused.entry(why.label()).or_default() += 1;
        self.notify(Notification::Refused { from, why });
    }

    /// Keeps the first proof that a member has equivocated.
    pub(crate) fn accuse(&mut self, token: Token, proof: Contradiction) {
        let proofs = &mut self.broadcast.queue.contradictions;
        proofs.entry(token).or_insert(proof);
    }

    pub(crate) fn spread(&mut self, kind: Kind, frame: Vec<u8>) {
        self.effect(Effect::Spread { kind, frame });
    }

    /// Reports each trade of a message that was delivered.
    pub(crate) fn announce(&mut self, signed: &Signed) {
        let offers = signed.offers();
        if signed.answerer().is_none() {
            offers
                .iter()
                .for_each(|it| self.notify(Notification::Heard(*it)));
        }
        for (place, reply) in signed.replies() {
            self.notify(Notification::Answered(offers[place], reply));
        }
    }
}
