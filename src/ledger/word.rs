//! What a person says about a trade that the log has not decided: yes or no to somebody else's offer, or that he takes his own back. Each is a signed
//! message like any answer, and the log decides by the first one that reaches the leader.

use crate::Accounts;
use crate::machine::Ledger;
use synod_wire::TradeId;
use synod_wire::message::Kind;
use synod_wire::trade::{Reply, TradeRefusal};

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
        let trade = self.trades.get(&id);
        let trade = trade.filter(|_| !accounts.is_decided(&id));
        let (_, offer, trade) = trade.ok_or(NoWord::Unknown(id))?;
        let me = self.token();
        match word {
            Word::Cancel if id.proposer != me => return Err(NoWord::NotOurs(id)),
            Word::Accept | Word::Reject if offer.with != me => {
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
        let Some((group, place)) = self.trades.find_mut(&id) else {
            return;
        };
        let first = group.offered.first().id;
        if word == Word::Cancel {
            return self.cancel(now, accounts, first, place);
        }
        group.trades[place].word = Some(word == Word::Accept);
        self.answer(now, accounts, &[first]);
    }

    /// The outbox says so first: a restart must not offer it anew. Until the log has decided, the other side's yes may still be the first word.
    fn cancel(&mut self, now: u64, accounts: &Accounts, first: TradeId, place: usize) {
        let replies = [(place, Reply::Refused(TradeRefusal::Cancelled))];
        if let Some((signed, frame)) = self.confirm(now, accounts, first, &replies) {
            self.keep();
            self.spread(Kind::TradeConfirm, frame);
            self.announce(&signed);
        }
    }
}
