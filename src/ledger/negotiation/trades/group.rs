//! The open trades of one TRADE_REQUEST: a single offer, or a batch.
//!
//! A group keeps totals over its trades, so that an event visits only the trades of the groups that it concerns.

use crate::{Accounts, Judgement, OpenTrade, WrongTrade};
use crate::{negotiation::Context, settlement::Signed};
use std::collections::{BTreeMap, BTreeSet};
use synod_wire::trade::{Reply, Side, TradeRefusal};
use synod_wire::{Offer, TradeId};

/// The same settlement is written again after this.
const SETTLE_AGAIN_MS: u64 = 1_000;
/// The rank of an expiry, which comes after every answer.
const EXPIRY: u64 = u64::MAX;

pub(crate) struct Group {
    /// The offers, without answers.
    pub offered: Signed,
    /// The number of the request, or a higher one if only an answer was heard.
    pub message: u64,
    /// One for each offer. Call [`Self::refresh`] after a change.
    pub trades: Vec<Trade>,
    /// This node's request, if it is the proposer.
    pub proposal: Option<Sent>,
    /// This node's answers or cancellations, by message number.
    pub replies_sent: BTreeMap<u64, Sent>,
    /// The answers that came first for an open trade, by their rank in the order of delivery.
    pub answers: BTreeMap<u64, Answered>,
    /// When the expiry was last proposed to the log.
    expiry_at: Option<u64>,
    /// When a copy of the request, and one of an answer, may next be relayed.
    pub relay_at: [u64; 2],
    pub totals: Totals,
    /// A trade has ended since the last refresh.
    pub is_stale: bool,
}

#[derive(Clone, Default)]
pub(crate) struct Trade {
    /// It is no longer open.
    pub is_done: bool,
    /// The client's ticket, for an offer of this node.
    pub ticket: Option<u64>,
    /// The first reply that was delivered, and its key in [`Group::answers`].
    pub answer: Option<(u64, Reply)>,
    /// This node's reply, and its key in [`Group::replies_sent`].
    pub own_reply: Option<(u64, Reply)>,
    /// The owner's decision.
    pub approved: Option<bool>,
    /// The owner was asked.
    pub asked: bool,
}

pub(crate) struct Answered {
    pub signed: Signed,
    /// When it was last proposed to the log.
    pub proposed_at: Option<u64>,
}

/// A frame of this node, which is repeated until the log has decided its trades.
pub(crate) struct Sent {
    pub frame: Vec<u8>,
    pub sent_at: u64,
    pub due: u64,
    pub copies: u32,
}

/// Over the open trades of a group.
#[derive(Default)]
pub(crate) struct Totals {
    pub open: usize,
    pub first_open: Option<TradeId>,
    /// Trades without any reply.
    pub unanswered: usize,
    /// Trades without a reply of this node.
    pub unreplied: usize,
    /// What this node has promised to pay.
    pub promised_wh: u128,
}

impl Trade {
    pub(crate) fn is_accepted(&self) -> bool {
        matches!(self.own_reply, Some((_, Reply::Accepted)))
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        let cancelled = Reply::Refused(TradeRefusal::Cancelled);
        self.own_reply.is_some_and(|(_, reply)| reply == cancelled)
    }

    pub(crate) fn view(&self, offer: &Offer) -> OpenTrade {
        OpenTrade {
            offer: *offer,
            reply: self.answer.map(|(_, reply)| reply),
            asks: self.asked && self.approved.is_none() && self.own_reply.is_none(),
        }
    }
}

impl Group {
    pub(crate) fn new(offered: Signed, message: u64, trades: Vec<Trade>) -> Self {
        let mut group = Self {
            offered,
            message,
            trades,
            proposal: None,
            replies_sent: BTreeMap::new(),
            answers: BTreeMap::new(),
            expiry_at: None,
            relay_at: [0; 2],
            totals: Totals::default(),
            is_stale: false,
        };
        group.refresh();
        group
    }

    /// The open trades, ascending by id.
    pub(crate) fn open(&self) -> impl Iterator<Item = (&Offer, &Trade)> {
        let all = self.offered.offers().iter().zip(&self.trades);
        all.filter(|(_, trade)| !trade.is_done)
    }

    /// Whether this node has promised to pay for one of the trades.
    pub(crate) fn is_promised(&self, offer: &Offer, trade: &Trade) -> bool {
        match offer.side {
            Side::Sell => self.proposal.is_some(),
            Side::Buy => trade.is_accepted(),
        }
    }

    /// Recomputes the totals, and drops the answers that no open trade needs.
    pub(crate) fn refresh(&mut self) {
        let mut totals = Totals::default();
        let (mut answers, mut sent) = (BTreeSet::new(), BTreeSet::new());
        for (offer, trade) in self.open() {
            totals.open += 1;
            totals.first_open.get_or_insert(offer.id);
            totals.unanswered += usize::from(trade.answer.is_none());
            totals.unreplied += usize::from(trade.own_reply.is_none());
            if self.is_promised(offer, trade) {
                totals.promised_wh += u128::from(offer.amount.0);
            }
            answers.extend(trade.answer.map(|(rank, _)| rank));
            sent.extend(trade.own_reply.map(|(sequence, _)| sequence));
        }
        self.answers.retain(|rank, _| answers.contains(rank));
        self.replies_sent.retain(|key, _| sent.contains(key));
        (self.totals, self.is_stale) = (totals, false);
    }

    /// The ranks of the settlements that a leader should write now.
    pub(crate) fn due(&self, now: u64, log_time_ms: u64) -> impl Iterator<Item = u64> {
        let is_due =
            move |at: Option<u64>| at.is_none_or(|at| now.saturating_sub(at) >= SETTLE_AGAIN_MS);
        let is_expired = log_time_ms > self.offered.first().expires_ms;
        let expiry = is_expired && self.totals.unanswered > 0 && is_due(self.expiry_at);
        let answers = self.answers.iter();
        let answers = answers.filter(move |(_, answered)| is_due(answered.proposed_at));
        let ranks = answers.map(|(rank, _)| *rank);
        ranks.chain(expiry.then_some(EXPIRY))
    }

    /// The settlement of this rank, if an honest leader writes one now.
    pub(crate) fn propose(&mut self, cx: &Context, rank: u64) -> Option<Signed> {
        let (now, log_time_ms, accounts) = (cx.now, cx.log_now(), cx.accounts);
        if self.is_blocked(rank) {
            return None;
        }
        if let Some(answered) = self.answers.get_mut(&rank) {
            answered.proposed_at = Some(now);
            match accounts.review(log_time_ms, &answered.signed) {
                Ok(()) => return Some(answered.signed.clone()),
                // A clock was set back. The answer waits until the time is right.
                Err(Judgement::Wrong(WrongTrade::Offer)) => return None,
                Err(_) => self.drop_if_void(rank, accounts),
            }
        }
        self.expiry_at = Some(now);
        let reviewed = accounts.review(log_time_ms, &self.offered);
        reviewed.is_ok().then(|| self.offered.clone())
    }

    /// Whether these answers include one to a trade whose earlier reply is still undecided. They wait for that, so that
    /// a
    /// lost entry cannot let an acceptance overtake a cancellation.
    fn is_blocked(&self, rank: u64) -> bool {
        let answered = self.answers.get(&rank).into_iter();
        let mut replies = answered.flat_map(|answered| answered.signed.replies());
        replies.any(|(place, _)| {
            let trade = &self.trades[place];
            !trade.is_done && trade.answer.is_some_and(|(first, _)| first < rank)
        })
    }

    /// The answers of an ended incarnation make room for those of the new one.
    fn drop_if_void(&mut self, rank: u64, accounts: &Accounts) {
        let answerer = self.answers.get(&rank).and_then(|it| it.signed.answerer());
        let is_void = answerer.is_some_and(|(speaker, incarnation)| {
            let session = accounts.session(speaker);
            session.is_none_or(|session| session.incarnation > incarnation)
        });
        if is_void {
            for trade in &mut self.trades {
                trade.answer.take_if(|(of, _)| *of == rank);
            }
            self.refresh();
        }
    }

    /// Makes the settlement of the trade at this place due again.
    pub(crate) fn not_taken(&mut self, place: usize) {
        self.expiry_at = None;
        let rank = self.trades[place].answer.map(|(rank, _)| rank);
        if let Some(answered) = rank.and_then(|rank| self.answers.get_mut(&rank)) {
            answered.proposed_at = None;
        }
    }
}
