//! What a proposer must look up in the archive, because the accounts remember only recent trades.
//!
//! A request is offered only after its proposer has seen that no decided trade has its idempotency key or its first id.
//! The search covers the positions below [`Search::covered`], and the accounts cover those in memory. If one of the
//! proposer's offers lies in neither, the search does not count. Nothing can be decided behind its back afterwards: the
//! log lists its session by then, so its earlier incarnations cannot settle, and it knows its own open offers.

use super::{Accounts, TradeRecord};
use synod_wire::terms::OrderKey;
use synod_wire::{Offer, Token, TradeId};

/// Asks for the first decided trade of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct Query {
    /// Whose request.
    pub proposer: Token,
    /// The id under which it was offered first.
    pub first_id: Option<TradeId>,
    /// Its idempotency key.
    pub key: Option<OrderKey>,
}

impl Query {
    /// Asks for the trade that has this idempotency key.
    pub fn by_key(proposer: Token, key: OrderKey) -> Self {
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
            first_id: Some(offer.order()),
            key: offer.terms.name,
        }
    }

    /// Whether a record of this offer answers the query.
    pub fn matches(&self, offer: &Offer) -> bool {
        let has_key = self.key.is_some() && self.key == offer.terms.name;
        offer.id.proposer == self.proposer && (has_key || self.first_id == Some(offer.order()))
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
    /// A search that has covered the positions below `covered`.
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
