//! What a person says about a trade that the log has not decided: yes or no to somebody else's offer, or that he takes his own back. Each is a signed
//! message like any answer, and the log decides by the first one that reaches the leader.

use crate::machine::Ledger;
use crate::{Accounts, Effect, News};
use synod_wire::message::{Kind, TradeConfirm};
use synod_wire::trade::{Answer, Reply, TradeRefusal};
use synod_wire::{Message, Offer, TradeId};

/// See the head of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word {
    /// To an offer to us.
    Accept,
    /// To an offer to us.
    Reject,
    /// Of an offer of ours.
    Cancel,
}

/// Why a word has nothing to go to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoWord {
    /// Decided, expired, or never heard of.
    #[error("this node has no pending trade {0}; GET /trades lists the trades")]
    Unknown(TradeId),
    /// To accept or reject what is offered to others, or what we offer.
    #[error("trade {0} is not offered to this node; only its counterparty can accept or reject it")]
    NotToUs(TradeId),
    /// To cancel what others offer.
    #[error("this node did not offer trade {0}; only its proposer can cancel it")]
    NotOurs(TradeId),
    /// This node's word to an id never changes.
    #[error("this node has already responded to trade {0}; wait for the outcome")]
    Said(TradeId),
    /// Muted, not listed, or closed.
    #[error("this node cannot sign trades now; retry when it is ready")]
    Mute,
}

impl Ledger {
    /// Whether [`crate::Event::Say`] would do something.
    pub fn may_say(&self, accounts: &Accounts, id: TradeId, word: Word) -> Result<(), NoWord> {
        let trade = self.trades.open.get(&id);
        let trade = trade.filter(|_| !accounts.is_decided(&id));
        let trade = trade.ok_or(NoWord::Unknown(id))?;
        let me = self.token();
        match word {
            Word::Cancel if id.proposer != me => return Err(NoWord::NotOurs(id)),
            Word::Accept | Word::Reject if trade.offer.with != me => {
                return Err(NoWord::NotToUs(id));
            }
            Word::Cancel | Word::Accept | Word::Reject => {}
        }
        if trade.said.is_some() || trade.word.is_some() {
            return Err(NoWord::Said(id));
        }
        match self.speaks(accounts) {
            true => Ok(()),
            false => Err(NoWord::Mute),
        }
    }

    pub(crate) fn say(&mut self, now: u64, accounts: &Accounts, id: TradeId, word: Word) {
        if self.may_say(accounts, id, word).is_err() {
            return;
        }
        if word == Word::Cancel {
            return self.cancel(now, accounts, id);
        }
        if let Some(trade) = self.trades.open.get_mut(&id) {
            trade.word = Some(word == Word::Accept);
        }
        self.answer(now, accounts, id);
    }

    /// The outbox says so first: a restart must not offer it anew. Until the log has decided, the other side's yes may still be the first word.
    fn cancel(&mut self, now: u64, accounts: &Accounts, id: TradeId) {
        let Some((offer, offered)) = self.trades.open.get(&id).map(|t| (t.offer, t.offered)) else {
            return;
        };
        let reply = Reply::Refused(TradeRefusal::Cancelled);
        if let Some(frame) = self.confirm(now, accounts, &offer, offered, reply) {
            self.keep();
            self.effect(Effect::Spread {
                kind: Kind::TradeConfirm,
                frame,
            });
            self.news(News::Answered(offer, reply));
        }
    }

    /// Signs a reply, numbers it as our next message and remembers that we said it; none = our clock is full.
    pub(crate) fn confirm(
        &mut self,
        now: u64,
        accounts: &Accounts,
        offer: &Offer,
        offered: synod_wire::trade::Signature,
        reply: Reply,
    ) -> Option<Vec<u8>> {
        let clock = self.causal.next_own()?;
        let (cluster, incarnation) = (self.me.cluster, self.me.incarnation);
        let session = &self.me.session;
        let answer = Answer::sign(cluster, session, offer, incarnation, reply);
        accounts
            .checked
            .own_answer(cluster, session.public(), offer, &answer);
        let tick = clock.tick(self.token());
        let confirm = TradeConfirm {
            clock,
            offer: *offer,
            offered,
            answer,
        };
        let message = Message::TradeConfirm(confirm.clone());
        let sent = self.seal_slowly(now, &message);
        let frame = sent.frame.clone();
        if let Some(trade) = self.trades.open.get_mut(&offer.id) {
            trade.said = Some((reply, sent));
        }
        let (bounds, me) = (self.bounds(now), self.token());
        let heard = self.trades.answered(accounts, bounds, me, tick, &confirm);
        assert!(
            heard.is_ok(),
            "our own answers pass our own rules: {heard:?}"
        );
        Some(frame)
    }
}
