//! Searches the trade history on disk for the ledger core, one batch at a time and beside the event loop.
//!
//! An order with an idempotency key waits for its search, and later orders wait behind it, so a list is offered in its
//! order. The ledger checks that a search went far enough, so a failure here can only cause a refusal.

use crate::driver::context::Context;
use crate::observe::alerts::Topic;
use crate::observe::messages::Severity;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use synod_api::types::Condition;
use synod_counter::Replica;
use synod_ledger::{Accounts, Declined, Ledger, Notification, Order, Query, Search};
use synod_wire::batch::BATCH_LEN_MAX;
use tokio::task::JoinHandle;
use tokio::time::Instant;

/// Orders that may wait for a search.
const ORDERS_MAX: usize = 4_096;
/// Orders in one search. They have to reach the ledger before another block of trades leaves the memory.
const BATCH_MAX: usize = BATCH_LEN_MAX;
/// How long an order waits for an index that is being built.
const INDEX_WITHIN: Duration = Duration::from_secs(2);
/// An order that has waited this long is refused. Its client would time out soon, without learning the outcome.
const ORDER_WITHIN: Duration = Duration::from_secs(3);
/// The interval between looks for work that no client waits for.
const POLL_MS: u64 = 100;

struct WaitingOrder {
    ticket: u64,
    order: Order,
    since: Instant,
    /// The result of the current search, once it is there.
    search: Option<Search>,
    is_retry: bool,
}

struct Running {
    task: JoinHandle<(Vec<Search>, u64)>,
    /// It searches for this many orders from the front of the queue, and then for the queries.
    orders: usize,
    queries: Vec<Query>,
}

pub(super) struct History {
    cx: Arc<Context>,
    log: Replica,
    orders: VecDeque<WaitingOrder>,
    running: Option<Running>,
    /// The position below which the index is complete, and whether the last search has moved it.
    indexed: (u64, bool),
    poll_at: u64,
    /// The archive's count of damaged blocks at the last look, and whether a repair is under way.
    damaged: (u64, bool),
}

impl History {
    pub(super) fn new(cx: Arc<Context>, log: Replica) -> Self {
        Self {
            cx,
            log,
            orders: VecDeque::new(),
            running: None,
            indexed: (0, false),
            poll_at: 0,
            damaged: (0, false),
        }
    }

    /// Queues an order for [`Self::release`].
    pub(super) fn order(&mut self, ticket: u64, order: Order) {
        if self.orders.len() >= ORDERS_MAX {
            let why = Declined::Busy(ORDERS_MAX);
            return self
                .cx
                .commands
                .tell(&Notification::Declined { ticket, why });
        }
        self.orders.push_back(WaitingOrder {
            ticket,
            order,
            since: Instant::now(),
            search: None,
            is_retry: false,
        });
    }

    /// Drops the results that a ledger of an earlier session asked for.
    pub(super) fn forget_queries(&mut self) {
        if let Some(running) = &mut self.running {
            running.queries.clear();
        }
    }

    /// Whether [`Self::release`] may return an order.
    pub(super) fn has_orders(&self) -> bool {
        !self.orders.is_empty()
            && self
                .running
                .as_ref()
                .is_none_or(|running| running.orders == 0)
    }

    fn query(&self, order: &Order) -> Option<Query> {
        Some(Query::by_key(self.cx.config.token, order.terms.name?))
    }

    fn suffices(&self, accounts: &Accounts, order: &Order, search: &Search) -> bool {
        let query = self.query(order);
        query.is_none_or(|query| accounts.outcome(&query, search).is_some())
    }

    /// Starts the next search, if there is a need for one. Call it in every turn of the event loop.
    pub(super) fn poll(&mut self, now: u64, ledger: &Ledger) {
        let has_results = self.orders.front().is_some_and(|o| o.search.is_some());
        if self.running.is_some() || has_results {
            return;
        }
        let (me, (indexed, is_indexing)) = (self.cx.config.token, self.indexed);
        let (mut queries, mut is_behind) = (Vec::new(), false);
        if now >= self.poll_at || is_indexing {
            (self.poll_at, self.indexed.1) = (now + POLL_MS, false);
            self.report_damage();
            self.log.read_local(|state| {
                queries = ledger.queries(&state.accounts);
                is_behind = indexed < state.accounts.archived(me).positions.end;
            });
        }
        let orders = self.orders.len().min(BATCH_MAX);
        if orders == 0 && queries.is_empty() && !is_behind {
            return;
        }
        let keys = self.orders.range(..orders);
        let keys = keys.filter_map(|order| self.query(&order.order));
        let (log, all) = (self.log.clone(), keys.chain(queries.clone()).collect());
        self.running = Some(Running {
            task: tokio::spawn(async move { log.search(me, all).await }),
            orders,
            queries,
        });
    }

    /// Waits for the end of a search, and returns the answers to the ledger's queries. Call [`Self::release`] and
    /// [`Self::poll`] next. It is safe to cancel.
    pub(super) async fn next(&mut self) -> Vec<(Query, Search)> {
        let Some(running) = &mut self.running else {
            return std::future::pending().await;
        };
        let (searches, indexed) = (&mut running.task).await.unwrap_or_default();
        let (orders, queries) = (running.orders, std::mem::take(&mut running.queries));
        self.running = None;
        self.indexed = (indexed, indexed > self.indexed.0);
        let mut searches = searches.into_iter();
        for order in self.orders.range_mut(..orders) {
            let search = order.order.terms.name.and_then(|_| searches.next());
            order.search = Some(search.unwrap_or_default());
        }
        queries.into_iter().zip(searches).collect()
    }

    /// Returns up to one batch of orders that no search can help any more, and refuses those that are too old. The
    /// ledger must get them with the same `accounts`, because the next entry can outdate a search.
    pub(super) fn release(&mut self, accounts: &Accounts) -> Vec<(u64, Order, Search)> {
        let (mut released, now) = (
            Vec::with_capacity(self.orders.len().min(BATCH_LEN_MAX)),
            Instant::now(),
        );
        while self.has_orders()
            && released.len() < BATCH_LEN_MAX
            && let Some(first) = self.orders.front()
        {
            let (ticket, search, age) = (
                first.ticket,
                first.search.unwrap_or_default(),
                now - first.since,
            );
            let may_retry = (self.indexed.1 || !first.is_retry) && age < INDEX_WITHIN;
            if age >= ORDER_WITHIN {
                let why = Declined::Busy(self.orders.len());
                self.cx
                    .commands
                    .tell(&Notification::Declined { ticket, why });
            } else if (first.search.is_none() || may_retry)
                && !self.suffices(accounts, &first.order, &search)
            {
                for order in self.orders.iter_mut().take(BATCH_MAX) {
                    order.is_retry |= order.search.take().is_some();
                }
                break;
            } else {
                released.push((ticket, first.order, search));
            }
            self.orders.pop_front();
        }
        if self.orders.is_empty() {
            self.orders.shrink_to(BATCH_LEN_MAX);
        }
        released
    }

    /// Raises one alert for each episode of damage.
    fn report_damage(&mut self) {
        let (status, (known, was_repairing)) = (self.log.archive_status(), self.damaged);
        let is_damaged = status.damaged > known;
        if is_damaged && !was_repairing {
            let text = damage().to_string();
            self.cx
                .commands
                .notifier
                .raise(Topic::HistoryDamaged, &text);
            self.cx.say(Severity::Warn, &text);
        }
        let is_repairing = is_damaged || was_repairing;
        if is_repairing {
            self.cx
                .status
                .set_conditions(DAMAGED, (status.missing > 0).then(damage));
        }
        if is_repairing && status.missing == 0 {
            self.cx
                .say(Severity::Info, "the trade history is complete again");
        }
        self.damaged = (status.damaged, is_repairing && status.missing > 0);
    }
}

const DAMAGED: &str = "history_damaged";

fn damage() -> Condition {
    let cause = "part of the trade history on this node's disk is damaged or missing";
    let action =
        "The node fetches it from the other members; check the disk, and who can write to it.";
    Condition::warning(DAMAGED, cause, action)
}

#[cfg(test)]
mod tests;
