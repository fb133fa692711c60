//! The balances, which depend only on the log. Every node validates an entry when it applies it, against the sessions
//! of the preceding `Members` entry. The first entry that names a trade id decides it. After every entry, the balances
//! add up to the credits issued.

mod format;
mod rules;

use super::history::{Archived, History, Window};
use super::signatures::SignatureCache;
use super::{Decision, Judgement, Session, Settlement, TradeRecord};
use std::collections::BTreeMap;
use synod_wire::batch::Batch;
use synod_wire::terms::OrderKey;
use synod_wire::trade::{Offer, TradeRefusal};
use synod_wire::{ClusterId, Hash, Incarnation, Token, TradeId, Wh};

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
    /// Whether the log is at feature level 3.
    pub(crate) takes_precise_prices: bool,
    /// Not replicated. It saves time and changes no result.
    pub(crate) signatures: SignatureCache,
}

impl Accounts {
    /// Applies the first entry, which sets the credit that each member gets once.
    pub fn genesis(&mut self, cluster: ClusterId, initial_credit: Wh) {
        self.cluster = Some(cluster);
        self.initial_credit = initial_credit;
    }

    /// Applies a membership entry. Its sessions sign from now on, and a new member gets the initial credit. Returns
    /// false if the total would overflow, in which case that member gets nothing.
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

    /// Validates a committed settlement and applies the result.
    pub fn settle(&mut self, index: u64, log_time_ms: u64, settlement: &Settlement) -> Judgement {
        let known = self.decision(&settlement.offer.id).is_some();
        let judgement = self.judge(log_time_ms, settlement);
        if let (Judgement::Decided(decision), false) = (judgement, known) {
            self.record(index, log_time_ms, &settlement.offer, decision);
        }
        judgement
    }

    /// Sets the Merkle root of the trades that were decided at this index.
    pub fn mark(&mut self, index: u64, root: Hash) {
        self.history.mark(index, root);
    }

    /// Voids an incarnation's messages after `last`, so dependencies on them count as met. Only the first call counts.
    pub fn close(&mut self, token: Token, incarnation: Incarnation, last: u64) {
        self.closed.entry((token, incarnation)).or_insert(last);
    }

    /// The last message of an incarnation that a `Close` entry lets stand.
    pub fn closed(&self, token: Token, incarnation: Incarnation) -> Option<u64> {
        self.closed.get(&(token, incarnation)).copied()
    }

    /// `None` before the first entry.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// A member's balance, or `None` if the token never was a member.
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

    /// `None` unless the token is a current member.
    pub fn session(&self, token: Token) -> Option<Session> {
        self.sessions.get(&token).copied()
    }

    /// The current members.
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

    /// Allows prices with more than two decimals. Call it at feature level 3, after [`Self::start_archiving`].
    pub fn allow_precise_prices(&mut self) {
        self.takes_precise_prices = self.takes_batches();
    }

    /// Whether the log's feature level can settle this batch.
    pub(crate) fn takes(&self, batch: &Batch) -> bool {
        self.takes_precise_prices || self.takes_batches() && batch.fits_level_2()
    }

    /// Whether the log is done with this id, even if its record has left the memory. For an incarnation that has ended,
    /// only the records in memory count.
    pub fn is_decided(&self, id: &TradeId) -> bool {
        self.history.is_decided(id)
    }

    /// Whether the log has decided an offer of this incarnation.
    pub fn has_spoken(&self, proposer: Token, incarnation: Incarnation) -> bool {
        self.history.has_offers(proposer, incarnation)
    }

    /// How this offer's request ended, under any id, if its record is in memory.
    pub fn ending(&self, offer: &Offer) -> Option<&TradeRecord> {
        let ended = self.decision(&offer.id);
        let ended = ended.or_else(|| self.history.by_request(&offer.order()));
        ended.or_else(|| self.named(offer.id.proposer, offer.terms.name?))
    }

    /// How the request with this idempotency key ended, if its record is in memory.
    pub fn named(&self, proposer: Token, name: OrderKey) -> Option<&TradeRecord> {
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

    /// Whether the balances add up to the credits issued. Use it to validate accounts from a peer.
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
