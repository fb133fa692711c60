//! The queue from the API and the prompt to the driver. A trade order gets a ticket, by which its progress returns.

use crate::driver::departure::Departure;
use crate::lock;
use crate::observe::alerts::Notifier;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use synod_ledger::{Declined, News, TradeRecord, Wish, Word};
use synod_wire::{Offer, TradeId};
use tokio::sync::{mpsc, oneshot, watch};

/// Commands that may wait for the driver.
pub const ASKS_MAX: usize = 256;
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
        wish: Wish,
    },
    /// Accepts, refuses or cancels an open trade.
    Say {
        id: TradeId,
        word: Word,
        reply: Reply,
    },
    /// An election, now.
    CallElection { reply: Reply },
    /// The owner accepts what a cold start lacks.
    Recover { reply: Reply },
}

/// The progress of a trade order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It is on its way.
    Offered(Offer),
    /// It had been offered before, under the same name.
    AskedBefore(Offer),
    /// It was refused before it left.
    Declined(Declined),
    /// The log has decided.
    Decided(TradeRecord),
}

/// The sending end of the queue, and the state that commands share with the driver.
pub struct CommandQueue {
    asks: mpsc::Sender<Ask>,
    pub(crate) notifier: Arc<Notifier>,
    quit: watch::Sender<bool>,
    released: watch::Sender<bool>,
    pub(super) leaving: watch::Sender<bool>,
    pub(crate) departure: Departure,
    next: AtomicU64,
    pub(crate) waiting: Mutex<BTreeMap<u64, Waiting>>,
}

pub(crate) struct Waiting {
    progress: mpsc::Sender<Progress>,
    /// Used only by `compat`.
    pub trade: Option<TradeId>,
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
            next: AtomicU64::new(1),
            waiting: Mutex::default(),
        };
        (queue, driver)
    }

    /// Submits a trade order. Returns `None` if the driver is overloaded or has stopped.
    pub fn trade(&self, wish: Wish) -> Option<mpsc::Receiver<Progress>> {
        let ticket = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, progress) = mpsc::channel(NEWS_MAX);
        let client = Waiting {
            progress: sender,
            trade: None,
        };
        {
            let mut waiting = lock(&self.waiting);
            if waiting.len() >= TICKETS_MAX {
                waiting.retain(|_, client| !client.progress.is_closed());
            }
            if waiting.len() >= TICKETS_MAX {
                return None;
            }
            waiting.insert(ticket, client);
        }
        if self.asks.try_send(Ask::Trade { ticket, wish }).is_err() {
            lock(&self.waiting).remove(&ticket);
            return None;
        }
        Some(progress)
    }

    /// Asks the driver for an election and says what became of it.
    pub async fn call_election(&self) -> Result<String, String> {
        self.ask(|reply| Ask::CallElection { reply }).await
    }

    /// Accepts, refuses or cancels a trade, and says whether that was sent.
    pub async fn say_of(&self, id: TradeId, word: Word) -> Result<String, String> {
        self.ask(|reply| Ask::Say { id, word, reply }).await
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
    pub fn tell(&self, news: &News) {
        let (ticket, progress, last) = match news {
            News::Offered {
                ticket: Some(ticket),
                offer,
            } => (*ticket, Progress::Offered(*offer), false),
            News::AskedBefore { ticket, offer } => (*ticket, Progress::AskedBefore(*offer), true),
            News::Declined { ticket, why } => (*ticket, Progress::Declined(*why), true),
            News::Decided {
                ticket: Some(ticket),
                record,
            } => (*ticket, Progress::Decided(*record), true),
            _ => return,
        };
        let mut waiting = lock(&self.waiting);
        if let Some(client) = waiting.get(&ticket) {
            client.send(progress);
        }
        if last {
            waiting.remove(&ticket);
        }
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

impl Waiting {
    pub fn send(&self, progress: Progress) {
        // A client that has gone or reads too slowly finds the result in the log.
        let _ = self.progress.try_send(progress);
    }
}
