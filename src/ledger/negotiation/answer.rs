//! This node's answers. All the replies that it can give to one request go into one message, and none ever changes.

use super::{Context, Local, Negotiation, signer::Replies};
use crate::{Accounts, Notification};
use synod_wire::message::Kind;
use synod_wire::trade::{Reply, TradeRefusal};
use synod_wire::{TradeId, Wh};

/// An owner's decision about an open trade. It is signed like any answer, and the first to reach the leader counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TradeDecision {
    /// Accepts an offer to this node.
    Accept,
    /// Rejects an offer to this node.
    Reject,
    /// Cancels an offer of this node.
    Cancel,
}

/// Why an owner's decision cannot be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecisionError {
    /// The trade is decided, expired or unknown.
    #[error("this node has no pending trade {0}; GET /trades lists the trades")]
    Unknown(TradeId),
    /// Only the counterparty can accept or reject.
    #[error("trade {0} is not offered to this node; only its counterparty can accept or reject it")]
    NotToUs(TradeId),
    /// Only the proposer can cancel.
    #[error("this node did not offer trade {0}; only its proposer can cancel it")]
    NotOurs(TradeId),
    /// This node has replied, and a reply never changes.
    #[error("this node has already responded to trade {0}; wait for the outcome")]
    AlreadyAnswered(TradeId),
    /// This node is recovering, or its session is unlisted or closed.
    #[error("this node cannot sign trades now; retry when it is ready")]
    Mute,
}

const CANCELLED: Reply = Reply::Refused(TradeRefusal::Cancelled);

impl Negotiation {
    /// Whether [`crate::Event::Decide`] would do something.
    pub(crate) fn may_decide(
        &self,
        local: &Local,
        accounts: &Accounts,
        id: TradeId,
        decision: TradeDecision,
    ) -> Result<(), DecisionError> {
        let trade = self.trades.get(&id);
        let trade = trade.filter(|_| !accounts.is_decided(&id));
        let (_, offer, trade) = trade.ok_or(DecisionError::Unknown(id))?;
        let me = local.me.token;
        match decision {
            TradeDecision::Cancel if id.proposer != me => return Err(DecisionError::NotOurs(id)),
            TradeDecision::Accept | TradeDecision::Reject if offer.with != me => {
                return Err(DecisionError::NotToUs(id));
            }
            TradeDecision::Cancel | TradeDecision::Accept | TradeDecision::Reject => {}
        }
        if trade.own_reply.is_some() || trade.approved.is_some() {
            return Err(DecisionError::AlreadyAnswered(id));
        }
        local.check_state(accounts).map_err(|_| DecisionError::Mute)
    }

    pub(crate) fn decide(&mut self, cx: &mut Context, id: TradeId, decision: TradeDecision) {
        if self
            .may_decide(cx.local, cx.accounts, id, decision)
            .is_err()
        {
            return;
        }
        let Some((group, place)) = self.trades.find_mut(&id) else {
            return;
        };
        let first = group.offered.first().id;
        if decision == TradeDecision::Cancel {
            return self.confirm(cx, first, &[(place, CANCELLED)]);
        }
        group.trades[place].approved = Some(decision == TradeDecision::Accept);
        self.answer(cx, &[first]);
    }

    /// Answers the requests that could not be answered when they came.
    pub(crate) fn answer_all(&mut self, cx: &mut Context) {
        let groups = self.trades.groups.keys();
        let others: Vec<_> = groups.filter(|id| id.proposer != cx.me).copied().collect();
        self.answer(cx, &others);
    }

    /// Answers what it can of these groups' offers to this node.
    pub(crate) fn answer(&mut self, cx: &mut Context, groups: &[TradeId]) {
        if cx.local.check_state(cx.accounts).is_err() {
            return;
        }
        let (log_now, mut available) = (cx.log_now(), None);
        for first in groups {
            let is_waiting = self.trades.groups.get(first).is_some_and(|group| {
                let closed = cx.accounts.closed(first.proposer, first.incarnation);
                let offer = group.offered.first();
                offer.with == cx.me
                    && group.totals.unreplied > 0
                    && log_now <= offer.expires_ms
                    && closed.is_none_or(|last| group.message <= last)
            });
            if !is_waiting {
                continue;
            }
            let available = available.get_or_insert_with(|| self.available(cx));
            let replies = self.replies(cx, *first, available);
            self.confirm(cx, *first, &replies);
        }
    }

    /// The new replies to a group's offers, with their positions. It takes what they promise off `available`, and asks
    /// the owner, once, about the offers that need a decision.
    fn replies(
        &mut self,
        cx: &mut Context,
        first: TradeId,
        available: &mut Wh,
    ) -> Vec<(usize, Reply)> {
        let (me, mut replies) = (cx.me, Vec::new());
        let balance = cx.accounts.balance(me).unwrap_or_default();
        let Some(group) = self.trades.groups.get_mut(&first) else {
            return replies;
        };
        let trades = group.offered.offers().iter().zip(&mut group.trades);
        for (place, (offer, trade)) in trades.enumerate() {
            let (pays, left) = (offer.payer() == me, available.checked_sub(offer.amount));
            let reply = match trade.approved {
                _ if trade.is_done || trade.own_reply.is_some() => continue,
                _ if pays && left.is_none() => {
                    Some(Reply::Refused(TradeRefusal::InsufficientCredits))
                }
                _ if !pays && balance.checked_add(offer.amount).is_none() => {
                    Some(Reply::Refused(TradeRefusal::TooMuch))
                }
                None if cx.local.settings.owner_decides && trade.asked => continue,
                None if cx.local.settings.owner_decides => None,
                Some(false) => Some(Reply::Refused(TradeRefusal::Declined)),
                None | Some(true) => Some(Reply::Accepted),
            };
            if cx.accounts.is_decided(&offer.id) {
                continue;
            }
            let Some(reply) = reply else {
                trade.asked = true;
                cx.notify(Notification::Asks(*offer));
                continue;
            };
            if let Some(left) = left.filter(|_| pays && reply == Reply::Accepted) {
                *available = left;
            }
            replies.push((place, reply));
        }
        replies
    }

    /// Sends this node's answers to a request again, unless it has just done so.
    pub(crate) fn repeat_answers(&mut self, cx: &mut Context, first: TradeId) {
        let (now, pause) = (cx.now, cx.local.settings.resend_ms / 2);
        let group = self.trades.groups.get_mut(&first);
        let sent = group.into_iter().flat_map(|g| g.replies_sent.values_mut());
        for sent in sent.filter(|sent| now.saturating_sub(sent.sent_at) >= pause) {
            sent.sent_at = cx.now;
            cx.spread(Kind::TradeConfirm, sent.frame.clone());
        }
    }

    /// Signs, records and sends replies to a group's offers, unless there are none or the clock is full.
    fn confirm(&mut self, cx: &mut Context, first: TradeId, replies: &Replies) {
        let Some(group) = self.trades.groups.get_mut(&first) else {
            return;
        };
        let Some((message, sent)) = self.signer.answers(cx, &group.offered, replies) else {
            return;
        };
        let (tick, frame) = (message.tick, sent.frame.clone());
        for (place, reply) in replies {
            group.trades[*place].own_reply = Some((tick.sequence, *reply));
        }
        group.replies_sent.insert(tick.sequence, sent);
        group.refresh();
        let recorded = self.trades.on_answer(cx, &message);
        recorded.expect("our own answers pass our own rules");
        if matches!(replies, [(_, CANCELLED)]) {
            // A restart must not offer the trade again. An acceptance may still reach the log first.
            self.outbox.sync(cx, &self.trades);
        }
        cx.spread(Kind::TradeConfirm, frame);
        cx.announce(&message.body);
    }
}
