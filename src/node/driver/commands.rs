//! Between people and the driver: wishes go in by tickets, answers and the prototype's lines come out. The API and
//! the prompt share it; it decides nothing.

use crate::driver::departure::Departure;
use crate::observe::alerts::Notifier;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use synod_ledger::{Declined, News, TradeRecord, Wish, Word};
use synod_wire::{Offer, TradeId};
use tokio::sync::{mpsc, oneshot, watch};

/// Wishes that wait for the driver.
pub const ASKS_MAX: usize = 256;
/// Tickets that somebody waits for.
const TICKETS_MAX: usize = 4_096;
/// News of one ticket: offered, decided.
const NEWS_MAX: usize = 4;

/// Where the answer goes.
pub type Reply = oneshot::Sender<Result<String, String>>;

/// What people want of the driver.
pub enum Ask {
    /// To trade; the ticket is in the answer.
    Trade {
        /// From [`CommandQueue::trade`].
        ticket: u64,
        /// What.
        wish: Wish,
    },
    /// A word about a trade that the log has not decided.
    Say {
        /// Which.
        id: TradeId,
        /// What.
        word: Word,
        /// What became of it, in words.
        reply: Reply,
    },
    /// An election, now.
    CallElection {
        /// What became of it, in words.
        reply: Reply,
    },
    /// The owner accepts what a cold start lacks.
    Recover {
        /// What that is, in words.
        reply: Reply,
    },
}

/// What became of a wish.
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

/// See the head of this file.
pub struct CommandQueue {
    asks: mpsc::Sender<Ask>,
    pub(crate) notifier: Arc<Notifier>,
    quit: watch::Sender<bool>,
    released: watch::Sender<bool>,
    leaving: AtomicBool,
    pub(crate) departure: Departure,
    next: AtomicU64,
    waiting: Mutex<BTreeMap<u64, Waiting>>,
}

/// Somebody with a ticket.
struct Waiting {
    progress: mpsc::Sender<Progress>,
    /// As which his wish is on its way.
    trade: Option<TradeId>,
}

impl CommandQueue {
    /// The desk, and the driver's end of it.
    pub fn new() -> (Self, mpsc::Receiver<Ask>) {
        let (asks, driver) = mpsc::channel(ASKS_MAX);
        let desk = Self {
            asks,
            notifier: Arc::default(),
            quit: watch::channel(false).0,
            released: watch::channel(false).0,
            leaving: AtomicBool::new(false),
            departure: Departure::default(),
            next: AtomicU64::new(1),
            waiting: Mutex::default(),
        };
        (desk, driver)
    }

    /// Hands a wish to the driver; its progress comes through the receiver. None = the driver is busy or gone.
    pub fn trade(&self, wish: Wish) -> Option<mpsc::Receiver<Progress>> {
        let ticket = self.next.fetch_add(1, Ordering::Relaxed);
        let (sender, progress) = mpsc::channel(NEWS_MAX);
        let client = Waiting {
            progress: sender,
            trade: None,
        };
        {
            let mut waiting = self.waiting();
            if waiting.len() >= TICKETS_MAX {
                waiting.retain(|_, client| !client.progress.is_closed());
            }
            if waiting.len() >= TICKETS_MAX {
                return None;
            }
            waiting.insert(ticket, client);
        }
        if self.asks.try_send(Ask::Trade { ticket, wish }).is_err() {
            self.waiting().remove(&ticket);
            return None;
        }
        Some(progress)
    }

    /// Asks the driver for an election and says what became of it.
    pub async fn call_election(&self) -> Result<String, String> {
        self.ask(|reply| Ask::CallElection { reply }).await
    }

    /// Hands a word about a trade to the driver and says whether it went out.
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

    /// The driver tells what became of wishes.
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
        let mut waiting = self.waiting();
        if let Some(client) = waiting.get(&ticket) {
            client.hear(progress);
        }
        if last {
            waiting.remove(&ticket);
        }
    }

    /// An offer is on its way. Its client is not told yet (`disk/outbox.rs`), but may hear its end from the log: see [`Self::decided`].
    pub fn follow(&self, news: &News) {
        if let News::Offered {
            ticket: Some(ticket),
            offer,
        } = news
            && let Some(client) = self.waiting().get_mut(ticket)
        {
            client.trade = Some(offer.id);
        }
    }

    /// The log has decided a trade, and whoever writes it tells its client, if he waits here: the driver has more to do before it comes to him, and then finds
    /// him gone.
    pub fn decided(&self, record: &TradeRecord) {
        let mut waiting = self.waiting();
        let mut clients = waiting.iter();
        let ticket = clients.find(|(_, client)| client.trade == Some(record.offer.id));
        let ticket = ticket.map(|(ticket, _)| *ticket);
        if let Some(client) = ticket.and_then(|ticket| waiting.remove(&ticket)) {
            // he may have heard it already, and it means the same twice
            client.hear(Progress::Offered(record.offer));
            client.hear(Progress::Decided(*record));
        }
    }

    /// This node ends its own registration: that is no reason to stop before it has said goodbye.
    pub fn leave(&self, leaving: bool) {
        self.leaving.store(leaving, Ordering::Release);
    }

    /// See [`Self::leave`].
    pub fn is_leaving(&self) -> bool {
        self.leaving.load(Ordering::Acquire)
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

    /// A person wants this node to stop.
    pub fn quit(&self) {
        self.quit.send_replace(true);
    }

    /// Turns true when a person wants this node to stop.
    pub fn quitting(&self) -> watch::Receiver<bool> {
        self.quit.subscribe()
    }

    fn waiting(&self) -> MutexGuard<'_, BTreeMap<u64, Waiting>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Waiting {
    fn hear(&self, progress: Progress) {
        // nobody waits any more, or reads too slowly: the log says it all
        let _ = self.progress.try_send(progress);
    }
}
