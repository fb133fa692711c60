//! This node's answers. All the replies that it can give to one request go into one message, and none ever changes.

use crate::machine::Ledger;
use crate::signed::Signed;
use crate::speak::SLOWER;
use crate::{Accounts, News, Settlement};
use synod_wire::message::Kind;
use synod_wire::trade::{Answer, Reply, TradeRefusal};
use synod_wire::{TradeId, Wh};

impl Ledger {
    /// Answers the requests that could not be answered when they came.
    pub(crate) fn answer_all(&mut self, now: u64, accounts: &Accounts) {
        let groups = self.trades.groups.keys();
        let others: Vec<_> = groups
            .filter(|id| id.proposer != self.token())
            .copied()
            .collect();
        self.answer(now, accounts, &others);
    }

    /// Answers what it can of these groups' offers to this node.
    pub(crate) fn answer(&mut self, now: u64, accounts: &Accounts, groups: &[TradeId]) {
        if !self.speaks(accounts) {
            return;
        }
        let (log_now, mut available) = (self.log_now(now), None);
        for first in groups {
            let is_waiting = self.trades.groups.get(first).is_some_and(|group| {
                let closed = accounts.closed(first.proposer, first.incarnation);
                let offer = group.offered.first();
                offer.with == self.token()
                    && group.totals.unsaid > 0
                    && log_now <= offer.expires_ms
                    && closed.is_none_or(|last| group.message <= last)
            });
            if !is_waiting {
                continue;
            }
            let available = available.get_or_insert_with(|| self.available(accounts));
            let replies = self.replies(accounts, *first, available);
            if let Some((signed, frame)) = self.confirm(now, accounts, *first, &replies) {
                self.spread(Kind::TradeConfirm, frame);
                self.announce(&signed);
            }
        }
    }

    /// The new replies to a group's offers, with their positions. It takes what they promise off `available`, and asks
    /// the owner, once, about the offers that need a decision.
    fn replies(
        &mut self,
        accounts: &Accounts,
        first: TradeId,
        available: &mut Wh,
    ) -> Vec<(usize, Reply)> {
        let (me, mut replies, mut asks) = (self.token(), Vec::new(), Vec::new());
        let balance = accounts.balance(me).unwrap_or_default();
        let Some(group) = self.trades.groups.get_mut(&first) else {
            return replies;
        };
        let trades = group.offered.offers().iter().zip(&mut group.trades);
        for (place, (offer, trade)) in trades.enumerate() {
            let (pays, left) = (offer.payer() == me, available.checked_sub(offer.amount));
            let reply = match trade.word {
                _ if trade.is_done || trade.said.is_some() => continue,
                _ if pays && left.is_none() => {
                    Some(Reply::Refused(TradeRefusal::InsufficientCredits))
                }
                _ if !pays && balance.checked_add(offer.amount).is_none() => {
                    Some(Reply::Refused(TradeRefusal::TooMuch))
                }
                None if self.settings.owner_decides && trade.asked => continue,
                None if self.settings.owner_decides => None,
                Some(false) => Some(Reply::Refused(TradeRefusal::Declined)),
                None | Some(true) => Some(Reply::Accepted),
            };
            if accounts.is_decided(&offer.id) {
                continue;
            }
            let Some(reply) = reply else {
                trade.asked = true;
                asks.push(*offer);
                continue;
            };
            if let Some(left) = left.filter(|_| pays && reply == Reply::Accepted) {
                *available = left;
            }
            replies.push((place, reply));
        }
        for offer in asks {
            self.news(News::Asks(offer));
        }
        replies
    }

    /// Sends this node's answers to a request again, unless it has just done so.
    pub(crate) fn repeat_answers(&mut self, now: u64, first: TradeId) {
        let pause = self.settings.resend_ms / 2;
        let group = self.trades.groups.get_mut(&first);
        let said = group.into_iter().flat_map(|group| group.said.values_mut());
        let mut frames = Vec::new();
        for sent in said.filter(|sent| now.saturating_sub(sent.sent_at) >= pause) {
            sent.sent_at = now;
            frames.push(sent.frame.clone());
        }
        for frame in frames {
            self.spread(Kind::TradeConfirm, frame);
        }
    }

    /// Signs replies to a group's offers as this node's next message, and delivers it here. It is not sent yet. `None`
    /// if there are no replies, or if the clock is full.
    pub(crate) fn confirm(
        &mut self,
        now: u64,
        accounts: &Accounts,
        first: TradeId,
        replies: &[(usize, Reply)],
    ) -> Option<(Signed, Vec<u8>)> {
        let (_, reply) = *replies.first()?;
        let clock = self.causal.next_own()?;
        let (me, cluster, session) = (self.token(), self.me.cluster, &self.me.session);
        let (signed, frame) = match &self.trades.groups.get(&first)?.offered {
            Signed::Single(single) => {
                let incarnation = self.me.incarnation;
                let answer = Answer::sign(cluster, session, &single.offer, incarnation, reply);
                let answer = Some(answer);
                let single = Settlement { answer, ..**single };
                let frame = self
                    .sealer
                    .seal(session, None, &single.message(clock.clone()));
                (Signed::from(single), frame)
            }
            Signed::Batch(batch) => {
                let mut all = vec![None; batch.offers().len()];
                for (place, reply) in replies {
                    all[*place] = Some(*reply);
                }
                let sealed = self.sealer.seal_answers(session, clock.clone(), batch, all);
                let sealed = sealed.expect("there is a reply, and all are this node's");
                (
                    Signed::from(sealed.batch().clone()),
                    sealed.bytes().to_vec(),
                )
            }
        };
        (accounts.checked).trust(signed.answer_signature(cluster)?, session.public());
        // Nobody waits for the copies of an answer as for those of an offer.
        let again_ms = self.settings.resend_ms.saturating_mul(SLOWER);
        let (tick, sent) = (clock.tick(me), self.sent(now, &clock, &frame, again_ms));
        let group = self.trades.groups.get_mut(&first)?;
        for (place, reply) in replies {
            group.trades[*place].said = Some((tick.sequence, *reply));
        }
        group.said.insert(tick.sequence, sent);
        group.refresh();
        let bounds = self.bounds(now);
        let heard = self.trades.answered(accounts, bounds, me, tick, &signed);
        assert!(
            heard.is_ok(),
            "our own answers pass our own rules: {heard:?}"
        );
        Some((signed, frame))
    }
}
