//! Between people and the driver: wishes go in by tickets, answers and the prototype's lines come out. The API and
//! the prompt share it; it decides nothing.

use crate::departure::Departure;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use synod_ledger::{Declined, News, TradeRecord, Wish, Word};
use synod_wire::{Offer, Token, TradeId};
use tokio::sync::{broadcast, mpsc, oneshot, watch};

/// Wishes that wait for the driver.
pub const ASKS_MAX: usize = 256;
/// Lines that a slow reader may be behind.
const LINES_MAX: usize = 512;
/// Lines of this process that a late reader may still have.
const KEPT_MAX: usize = 128;
/// Alerts that wait for the webhook.
const ALERTS_MAX: usize = 64;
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
        /// From [`Desk::trade`].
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

/// Trouble that an operator hears of wherever he is (`webhook`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alert {
    /// The registration ends, and with it the vote.
    AttestationExpires,
    /// The wallet pays fewer elections than it should, or none today.
    GasLow,
    /// Nothing can be written here until somebody makes room.
    DiskFull,
    /// A member is not heard any more.
    Suspected(Token),
    /// We led, and somebody else does, or nobody.
    Deposed,
    /// A member restarted with less than it had.
    OlderDisk(Token),
    /// A member's log is another one than that of the others.
    Diverged(Token),
    /// An entry of the log did not fit and did nothing; who led then.
    Alarm(Option<Token>),
}

impl Alert {
    /// As told.
    pub fn name(self) -> &'static str {
        match self {
            Self::AttestationExpires => "attestation_expires",
            Self::GasLow => "gas_low",
            Self::DiskFull => "disk_full",
            Self::Suspected(_) => "suspected",
            Self::Deposed => "deposed",
            Self::OlderDisk(_) => "older_disk",
            Self::Diverged(_) => "diverged",
            Self::Alarm(_) => "alarm",
        }
    }

    /// Whom it is about; none = ourselves.
    pub fn about(self) -> Option<Token> {
        match self {
            Self::Suspected(token) | Self::OlderDisk(token) | Self::Diverged(token) => Some(token),
            Self::Alarm(leader) => leader,
            Self::AttestationExpires | Self::GasLow | Self::DiskFull | Self::Deposed => None,
        }
    }
}

/// What a webhook call is about. [`Alert`] is public and exhaustive, so further kinds go here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Alert(Alert),
    /// Intel's current or coming TCB level demotes this platform.
    TcbUpdate,
    /// This node does not see the cluster commit writes.
    WritesStalled,
    WritesResumed,
}

impl From<Alert> for Topic {
    fn from(alert: Alert) -> Self {
        Self::Alert(alert)
    }
}

impl Topic {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Alert(alert) => alert.name(),
            Self::TcbUpdate => "tcb_update",
            Self::WritesStalled => "writes_stalled",
            Self::WritesResumed => "writes_resumed",
        }
    }

    pub(crate) fn about(self) -> Option<Token> {
        match self {
            Self::Alert(alert) => alert.about(),
            Self::TcbUpdate | Self::WritesStalled | Self::WritesResumed => None,
        }
    }
}

/// The queue to the webhook.
enum AlertQueue {
    Alerts(mpsc::Sender<(Alert, String)>),
    Topics(mpsc::Sender<(Topic, String)>),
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
pub struct Desk {
    asks: mpsc::Sender<Ask>,
    lines: broadcast::Sender<String>,
    kept: Mutex<VecDeque<String>>,
    quit: watch::Sender<bool>,
    released: watch::Sender<bool>,
    alerts: Mutex<Option<AlertQueue>>,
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

impl Desk {
    /// The desk, and the driver's end of it.
    pub fn new() -> (Self, mpsc::Receiver<Ask>) {
        let (asks, driver) = mpsc::channel(ASKS_MAX);
        let desk = Self {
            asks,
            lines: broadcast::channel(LINES_MAX).0,
            kept: Mutex::default(),
            quit: watch::channel(false).0,
            released: watch::channel(false).0,
            alerts: Mutex::default(),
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

    /// A line for people, already prefixed.
    pub fn say(&self, line: String) {
        // held while the line is sent: who subscribes has each line once, among the kept or from the channel
        let mut kept = self.kept();
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(line.clone());
        // nobody listens: the log has it too
        let _ = self.lines.send(line);
    }

    /// The last lines of this process so far, and those from now on.
    pub fn lines(&self) -> (Vec<String>, broadcast::Receiver<String>) {
        let kept = self.kept();
        (kept.iter().cloned().collect(), self.lines.subscribe())
    }

    /// From now on alerts go there; those that find no room are dropped, since the log has them too.
    pub fn alerts(&self) -> mpsc::Receiver<(Alert, String)> {
        let (sender, alerts) = mpsc::channel(ALERTS_MAX);
        *self.alert_queue() = Some(AlertQueue::Alerts(sender));
        alerts
    }

    /// Like [`Self::alerts`], for every topic.
    pub(crate) fn topics(&self) -> mpsc::Receiver<(Topic, String)> {
        let (sender, topics) = mpsc::channel(ALERTS_MAX);
        *self.alert_queue() = Some(AlertQueue::Topics(sender));
        topics
    }

    /// Tell whoever wants to hear of trouble.
    pub fn alert(&self, alert: Alert, text: &str) {
        self.raise(alert.into(), text);
    }

    pub(crate) fn raise(&self, topic: Topic, text: &str) {
        let text = text.to_owned();
        let dropped = match (&*self.alert_queue(), topic) {
            (Some(AlertQueue::Topics(queue)), _) => queue.try_send((topic, text)).is_err(),
            (Some(AlertQueue::Alerts(queue)), Topic::Alert(alert)) => {
                queue.try_send((alert, text)).is_err()
            }
            (Some(AlertQueue::Alerts(_)) | None, _) => false,
        };
        if dropped {
            tracing::warn!(
                alert = topic.name(),
                "the webhook queue is full; alert dropped"
            );
        }
    }

    fn alert_queue(&self) -> MutexGuard<'_, Option<AlertQueue>> {
        self.alerts.lock().unwrap_or_else(PoisonError::into_inner)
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

    fn kept(&self) -> MutexGuard<'_, VecDeque<String>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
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
