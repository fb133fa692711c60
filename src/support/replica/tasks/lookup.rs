//! Finds the transaction that elected this node, which its `TermStart` names, and keeps it for when the chain is away.

use super::{Report, Tasks};
use crate::backoff::Backoff;
use crate::host::HostError;
use crate::host::{Contracts, Transaction};
use crate::lock;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_wire::{ChainView, Term};

/// The longest pause after a failure.
const PAUSE_MAX: Duration = Duration::from_secs(10);

pub(super) struct Lookup {
    backoff: Backoff,
    /// The last result, with the term and the block that were asked for.
    found: Mutex<Option<((Term, u64), Transaction)>>,
}

impl Default for Lookup {
    fn default() -> Self {
        Self {
            backoff: Backoff::new(Duration::ZERO, PAUSE_MAX),
            found: Mutex::default(),
        }
    }
}

impl Lookup {
    fn known(&self, term: Term, block: u64) -> Option<Transaction> {
        let (asked, record) = (*lock(&self.found))?;
        (asked == (term, block)).then_some(record)
    }

    pub(super) async fn find(
        &self,
        contracts: &dyn Contracts,
        term: Term,
        block: u64,
    ) -> Result<Transaction, HostError> {
        if let Some(record) = self.known(term, block) {
            return Ok(record);
        }
        let missing = || format!("block {block} has no LeaderElected({term}) event").into();
        let result = contracts.election(term, block).await;
        let result = result.and_then(|record| record.ok_or_else(missing));
        match result {
            Ok(record) => *lock(&self.found) = Some(((term, block), record)),
            Err(_) => self.backoff.pause().await,
        }
        result
    }
}

impl Tasks {
    pub(crate) fn look_up_election(&self, view: &ChainView, term: Term) {
        if self.known_election(view) == Some(term) {
            return;
        }
        let (lookup, contracts) = (Arc::clone(&self.lookup), Arc::clone(&self.contracts));
        let block = view.elected_block;
        self.run(&self.looking_up, async move {
            if let Err(why) = lookup.find(&*contracts, term, block).await {
                tracing::warn!(
                    "cannot find the election of term {term}, so the previous term goes on: {why}"
                );
            }
            Report::Done
        });
    }

    /// The view's term, if its election has been found.
    pub(crate) fn known_election(&self, view: &ChainView) -> Option<Term> {
        let record = self.lookup.known(view.term, view.elected_block);
        record.map(|_| view.term)
    }

    /// Call this after a reorganisation.
    pub(crate) fn forget_election(&self) {
        *lock(&self.lookup.found) = None;
    }
}
