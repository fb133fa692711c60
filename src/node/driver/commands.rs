//! The queue from the API and the prompt to the driver. A trade order gets a ticket, by which its progress returns.

mod orders;

pub(crate) use orders::Orders;
pub use orders::Progress;

use crate::driver::departure::Departure;
use crate::lock;
use crate::observe::alerts::Notifier;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use synod_ledger::{Notification, Order, TradeDecision};
use synod_wire::TradeId;
use tokio::sync::{mpsc, oneshot, watch};

/// Commands that may wait for the driver.
pub const ASKS_MAX: usize = TICKETS_MAX + 256;
/// Trade orders whose clients may wait at once.
const TICKETS_MAX: usize = 4_096;
/// Unread updates of one order.
const NEWS_MAX: usize = 4;

/// Where the answer goes.
pub type Reply = oneshot::Sender<Result<String, String>>;

/// A command for the driver.
#[expect(missing_docs, reason = "the variants describe their fields")]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost an allocation for each trade"
)]
pub enum Ask {
    /// A trade order.
    Trade {
        /// From [`CommandQueue::trade`].
        ticket: u64,
        order: Order,
    },
    /// Accepts, refuses or cancels an open trade.
    Decide {
        id: TradeId,
        decision: TradeDecision,
        reply: Reply,
    },
    /// An election, now.
    CallElection { reply: Reply },
    /// The owner accepts what a cold start lacks.
    Recover { reply: Reply },
}

/// The sending end of the queue, and the state that commands share with the driver.
pub struct CommandQueue {
    asks: mpsc::Sender<Ask>,
    pub(crate) notifier: Arc<Notifier>,
    quit: watch::Sender<bool>,
    released: watch::Sender<bool>,
    pub(super) leaving: watch::Sender<bool>,
    pub(crate) departure: Departure,
    /// The next leader that an operator has asked for.
    pub(crate) successor: Mutex<Option<synod_wire::Token>>,
    next: AtomicU64,
    waiting: Mutex<BTreeMap<u64, Client>>,
}

enum Client {
    /// From [`CommandQueue::trade`].
    Channel(mpsc::Sender<Progress>),
    /// From [`CommandQueue::submit`].
    List {
        orders: Arc<Orders>,
        position: usize,
        waits: bool,
    },
}

/// The orders of one request. Dropping it frees their tickets.
pub(crate) struct Submitted<'a> {
    queue: &'a CommandQueue,
    tickets: Range<u64>,
    pub orders: Arc<Orders>,
}

impl Drop for Submitted<'_> {
    fn drop(&mut self) {
        if !self.orders.is_complete() {
            let mut waiting = lock(&self.queue.waiting);
            for ticket in self.tickets.clone() {
                waiting.remove(&ticket);
            }
        }
    }
}

impl CommandQueue {
    /// Returns the queue and the driver's end of it.
    pub fn new() -> (Self, mpsc::Receiver<Ask>) {
        let (asks, driver) = mpsc::channel(ASKS_MAX);
        let queue = Self {
            asks,
            notifier: Arc::default(),
            quit: watch::channel(false).0,
            released: watch::channel(false).0,
            leaving: watch::channel(false).0,
            departure: Departure::default(),
            successor: Mutex::default(),
            next: AtomicU64::new(1),
            waiting: Mutex::default(),
        };
        (queue, driver)
    }

    /// Submits a trade order. Returns `None` if the driver is overloaded or has stopped.
    pub fn trade(&self, order: Order) -> Option<mpsc::Receiver<Progress>> {
        let (sender, progress) = mpsc::channel(NEWS_MAX);
        self.enqueue([(order, Client::Channel(sender))].into_iter())?;
        Some(progress)
    }

    /// Submits all of these orders or none. Each comes with whether its client waits for the log's decision.
    pub(crate) fn submit(&self, requests: &[(Order, bool)]) -> Option<Submitted<'_>> {
        let orders = Arc::new(Orders::new(requests.len()));
        let clients = requests
            .iter()
            .enumerate()
            .map(|(position, &(order, waits))| {
                let orders = Arc::clone(&orders);
                (
                    order,
                    Client::List {
                        orders,
                        position,
                        waits,
                    },
                )
            });
        Some(Submitted {
            tickets: self.enqueue(clients)?,
            queue: self,
            orders,
        })
    }

    fn enqueue(
        &self,
        orders: impl ExactSizeIterator<Item = (Order, Client)>,
    ) -> Option<Range<u64>> {
        let (count, mut waiting) = (orders.len(), lock(&self.waiting));
        if waiting.len() + count > TICKETS_MAX {
            waiting.retain(|_, it| !matches!(it, Client::Channel(sender) if sender.is_closed()));
        }
        if waiting.len() + count > TICKETS_MAX {
            return None;
        }
        let permits = self.asks.try_reserve_many(count).ok()?;
        let first = self.next.fetch_add(count as u64, Ordering::Relaxed);
        for ((ticket, permit), (order, client)) in (first..).zip(permits).zip(orders) {
            waiting.insert(ticket, client);
            permit.send(Ask::Trade { ticket, order });
        }
        Some(first..first + count as u64)
    }

    /// Adds the queued commands to `asks`. No list of orders is cut, because lists are queued under the same lock.
    pub(super) fn drain(&self, queue: &mut mpsc::Receiver<Ask>, asks: &mut Vec<Ask>) {
        let _lists = lock(&self.waiting);
        asks.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(ASKS_MAX));
    }

    /// Asks the driver for an election and says what became of it.
    pub async fn call_election(&self) -> Result<String, String> {
        self.ask(|reply| Ask::CallElection { reply }).await
    }

    /// Accepts, refuses or cancels a trade, and says whether that was sent.
    pub async fn decide(&self, id: TradeId, decision: TradeDecision) -> Result<String, String> {
        self.ask(|reply| Ask::Decide {
            id,
            decision,
            reply,
        })
        .await
    }

    /// Tells the driver that the owner accepts a loss, and says what it is.
    pub async fn recover(&self) -> Result<String, String> {
        self.ask(|reply| Ask::Recover { reply }).await
    }

    async fn ask(&self, what: impl FnOnce(Reply) -> Ask) -> Result<String, String> {
        let gone = |_| "this node is shutting down or overloaded".to_owned();
        let (reply, answer) = oneshot::channel();
        self.asks.try_send(what(reply)).map_err(|_| gone(()))?;
        answer.await.map_err(|_| gone(()))?
    }

    /// Passes an order's progress to its client.
    pub fn tell(&self, notification: &Notification) {
        if let Some(orders) = self.record(notification) {
            orders.wake();
        }
    }

    /// Whether this order's client has no use for its offer before the log's decision.
    pub(super) fn awaits_decision(&self, ticket: u64) -> bool {
        let waiting = lock(&self.waiting);
        waiting
            .get(&ticket)
            .is_some_and(|it| matches!(it, Client::List { waits: true, .. }))
    }

    /// Like [`Self::tell`], but returns a list that is now complete instead of waking its client.
    pub(super) fn record(&self, notification: &Notification) -> Option<Arc<Orders>> {
        let (ticket, progress, last) = match notification {
            Notification::Offered {
                ticket: Some(ticket),
                offer,
            } => (*ticket, Progress::Offered(*offer), false),
            Notification::AskedBefore { ticket, offer } => {
                (*ticket, Progress::AskedBefore(*offer), true)
            }
            Notification::Declined { ticket, why } => (*ticket, Progress::Declined(*why), true),
            Notification::Decided {
                ticket: Some(ticket),
                record,
            } => (*ticket, Progress::Decided(*record), true),
            _ => return None,
        };
        let mut waiting = lock(&self.waiting);
        let client = waiting.get(&ticket)?;
        let is_final = last || matches!(client, Client::List { waits: false, .. });
        let complete = client.receive(progress, is_final);
        if is_final {
            waiting.remove(&ticket);
        }
        complete
    }

    /// Pauses writes, and keeps the node running after it has ended its own registration.
    pub fn leave(&self, leaving: bool) {
        self.leaving.send_replace(leaving);
    }

    /// See [`Self::leave`].
    pub fn is_leaving(&self) -> bool {
        *self.leaving.borrow()
    }

    /// The log can do without a node that leaves.
    pub fn release(&self) {
        self.released
            .send_if_modified(|released| !std::mem::replace(released, true));
    }

    /// See [`Self::release`].
    pub async fn released(&self) {
        // the sender is ours
        let _ = self
            .released
            .subscribe()
            .wait_for(|released| *released)
            .await;
    }

    /// Asks this node to stop.
    pub fn quit(&self) {
        self.quit.send_replace(true);
    }

    /// Turns true after [`Self::quit`].
    pub fn quitting(&self) -> watch::Receiver<bool> {
        self.quit.subscribe()
    }
}

impl Client {
    fn receive(&self, progress: Progress, is_final: bool) -> Option<Arc<Orders>> {
        match self {
            Self::Channel(sender) => {
                // A client that has gone or reads too slowly finds the result in the log.
                let _ = sender.try_send(progress);
                None
            }
            Self::List {
                orders, position, ..
            } => {
                let is_complete = orders.record(*position, progress, is_final);
                is_complete.then(|| Arc::clone(orders))
            }
        }
    }
}

#[cfg(test)]
mod tests;
