//! The undecided trades that this node knows: their offers, their answers, and what the leader may settle. Updates are
//! keyed by trade id and idempotent. They do not depend on causal history, so a member that joined after a request can
//! still answer it. Only the log decides a trade.

mod group;

pub(super) use group::{Group, Sent, Trade};

use super::Context;
use crate::{Accounts, Contradiction, OFFER_TTL_MAX_MS, OpenTrade, Refusal};
use crate::{broadcast::Envelope, settlement::Signed};
use group::Answered;
use std::collections::BTreeMap;
use synod_wire::terms::OrderKey;
use synod_wire::{Incarnation, Offer, Token, TradeId, Wh};

/// The most settlements in one round. Each costs two signature checks.
const SETTLE_MAX: usize = 128;
/// With batches, a proposer may have this many times more open trades than open requests.
pub(super) const TRADES_PER_REQUEST: usize = 16;

/// What one proposer has open.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub requests: usize,
    /// All offers of those requests, because a batch stays in memory until its last trade ends.
    pub offers: usize,
    pub undecided: usize,
}

/// Whether a message was new, or else who violated the protocol and how.
type Recorded = Result<bool, (Token, Refusal)>;

#[derive(Default)]
pub(crate) struct Trades {
    /// By the id of the first offer. No two groups share an id.
    pub groups: BTreeMap<TradeId, Group>,
    /// This node's open offers by idempotency key.
    names: BTreeMap<OrderKey, TradeId>,
    /// The number of answers that were delivered.
    answers: u64,
}

impl Trades {
    pub(crate) fn iter(&self) -> impl Iterator<Item = OpenTrade> {
        let open = self.groups.values().flat_map(Group::open);
        open.map(|(offer, trade)| trade.view(offer))
    }

    /// The groups that this node proposed.
    pub(crate) fn ours(&self) -> impl Iterator<Item = &Group> {
        self.groups.values().filter(|it| it.proposal.is_some())
    }

    /// An open trade.
    pub(crate) fn get(&self, id: &TradeId) -> Option<(&Group, &Offer, &Trade)> {
        let (_, group) = self.groups.range(..=*id).next_back()?;
        let place = group.offered.place(id)?;
        let (offer, trade) = (&group.offered.offers()[place], &group.trades[place]);
        (!trade.is_done).then_some((group, offer, trade))
    }

    /// The group of an open trade, and the trade's position in it.
    pub(crate) fn find_mut(&mut self, id: &TradeId) -> Option<(&mut Group, usize)> {
        let (_, group) = self.groups.range_mut(..=*id).next_back()?;
        let place = group.offered.place(id)?;
        (!group.trades[place].is_done).then_some((group, place))
    }

    /// This node's open offer with this idempotency key.
    pub(crate) fn named(&self, name: OrderKey) -> Option<&Offer> {
        let (_, offer, _) = self.get(self.names.get(&name)?)?;
        Some(offer)
    }

    /// The last group that has one of these offers' ids.
    pub(crate) fn overlapping(&self, signed: &Signed) -> Option<&Group> {
        let (first, last) = (signed.first().id, signed.offers().last()?.id);
        let (_, group) = self.groups.range(..=last).next_back()?;
        (group.offered.offers().last()?.id >= first).then_some(group)
    }

    pub(crate) fn usage(&self, token: Token) -> Usage {
        let id = |incarnation, sequence| TradeId {
            proposer: token,
            incarnation: Incarnation(incarnation),
            sequence,
        };
        let groups = self.groups.range(id(0, 0)..=id(u64::MAX, u64::MAX));
        groups.fold(Usage::default(), |sum, (_, group)| Usage {
            requests: sum.requests + 1,
            offers: sum.offers + group.trades.len(),
            undecided: sum.undecided + group.totals.open,
        })
    }

    /// What this node has promised to pay and the log has not decided, trade by trade.
    pub(crate) fn promised(&self, accounts: &Accounts) -> impl Iterator<Item = (TradeId, Wh)> {
        let groups = self.groups.values();
        let promised = groups.flat_map(|group| {
            let open = group.open();
            open.filter(move |(offer, trade)| group.is_promised(offer, trade))
        });
        let undecided = promised.filter(move |(offer, _)| !accounts.is_decided(&offer.id));
        undecided.map(|(offer, _)| (offer.id, offer.amount))
    }

    /// Records a request, and returns whether its trades are new. It is ignored if the log has decided them, has ended
    /// their incarnation or does not list it yet. A later copy is then considered again.
    pub(crate) fn on_request(&mut self, cx: &mut Context, message: &Envelope<Signed>) -> Recorded {
        let (from, tick, request) = (message.from, message.tick, &message.body);
        let id = request.first().id;
        let is_numbered = request.is_batch() || id.sequence == tick.sequence;
        if (id.proposer, id.incarnation) != (from, tick.incarnation) || !is_numbered {
            return Err((from, Refusal::NotItsOwn(id.proposer)));
        }
        self.learn(cx, from, tick.sequence, request)
    }

    /// Marks a group that [`Self::on_request`] has just taken as this node's own.
    pub(crate) fn adopt(&mut self, first: TradeId, sent: Sent, tickets: &[Option<u64>]) {
        let Some(group) = self.groups.get_mut(&first) else {
            return;
        };
        group.proposal = Some(sent);
        let trades = group.offered.offers().iter().zip(&mut group.trades);
        for ((offer, trade), ticket) in trades.zip(tickets) {
            trade.ticket = *ticket;
            if let Some(name) = offer.terms.name.filter(|_| !trade.is_done) {
                self.names.entry(name).or_insert(offer.id);
            }
        }
        group.refresh();
    }

    /// Records answers, and returns whether any is this incarnation's first answer to its offer.
    pub(crate) fn on_answer(&mut self, cx: &mut Context, message: &Envelope<Signed>) -> Recorded {
        let (accounts, from, confirm) = (cx.accounts, message.from, &message.body);
        let (speaker, incarnation) = confirm.answerer().unwrap_or_default();
        if (speaker, incarnation) != (from, message.tick.incarnation) {
            return Err((from, Refusal::NotItsOwn(speaker)));
        }
        let session = accounts.session(from);
        let Some(session) = session.filter(|s| s.incarnation == incarnation) else {
            return Ok(false);
        };
        let first = confirm.first().id;
        self.learn(cx, from, first.sequence, confirm)?;
        let (Some(cluster), Some(group)) = (accounts.cluster(), self.groups.get_mut(&first)) else {
            return Ok(false);
        };
        // The group's signature over the offers is verified, and the one in this message may not be.
        let Some(signed) = group.offered.with_answers_of(confirm) else {
            return Ok(false);
        };
        let is_signed = || {
            let statement = signed.answer_signature(cluster);
            statement.is_some_and(|it| accounts.signatures.is_signed(it, session.key))
        };
        let mut fresh = Vec::new();
        for (place, reply) in signed.replies() {
            let trade = &group.trades[place];
            let before = trade.answer.and_then(|(rank, _)| group.answers.get(&rank));
            let before = before.and_then(|it| Some((&it.signed, it.signed.answerer()?)));
            match before {
                _ if trade.is_done => {}
                // Of an answer and a cancellation, the one that was heard first counts.
                Some((_, (other, newer))) if other != from || newer > incarnation => {}
                Some((before, (_, same))) if same == incarnation => {
                    if !before.contradicts(&signed, place) {
                        continue;
                    }
                    if is_signed() {
                        let id = signed.offers()[place].id;
                        let proof = Contradiction::of_answers(id, incarnation, [before, &signed]);
                        cx.accuse(from, proof);
                    }
                    return Err((from, Refusal::SecondAnswer));
                }
                Some(_) | None => fresh.push((place, reply)),
            }
        }
        if fresh.is_empty() {
            return Ok(false);
        }
        if !is_signed() {
            return Err((from, Refusal::AnswerSignature));
        }
        self.answers += 1;
        for (place, reply) in fresh {
            group.trades[place].answer = Some((self.answers, reply));
        }
        let answered = Answered {
            signed,
            proposed_at: None,
        };
        group.answers.insert(self.answers, answered);
        group.refresh();
        Ok(true)
    }

    fn learn(&mut self, cx: &mut Context, from: Token, message: u64, signed: &Signed) -> Recorded {
        let (accounts, open_max) = (cx.accounts, cx.local.settings.open_per_author_max);
        // A batch does not decode unless all its offers pass `check`.
        let (offer, offers) = (signed.first(), signed.offers());
        let proposer = offer.id.proposer;
        if offer.check().is_err() {
            return Err((from, Refusal::Offer));
        }
        if accounts.balance(offer.with).is_none() {
            return Err((from, Refusal::Unknown(offer.with)));
        }
        let session = accounts.session(proposer);
        let session = session.filter(|s| s.incarnation == offer.id.incarnation);
        let (Some(session), Some(cluster)) = (session, accounts.cluster()) else {
            return Ok(false);
        };
        let known = self.overlapping(signed).map(|group| &group.offered);
        if matches!(signed, Signed::Batch(batch) if !accounts.takes(batch))
            || known.is_some_and(|known| known.has_same_offers(signed))
            || offers.iter().all(|offer| accounts.is_decided(&offer.id))
        {
            return Ok(false);
        }
        // Only new offers are checked, so a recorded one stays if the clock is set back.
        if offer.expires_ms > cx.log_now().saturating_add(OFFER_TTL_MAX_MS) {
            return Err((from, Refusal::Offer));
        }
        let statement = signed.offer_signature(cluster);
        if !accounts.signatures.is_signed(statement, session.key) {
            return Err((from, Refusal::OfferSignature));
        }
        if let Some(known) = known {
            let shared = offer.id.sequence.max(known.first().id.sequence);
            let proof = Contradiction::of_offers(known, &signed.without_answers());
            proof.into_iter().for_each(|it| cx.accuse(proposer, it));
            return Err((proposer, Refusal::Equivocation(shared)));
        }
        let usage = self.usage(proposer);
        let offers_max = open_max.saturating_mul(TRADES_PER_REQUEST);
        if usage.requests >= open_max || usage.offers + offers.len() > offers_max {
            return Err((proposer, Refusal::TooMany(proposer)));
        }
        let trades = offers.iter().map(|offer| Trade {
            is_done: accounts.is_decided(&offer.id),
            ..Trade::default()
        });
        let group = Group::new(signed.without_answers(), message, trades.collect());
        self.groups.insert(offer.id, group);
        Ok(true)
    }

    /// What the leader writes now, in the order in which the answers were delivered here; then what has expired.
    pub(crate) fn settle(&mut self, cx: &Context) -> Vec<Signed> {
        let (groups, now, log_time_ms) = (self.groups.iter(), cx.now, cx.log_now());
        let mut due: Vec<(u64, TradeId)> = groups
            .flat_map(|(id, group)| group.due(now, log_time_ms).map(move |rank| (rank, *id)))
            .collect();
        due.sort_unstable();
        due.truncate(SETTLE_MAX);
        let propose = |(rank, id): (u64, TradeId)| self.groups.get_mut(&id)?.propose(cx, rank);
        due.into_iter().filter_map(propose).collect()
    }

    /// Makes settlements that the log did not take due again.
    pub(crate) fn not_taken(&mut self, ids: &[TradeId]) {
        for id in ids {
            if let Some((group, place)) = self.find_mut(id) {
                group.not_taken(place);
            }
        }
    }

    /// Ends an open trade, and returns its ticket if it is an offer of this node. Call [`Self::tidy`] afterwards.
    pub(crate) fn finish(&mut self, id: &TradeId) -> Option<Option<u64>> {
        let (group, place) = self.find_mut(id)?;
        (group.trades[place].is_done, group.is_stale) = (true, true);
        group.proposal.as_ref()?;
        let ticket = group.trades[place].ticket;
        let name = group.offered.offers()[place].terms.name;
        if let Some(name) = name.filter(|name| self.names.get(name) == Some(id)) {
            self.names.remove(&name);
        }
        Some(ticket)
    }

    /// Refreshes the groups in which trades have ended, and drops those without an open trade.
    pub(crate) fn tidy(&mut self) {
        self.groups.retain(|_, group| {
            if group.is_stale {
                group.refresh();
            }
            group.totals.open > 0
        });
    }

    /// Whether the first open trade of any group is decided. That shows decisions that left no record.
    pub(crate) fn has_decided(&self, accounts: &Accounts) -> bool {
        let mut firsts = self.groups.values().filter_map(|it| it.totals.first_open);
        firsts.any(|id| accounts.is_decided(&id))
    }

    /// Ends the trades of others that are decided, or can never be. Returns the offers to `me` that ended with their
    /// proposer's session, if this node or its owner was involved.
    ///
    /// A trade is forgotten `grace_ms` after its expiry: its proposer repeats it if the log still owes a decision. One
    /// that this node answered goes by `now_ms`, the later of log time and the wall clock, because the log may have
    /// decided another offer with that id, or may never hear of it. Only with `lagged` is every trade looked up.
    pub(crate) fn prune(&mut self, cx: &Context, lagged: bool) -> Vec<Offer> {
        let (accounts, me, grace_ms) = (cx.accounts, cx.me, cx.local.settings.offer_ttl_ms);
        let (log_time_ms, now_ms) = (cx.local.facts.log_time_ms, cx.log_now());
        let mut void = Vec::new();
        for (id, group) in &mut self.groups {
            let session = accounts.session(id.proposer);
            let ended = session.is_none_or(|s| s.incarnation > id.incarnation);
            let kept_until_ms = group.offered.first().expires_ms.saturating_add(grace_ms);
            if group.proposal.is_some() || !(lagged || ended || now_ms > kept_until_ms) {
                continue;
            }
            let trades = group.offered.offers().iter().zip(&mut group.trades);
            for (offer, trade) in trades.filter(|(_, trade)| !trade.is_done) {
                let time_ms = trade.own_reply.map_or(log_time_ms, |_| now_ms);
                let decided = accounts.is_decided(&offer.id);
                if ended && !decided && offer.with == me && (trade.is_accepted() || trade.asked) {
                    void.push(*offer);
                }
                trade.is_done = ended || decided || time_ms > kept_until_ms;
                group.is_stale |= trade.is_done;
            }
        }
        self.tidy();
        void
    }
}
