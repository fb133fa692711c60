//! Who has how much: a function of the log alone. An entry is judged when it is applied, on
//! every node alike, by the sessions that the `Members` entry before it lists. A trade id is decided once, by the
//! first entry that names it; the sum of all balances is what was issued, after every entry.

mod format;
mod judge;

use crate::OFFER_TTL_MAX_MS;
use crate::checked::Checked;
use crate::history::{Archived, History, Window};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use synod_wire::terms::WishName;
use synod_wire::trade::{Answer, Offer, Signature, TradeRefusal};
use synod_wire::{ClusterId, Hash, Incarnation, SessionPublic, Token, TradeId, Wh};

/// What a `Settle` entry says: an offer and, unless it has expired without one, its answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    /// The offer.
    #[serde(deserialize_with = "format::level_1_offer")]
    pub offer: Offer,
    /// The proposer's signature.
    pub offered: Signature,
    /// The other side's answer; none = nobody answered in time.
    pub answer: Option<Answer>,
}

/// Clocks that differ by less are no fault: followers let the log's be so far ahead of theirs, too. Who has such a clock and makes the longest offers
/// waits until they may be answered.
const CLOCKS_APART_MAX_MS: u64 = 60_000;

impl Settlement {
    /// May an honest leader write it at this time, unix milliseconds? With an answer only when the offer lives for no longer than may be answered. Without one only
    /// when it has expired, or lives for so long that its proposer's clock is wrong; that is still so when the entry gets its time, a moment later.
    pub fn is_due(&self, now_ms: u64) -> bool {
        is_due(self.offer.expires_ms, self.answer.is_some(), now_ms)
    }
}

/// [`Settlement::is_due`] for either format.
pub(crate) fn is_due(expires_ms: u64, is_answered: bool, now_ms: u64) -> bool {
    let longest = now_ms.saturating_add(OFFER_TTL_MAX_MS);
    match is_answered {
        true => expires_ms <= longest,
        false => now_ms > expires_ms || expires_ms > longest.saturating_add(CLOCKS_APART_MAX_MS),
    }
}

/// How a trade ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Decision {
    /// The credits moved.
    Settled,
    /// The other side refused, or the balance did not cover it here.
    Refused(TradeRefusal),
    /// Its entry came after its expiry; or so long before it that nobody could answer.
    Expired,
}

impl Decision {
    /// `settled`, `refused`, `expired`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Settled => "settled",
            Self::Refused(_) => "refused",
            Self::Expired => "expired",
        }
    }
}

/// A trade that the log has decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TradeRecord {
    /// What was offered.
    pub offer: Offer,
    /// How it ended.
    pub decision: Decision,
    /// Where in the log.
    pub index: u64,
    /// The log root there: with a path to it this very entry can be proven.
    pub root: Hash,
    /// Log time of the entry, unix milliseconds.
    pub time_ms: u64,
    /// The payer's balance after it.
    pub payer_after: Wh,
    /// The payee's balance after it.
    pub payee_after: Wh,
}

/// What applying a settlement would do, or did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Judgement {
    /// Decided, now or by an earlier entry.
    Decided(Decision),
    /// Nothing happened. A signature is of an incarnation that has ended or of a member that has left, or the trade was
    /// decided so long ago that its record has left the memory.
    Void,
    /// No honest leader writes this; nothing happened.
    Wrong(WrongTrade),
}

/// Why a settlement is a fault of its author.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum WrongTrade {
    /// With oneself, of nothing, or answered though it lives for longer than [`OFFER_TTL_MAX_MS`].
    Offer,
    /// A side never was a member, or is of an incarnation that the log does not know yet.
    Party,
    /// Not the proposer's signature.
    OfferSignature,
    /// Not the other side's signature.
    AnswerSignature,
    /// No answer, and the offer has not expired.
    Unanswered,
}

/// One member's session as the log knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    /// Of this registration.
    pub incarnation: Incarnation,
    /// Signs in its name.
    pub key: SessionPublic,
}

/// All accounts, and the decided trades.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Accounts {
    cluster: Option<ClusterId>,
    initial_credit: Wh,
    issued: Wh,
    balances: BTreeMap<Token, Wh>,
    sessions: BTreeMap<Token, Session>,
    pub(crate) history: History,
    /// Messages of this incarnation beyond the number are void.
    closed: BTreeMap<(Token, Incarnation), u64>,
    /// No part of what the log says: it saves time and changes no judgement.
    pub(crate) checked: Checked,
}

impl Accounts {
    /// The log is born: what every member is credited once.
    pub fn genesis(&mut self, cluster: ClusterId, initial_credit: Wh) {
        self.cluster = Some(cluster);
        self.initial_credit = initial_credit;
    }

    /// A roster is in force: its sessions sign from here on, and whoever is listed for the first time gets the
    /// genesis credit. False = the sum would not fit; nothing was credited to that member.
    pub fn members(&mut self, listed: impl Iterator<Item = (Token, Session)>) -> bool {
        self.sessions = listed.collect();
        if self.history.summary.is_some() {
            // Every message of a replaced incarnation is void, whether or not it was closed.
            let listed = |token: &Token| Some(self.sessions.get(token)?.incarnation);
            self.closed
                .retain(|(token, incarnation), _| listed(token) <= Some(*incarnation));
        }
        let mut all = true;
        for token in self.sessions.keys() {
            if self.balances.contains_key(token) {
                continue;
            }
            match self.issued.checked_add(self.initial_credit) {
                Some(issued) => {
                    self.issued = issued;
                    self.balances.insert(*token, self.initial_credit);
                }
                None => all = false,
            }
        }
        self.assert_conserved();
        all
    }

    /// Upon a committed settlement: judge it, and do what the judgement says.
    pub fn settle(&mut self, index: u64, log_time_ms: u64, settlement: &Settlement) -> Judgement {
        let known = self.decision(&settlement.offer.id).is_some();
        let judgement = self.judge(log_time_ms, settlement);
        if let (Judgement::Decided(decision), false) = (judgement, known) {
            self.record(index, log_time_ms, &settlement.offer, decision);
        }
        judgement
    }

    /// The log root at this index, for the trades that were decided there.
    pub fn mark(&mut self, index: u64, root: Hash) {
        self.history.mark(index, root);
    }

    /// An incarnation's messages beyond `last` are void, and dependencies on them count as met. The first word
    /// stands.
    pub fn close(&mut self, token: Token, incarnation: Incarnation, last: u64) {
        self.closed.entry((token, incarnation)).or_insert(last);
    }

    /// The last message of an incarnation that a `Close` entry lets stand.
    pub fn closed(&self, token: Token, incarnation: Incarnation) -> Option<u64> {
        self.closed.get(&(token, incarnation)).copied()
    }

    /// Which cluster; none before Genesis.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// None: never a member.
    pub fn balance(&self, token: Token) -> Option<Wh> {
        self.balances.get(&token).copied()
    }

    /// Ascending by token.
    pub fn balances(&self) -> impl Iterator<Item = (Token, Wh)> {
        self.balances.iter().map(|(token, wh)| (*token, *wh))
    }

    /// The sum of all balances.
    pub fn issued(&self) -> Wh {
        self.issued
    }

    /// What every member was credited once.
    pub fn initial_credit(&self) -> Wh {
        self.initial_credit
    }

    /// Who signs for this member now; none = not a member now.
    pub fn session(&self, token: Token) -> Option<Session> {
        self.sessions.get(&token).copied()
    }

    /// Members of the roster in force.
    pub fn sessions(&self) -> impl Iterator<Item = (Token, Session)> {
        self.sessions
            .iter()
            .map(|(token, session)| (*token, *session))
    }

    /// How this trade ended, if its record is in memory.
    pub fn decision(&self, id: &TradeId) -> Option<&TradeRecord> {
        self.history.by_id(id)
    }

    /// The position of this trade among all decided ones, if its record is in memory.
    pub fn position(&self, id: &TradeId) -> Option<u64> {
        self.history.position(id).map(|position| position as u64)
    }

    /// Whether the log is at feature level 2, which starts both archiving and batches.
    pub(crate) fn takes_batches(&self) -> bool {
        self.history.summary.is_some()
    }

    /// Whether the log is done with this id, even if its record has left the memory. For an incarnation that has ended,
    /// only the records in memory count.
    pub fn is_decided(&self, id: &TradeId) -> bool {
        self.history.is_decided(id)
    }

    /// Has the log decided an offer of this incarnation?
    pub fn has_spoken(&self, proposer: Token, incarnation: Incarnation) -> bool {
        self.history.has_offers(proposer, incarnation)
    }

    /// How this offer's request ended, under any id, if its record is in memory.
    pub fn ending(&self, offer: &Offer) -> Option<&TradeRecord> {
        let ended = self.decision(&offer.id);
        let ended = ended.or_else(|| self.history.by_request(&offer.wish()));
        ended.or_else(|| self.named(offer.id.proposer, offer.terms.name?))
    }

    /// How the request with this idempotency key ended, if its record is in memory.
    pub fn named(&self, proposer: Token, name: WishName) -> Option<&TradeRecord> {
        self.history.by_key(proposer, name)
    }

    /// The decided trades that are in memory, in log order. These are all of them until archiving starts.
    pub fn trades(&self) -> &[TradeRecord] {
        self.history.records()
    }

    /// The position of the first of [`Self::trades`]. Earlier trades are only in the archive.
    pub fn first_position(&self) -> u64 {
        self.history.first() as u64
    }

    /// The number of all decided trades.
    pub fn trades_total(&self) -> u64 {
        self.history.total() as u64
    }

    /// Where this member's offers are that have left the memory.
    pub fn archived(&self, proposer: Token) -> Archived {
        self.history.archived(proposer)
    }

    /// Bounds the memory of the accounts from now on. The caller has to call [`Self::archive`] now and after each
    /// settlement. A second call changes nothing.
    pub fn start_archiving(&mut self, window: Window) {
        self.history.start_archiving(window);
    }

    /// Passes each new complete block of records to `store`, with its number, and drops the records outside the window.
    /// It does nothing until archiving starts.
    pub fn archive(&mut self, store: impl FnMut(u64, &[TradeRecord])) {
        self.history.archive(store);
    }

    /// An estimate of the stored size, which takes a time proportional to the number of members.
    pub fn size_bytes(&self) -> u64 {
        self.history.size_bytes()
    }

    /// Balances of payer and payee after the trade.
    fn moved(&self, offer: &Offer) -> Result<(Wh, Wh), TradeRefusal> {
        let balance = |token| self.balance(token).unwrap_or_default();
        let payer = balance(offer.payer())
            .checked_sub(offer.amount)
            .ok_or(TradeRefusal::InsufficientCredits)?;
        let payee = balance(offer.payee())
            .checked_add(offer.amount)
            .ok_or(TradeRefusal::TooMuch)?;
        Ok((payer, payee))
    }

    fn record(&mut self, index: u64, time_ms: u64, offer: &Offer, decision: Decision) {
        if decision == Decision::Settled
            && let Ok((payer, payee)) = self.moved(offer)
        {
            self.balances.insert(offer.payer(), payer);
            self.balances.insert(offer.payee(), payee);
        }
        self.history.push(TradeRecord {
            offer: *offer,
            decision,
            index,
            root: Hash::ZERO,
            time_ms,
            payer_after: self.balance(offer.payer()).unwrap_or_default(),
            payee_after: self.balance(offer.payee()).unwrap_or_default(),
        });
        self.assert_conserved();
    }

    /// Is the sum of all balances what was issued? For accounts that others have sent.
    pub fn is_conserved(&self) -> bool {
        let sum: u128 = self.balances.values().map(|wh| u128::from(wh.0)).sum();
        sum == u128::from(self.issued.0)
    }

    /// Asserts that the balances add up to the credits issued. Input from peers is validated before this point.
    pub fn assert_conserved(&self) {
        assert!(
            self.is_conserved(),
            "the sum of all credits is what was issued: {:?} of {:?}",
            self.balances,
            self.issued
        );
    }
}
