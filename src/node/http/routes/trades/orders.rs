//! Passes the trade orders of one request to the driver, and turns their progress into results.

use crate::driver::commands::{CommandQueue, Progress};
use crate::http::backend::{TRADE_WAIT_MAX, TradeRefused};
use crate::http::routes::ledger::{decided, offered};
use crate::http::routes::prelude::*;
use crate::observe::status::SharedStatus;
use synod_api::types::{TradeEnd, TradeOrder};
use synod_counter::Replica;
use synod_election::Health;
use synod_ledger::{Declined, Order, Query, Search, TradeRecord};
use synod_log::ProposeError;
use synod_wire::Offer;
use tokio::time::{Instant, timeout_at};

/// The time from an order to its offer, which includes a write of the outbox.
const OFFERED_WITHIN: Duration = Duration::from_secs(5);
const KEY_UNCHECKED: &str = "this node cannot check the Idempotency-Key yet, because it is catching up or rebuilding \
    its trade history. Nothing was offered; retry with the same key";

/// The trade, and whether its key had been used before.
pub(super) type Outcome = Result<(TradeEnd, bool), TradeRefused>;

/// The checked orders of one request.
struct Request {
    me: Token,
    log: Replica,
    commands: Arc<CommandQueue>,
    status: Arc<SharedStatus>,
    /// Each order, and why it may not be offered now.
    orders: Vec<(TradeOrder, Option<TradeRefused>)>,
}

impl NodeBackend {
    pub(in crate::http) fn offer_trade(
        &self,
        order: TradeOrder,
    ) -> Pending<(TradeEnd, bool), TradeRefused> {
        let outcomes = self.offer_trades(vec![order]);
        async move { outcomes.await.pop().expect("each order has an outcome") }.boxed()
    }

    /// Offers the trades in their order, and returns an outcome for each.
    pub(super) fn offer_trades(
        &self,
        orders: Vec<TradeOrder>,
    ) -> impl Future<Output = Vec<Outcome>> + use<> {
        let count = orders.len();
        let request = self.check_orders(orders);
        async move {
            match request {
                Ok(request) => request.run().await,
                Err(why) => vec![Err(unavailable(&why)); count],
            }
        }
    }

    fn check_orders(&self, orders: Vec<TradeOrder>) -> Result<Request, String> {
        self.readable()?;
        self.status.look(StatusSnapshot::writable)?;
        let registered = self.registered.get().ok_or("this node is starting")?;
        if let Some(reason) = registered.gate.paused() {
            return Err(ProposeError::paused(reason).to_string());
        }
        let mut admitted = None;
        let check = |order: TradeOrder| {
            let mut barred = None;
            if admitted != Some(order.with) {
                barred = self.unadmitted_counterparty(registered, Token(order.with));
                admitted = barred.is_none().then_some(order.with);
            }
            let barred = barred.filter(|_| !self.is_open(&order));
            (order, barred)
        };
        Ok(Request {
            me: self.config.token,
            log: registered.log.clone(),
            commands: Arc::clone(&self.commands),
            status: Arc::clone(&self.status),
            orders: orders.into_iter().map(check).collect(),
        })
    }

    /// The answer of a member that is not admitted would not be read.
    fn unadmitted_counterparty(
        &self,
        registered: &Registered,
        with: Token,
    ) -> Option<TradeRefused> {
        let incarnation = self
            .status
            .look(|status| Some(status.view.as_ref()?.member(with)?.incarnation))?;
        let (admissions, now) = (&registered.admissions, unix_seconds());
        if admissions.admits(with, incarnation, now) {
            return None;
        }
        let verdict = admissions.shown(with, now).unwrap_or_default().verdict;
        let why = format!("node {with} is not admitted by this node: {verdict}");
        Some(TradeRefused::Barred { why })
    }

    /// Whether an undecided offer of this node has the order's idempotency key.
    fn is_open(&self, order: &TradeOrder) -> bool {
        let (me, key) = (self.config.token, order.terms.name);
        let ours = |offer: &Offer| offer.id.proposer == me && offer.terms.name == key;
        key.is_some()
            && self
                .status
                .look(|status| status.ledger.open.iter().any(|trade| ours(&trade.offer)))
    }
}

impl Request {
    async fn run(mut self) -> Vec<Outcome> {
        let deadline = Instant::now() + TRADE_WAIT_MAX;
        // A key that was used before gets its outcome, whatever may be offered now.
        for (order, barred) in &mut self.orders {
            if let Some(key) = order.terms.name.filter(|_| barred.is_some()) {
                match outcome(&self.log, Query::by_key(self.me, key)).await {
                    Ok(Some(_)) => *barred = None,
                    Ok(None) => {}
                    Err(refused) => *barred = Some(refused),
                }
            }
        }
        let mut progress = self.submit(deadline).await.map(Vec::into_iter);
        let mut outcomes = Vec::with_capacity(self.orders.len());
        for (order, barred) in &self.orders {
            outcomes.push(match (barred, &mut progress) {
                (Some(refused), _) => Err(refused.clone()),
                (None, None) => Err(unavailable(
                    "this node is shutting down, or its trade queue is full",
                )),
                (None, Some(progress)) => match progress.next().flatten() {
                    Some(Progress::AskedBefore(offer)) => {
                        Box::pin(self.repeated(order, &offer, deadline)).await
                    }
                    Some(Progress::Offered(offer)) => Ok((offered(&offer).into(), false)),
                    Some(Progress::Decided(record)) => Ok((decided(&record).into(), false)),
                    Some(Progress::Declined(why)) => Err(self.declined(order, why)),
                    None => {
                        let why = "the node did not confirm that it sent the offer".to_owned();
                        Err(TradeRefused::OutcomeUnknown { why })
                    }
                },
            });
        }
        outcomes
    }

    /// The progress of the orders that are not barred. `None` if the driver did not take them.
    async fn submit(&self, deadline: Instant) -> Option<Vec<Option<Progress>>> {
        let allowed = self.orders.iter().filter(|(_, barred)| barred.is_none());
        let orders: Vec<_> = allowed
            .map(|(asked, _)| (order(asked), asked.wait))
            .collect();
        if orders.is_empty() {
            return None;
        }
        let submitted = self.commands.submit(&orders)?;
        let orders = &submitted.orders;
        let confirmed_by = deadline.min(Instant::now() + OFFERED_WITHIN);
        if timeout_at(confirmed_by, orders.woken()).await.is_err() && orders.has_open() {
            // After the deadline, the trades are shown as open.
            let _ = timeout_at(deadline, orders.woken()).await;
        }
        Some(orders.take())
    }

    /// The outcome of an order whose key was used for `offer`.
    async fn repeated(&self, asked: &TradeOrder, offer: &Offer, deadline: Instant) -> Outcome {
        if !order(asked).is_of(offer) {
            return Err(TradeRefused::OtherOrder { id: offer.id });
        }
        let mut record = outcome(&self.log, Query::of(offer)).await?;
        if record.is_none() && asked.wait {
            // After the deadline, the trade is shown as open.
            let _ = timeout_at(deadline, decision(&self.log, offer)).await;
            record = outcome(&self.log, Query::of(offer)).await?;
        }
        let trade = record.map_or_else(|| offered(offer), |record| decided(&record));
        Ok((trade.into(), true))
    }

    fn declined(&self, asked: &TradeOrder, why: Declined) -> TradeRefused {
        match why {
            Declined::SelfTrade => TradeRefused::SelfTrade,
            Declined::Zero => TradeRefused::NotPositive,
            Declined::Unknown(with) => TradeRefused::UnknownNode {
                with: with.0,
                active: self.active(),
            },
            Declined::Insufficient { amount, available } => {
                TradeRefused::Insufficient { amount, available }
            }
            // A retry does not help.
            Declined::NoRoom | Declined::Closed => TradeRefused::Barred {
                why: why.to_string(),
            },
            Declined::Muted if asked.terms.name.is_some() => unavailable(KEY_UNCHECKED),
            Declined::Muted | Declined::NotListed | Declined::Busy(_) => {
                unavailable(&why.to_string())
            }
        }
    }

    /// This node and the peers that have not failed.
    fn active(&self) -> Vec<u64> {
        let mut tokens = vec![self.me.0];
        self.status.look(|status| {
            let peers = status.peers.iter();
            let heard = peers.filter(|(_, peer)| peer.health != Health::Failed);
            tokens.extend(heard.map(|(token, _)| token.0));
        });
        tokens.sort_unstable();
        tokens
    }
}

fn order(asked: &TradeOrder) -> Order {
    Order {
        side: asked.side,
        with: Token(asked.with),
        amount: asked.amount,
        terms: asked.terms,
    }
}

/// The decision about one of this node's requests, from memory or from the archive.
async fn outcome(log: &Replica, query: Query) -> Result<Option<TradeRecord>, TradeRefused> {
    let complete = |search| log.read_local(|state| state.accounts.outcome(&query, &search));
    if let Some(known) = complete(Search::default()) {
        return Ok(known);
    }
    let (mut searches, _) = log.search(query.proposer, vec![query]).await;
    let known = searches.pop().and_then(complete);
    known.ok_or_else(|| unavailable(KEY_UNCHECKED))
}

/// Waits until the log has decided this offer's request under any id, or has stopped. One entry can move the record
/// to the archive at once, so the record's absence says nothing.
async fn decision(log: &Replica, offer: &Offer) {
    loop {
        let (applied, is_decided) = log.read_local(|state| {
            let accounts = &state.accounts;
            let is_decided = accounts.is_decided(&offer.id) || accounts.ending(offer).is_some();
            (state.log.applied_index, is_decided)
        });
        if is_decided || log.wait_applied(applied + 1, TRADE_WAIT_MAX).await.is_err() {
            return;
        }
    }
}

fn unavailable(why: &str) -> TradeRefused {
    TradeRefused::Unavailable {
        why: why.to_owned(),
        retry_after_s: RETRY_AFTER_S,
    }
}
