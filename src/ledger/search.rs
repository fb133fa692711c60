//! What a proposer must look up in the archive, because the accounts remember only recent trades.
//!
//! A request is offered only after its proposer has seen that no decided trade has its idempotency key or its first id.
//! The search covers the positions below [`Search::covered`], and the accounts cover those in memory. If one of the
//! proposer's offers lies in neither, the search does not count. Nothing can be decided behind its back afterwards: the
//! log lists its session by then, so its earlier incarnations cannot settle, and it knows its own open offers.

use crate::machine::Ledger;
use crate::trades::Group;
use crate::{Accounts, Intent, News, TradeRecord, Wish};
use std::collections::BTreeMap;
use synod_wire::terms::WishName;
use synod_wire::{Offer, Token, TradeId};

/// The record that each query found, if any.
type Outcomes = BTreeMap<Query, Option<TradeRecord>>;

/// Asks for the first decided trade of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Query {
    /// Whose request.
    pub proposer: Token,
    /// The id under which it was offered first.
    pub first_id: Option<TradeId>,
    /// Its idempotency key.
    pub key: Option<WishName>,
}

impl Query {
    /// Asks for the trade that has this idempotency key.
    pub fn by_key(proposer: Token, key: WishName) -> Self {
        Self {
            proposer,
            first_id: None,
            key: Some(key),
        }
    }

    /// Asks for the outcome of this offer's request, under any id.
    pub fn of(offer: &Offer) -> Self {
        Self {
            proposer: offer.id.proposer,
            first_id: Some(offer.wish()),
            key: offer.terms.name,
        }
    }

    /// Whether a record of this offer answers the query.
    pub fn matches(&self, offer: &Offer) -> bool {
        let has_key = self.key.is_some() && self.key == offer.terms.name;
        offer.id.proposer == self.proposer && (has_key || self.first_id == Some(offer.wish()))
    }
}

/// The result of a [`Query`] in the archive. The default has searched nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Search {
    /// All of the proposer's trades below this position were searched.
    pub covered: u64,
    /// The first one that matches.
    pub found: Option<TradeRecord>,
}

impl Search {
    /// See the fields.
    pub fn new(covered: u64, found: Option<TradeRecord>) -> Self {
        Self { covered, found }
    }
}

impl Accounts {
    /// Completes a search with the trades in memory. `None` means that the search did not go far enough to tell, and
    /// `Some(None)` that the request is undecided.
    pub fn outcome(&self, query: &Query, search: &Search) -> Option<Option<TradeRecord>> {
        let history = &self.history;
        let recent = || {
            let by_id = query.first_id.and_then(|id| history.by_request(&id));
            let by_key = || history.by_key(query.proposer, query.key?);
            by_id.or_else(by_key).copied()
        };
        let archived = history.archived(query.proposer);
        let needed = match query {
            Query {
                first_id: Some(_), ..
            } => archived.positions.end,
            Query { key: Some(_), .. } => archived.keyed_end,
            Query { .. } => 0,
        };
        let found = search.found.or_else(recent);
        (found.is_some() || search.covered >= needed).then_some(found)
    }
}

/// Whether the log will not decide this offer again, and has no record of it in memory.
fn is_missed(accounts: &Accounts, offer: &Offer) -> bool {
    accounts.is_decided(&offer.id) && accounts.decision(&offer.id).is_none()
}

impl Ledger {
    /// [`crate::Event::Wish`] with the result of [`Query::by_key`]. A request with a key is declined unless the search
    /// and the accounts together prove that the key is new.
    pub fn request(
        &mut self,
        now: u64,
        accounts: &Accounts,
        ticket: u64,
        wish: Wish,
        search: &Search,
    ) {
        self.request_all(now, accounts, [(ticket, wish, *search)]);
    }

    /// [`Self::request`] for many tickets, in order. At feature level 2 the offers to one member share a signature.
    pub fn request_all(
        &mut self,
        now: u64,
        accounts: &Accounts,
        orders: impl IntoIterator<Item = (u64, Wish, Search)>,
    ) {
        self.step(now, accounts, |ledger| ledger.wishes(now, accounts, orders));
    }

    /// This node's requests whose outcome only the archive can tell: those in the outbox of an earlier incarnation, and
    /// those that were decided while this node lagged. Pass each result to [`Self::resolve`].
    pub fn queries(&self, accounts: &Accounts) -> Vec<Query> {
        if !self.is_listed(accounts) {
            return Vec::new();
        }
        let restored = self.restored.iter();
        let restored = restored.filter(|intent| self.needs_search(accounts, intent));
        let restored = restored.map(|intent| self.query(intent));
        let missed = self.missed(accounts).map(Query::of);
        restored.chain(missed).collect()
    }

    /// Takes the result of one of [`Self::queries`]. A search that did not go far enough changes nothing.
    pub fn resolve(&mut self, now: u64, accounts: &Accounts, query: &Query, search: &Search) {
        self.resolve_all(now, accounts, [(*query, *search)]);
    }

    /// [`Self::resolve`] for many results, with one pass over the open requests.
    pub fn resolve_all(
        &mut self,
        now: u64,
        accounts: &Accounts,
        results: impl IntoIterator<Item = (Query, Search)>,
    ) {
        let outcome =
            |(query, search): (Query, Search)| Some((query, accounts.outcome(&query, &search)?));
        let outcomes: Outcomes = results.into_iter().filter_map(outcome).collect();
        if outcomes.is_empty() || !self.is_listed(accounts) {
            return;
        }
        self.step(now, accounts, |ledger| {
            // Recent trades are reported there, and must not be reported twice.
            ledger.read_log(accounts);
            ledger.resolve_restored(&outcomes);
            ledger.resolve_missed(accounts, &outcomes);
        });
    }

    fn resolve_restored(&mut self, outcomes: &Outcomes) {
        let (mut restored, mut ended) = (std::mem::take(&mut self.restored), Vec::new());
        restored.retain(|intent| {
            let query = self.query(intent);
            match outcomes.get(&query) {
                Some(Some(record)) => {
                    let (ticket, record) = (None, *record);
                    self.news(News::Decided { ticket, record });
                    ended.push(intent.offered.map(|offer| offer.id));
                    return false;
                }
                Some(None) => self.undecided.extend([query]),
                None => {}
            }
            true
        });
        self.restored = restored;
        // A line that was never offered has no id by which to remove it.
        match ended.into_iter().collect::<Option<Vec<_>>>() {
            Some(ids) => self.note_removed(ids),
            None => self.note(),
        }
    }

    fn resolve_missed(&mut self, accounts: &Accounts, outcomes: &Outcomes) {
        let open = self.trades.ours().flat_map(Group::open);
        let missed = open.filter(|(offer, _)| is_missed(accounts, offer));
        let found = missed.filter_map(|(it, _)| Some((*it, outcomes.get(&Query::of(it))?)));
        let (mut ended, mut void) = (Vec::new(), Vec::new());
        for (offer, record) in found.collect::<Vec<_>>() {
            let ticket = self.trades.finish(&offer.id).flatten();
            if let Some(record) = *record {
                self.news(News::Decided { ticket, record });
                ended.push(offer.id);
            } else {
                void.push(offer);
            }
        }
        self.trades.tidy();
        if void.is_empty() {
            return self.note_removed(ended);
        }
        // They expired so long ago that the log records nothing about them. A restart must not offer them again.
        self.keep();
        for offer in void {
            self.news(News::Void(offer));
        }
    }

    /// This incarnation's open offers that only the archive can tell about.
    pub(crate) fn missed<'a>(&'a self, accounts: &'a Accounts) -> impl Iterator<Item = &'a Offer> {
        let groups = self.lags(accounts).then(|| self.trades.ours());
        let open = groups.into_iter().flatten().flat_map(Group::open);
        let offers = open.map(|(offer, _)| offer);
        offers.filter(|offer| is_missed(accounts, offer))
    }

    /// Whether a request of an earlier incarnation may have a record that is not in memory.
    pub(crate) fn needs_search(&self, accounts: &Accounts, intent: &Intent) -> bool {
        let query = self.query(intent);
        let is_archiving = !accounts.archived(self.token()).positions.is_empty();
        is_archiving && !self.undecided.contains(&query)
    }

    fn query(&self, intent: &Intent) -> Query {
        Query {
            proposer: self.token(),
            first_id: intent.offered.map(|offer| offer.wish()),
            key: intent.wish.terms.name,
        }
    }
}
