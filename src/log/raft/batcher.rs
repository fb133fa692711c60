//! Takes client writes. The leader queues them for its batcher, and a follower forwards them to the leader.

mod forward;
mod linger;
mod queue;
mod results;
mod screen;
mod serve;
mod task;

pub(crate) use queue::WAITING_BYTES_MAX;
pub use queue::WAITING_LEN_MAX;
pub(super) use results::UnsentResults;
pub use screen::{Reservation, Screened};
pub(super) use serve::Queue;

use super::error::{ProposeError, unavailable, unknown};
use super::{Inner, Log};
use crate::format::encoded_len;
use crate::format::level::FeatureLevel;
use crate::runtime;
use crate::state_machine::{Message, StateMachine};
use crate::util::lock;
use forward::Forwarder;
use futures_util::future::{BoxFuture, FutureExt as _};
use queue::{Client, Priority, WriteQueue};
use screen::Screen;
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use synod_wire::{Address, Token, TraceContext};
use task::{Batcher, ENTRY_OVERHEAD, SharedQueue};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// Requests with writes that a follower has in flight; further ones wait. A link carries 256 requests, including reads.
pub(super) const FORWARDED_MAX: usize = 192;
/// A longer deadline could overflow the clock.
const DEADLINE_MAX: Duration = Duration::from_secs(86_400);
/// The leader responds to a forwarded read or write within this time.
pub(super) const FORWARDED_WITHIN: Duration = Duration::from_secs(4);

/// A leader owes a follower some of its writes up to this size.
const OWED_LEN_MAX: u32 = 32 << 10;

type CommandOf<W> = <<W as Batchable>::Machine as StateMachine>::Command;
type ResponseOf<W> = <<W as Batchable>::Machine as StateMachine>::Response;

/// A kind of client write with its own queue. The commands of every state machine already are one. Implement it only
/// for writes that are packed into a command, or that can be answered from the state.
pub trait Batchable: Message {
    /// The state machine that applies the batches.
    type Machine: StateMachine;
    /// The response to one write.
    type Response: Message;
    /// Identifies a forwarded write, and is unique within a log. `None` selects the RPCs that predate tags.
    const TAG: Option<u8>;
    /// The write's name in log lines, with its article.
    const NOUN: &'static str;
    /// Whether followers may learn of a batch's commit 2 ms late. The next entry then usually carries the commit index,
    /// which halves the messages. Leave it unset if a client waits for a follower to apply the write. The notice is then
    /// late only while the leader's own clients write back to back.
    const DELAYS_COMMIT_NOTICE: bool = false;

    /// Rejects a write that would invalidate the entry which it shares with others.
    fn validate(&self) -> Result<(), &'static str>;

    /// The feature level that this write needs. The leader refuses it below that level.
    fn level(&self) -> FeatureLevel {
        Self::Machine::LEVEL
    }

    /// An upper bound on the bytes that this write adds to an entry.
    fn len_max(&self) -> usize {
        encoded_len(self)
    }

    /// The commands of one entry.
    fn pack(leader: Address, batch: Vec<Self>) -> Vec<CommandOf<Self>>;

    /// One response for each write, or the reason why none took effect.
    fn unpack(responses: Vec<ResponseOf<Self>>) -> Result<Vec<Self::Response>, String>;

    /// The response, if the applied state already determines it. Then no entry is written.
    fn recall(&self, _log: &Log) -> Option<Recalled<Self::Response>> {
        None
    }
}

/// A response that needs no new entry.
#[non_exhaustive]
pub enum Recalled<R> {
    /// The write took effect earlier.
    Duplicate(R),
    /// The write would be refused.
    Refused(R),
}

/// The response to a write that this node has accepted. It is small, because every waiting client holds one.
enum Pending<R> {
    Queued(oneshot::Receiver<Result<R, ProposeError>>),
    Running(BoxFuture<'static, Result<R, ProposeError>>),
}

impl<R> Future for Pending<R> {
    type Output = Result<R, ProposeError>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.get_mut() {
            Self::Queued(response) => response
                .poll_unpin(cx)
                .map_err(|_| unknown("Raft stopped"))?,
            Self::Running(work) => work.poll_unpin(cx),
        }
    }
}

/// The sending end of a batcher's queue.
struct Inlet<W: Batchable> {
    writes: SharedQueue<W>,
    /// Wakes the batcher, which ends when all senders are dropped.
    wake: mpsc::Sender<()>,
    forwarder: Forwarder<W>,
    /// The followers whose last write failed. Their next one goes first, so that overload does not starve them.
    unserved: Arc<Mutex<BTreeSet<Token>>>,
    screen: Arc<OnceLock<Screen<W, W::Response>>>,
}

impl<W: Batchable> Clone for Inlet<W> {
    fn clone(&self) -> Self {
        Self {
            writes: Arc::clone(&self.writes),
            wake: self.wake.clone(),
            forwarder: self.forwarder.clone(),
            unserved: Arc::clone(&self.unserved),
            screen: Arc::clone(&self.screen),
        }
    }
}

/// The bytes of a write, unless it is too large for an entry at `level`.
fn checked_len<W: Batchable>(write: &W, level: FeatureLevel) -> Result<u32, ProposeError> {
    let (len, len_max) = (write.len_max(), level.entry_len_max() - ENTRY_OVERHEAD);
    let len = u32::try_from(len).ok().filter(|_| len <= len_max);
    len.ok_or_else(|| unavailable(format!("{} has at most {len_max} bytes", W::NOUN)))
}

/// Submits writes of one kind.
pub struct Writer<W: Batchable> {
    log: Log,
    queue: Inlet<W>,
}

impl<W: Batchable> Clone for Writer<W> {
    fn clone(&self) -> Self {
        let (log, queue) = (self.log.clone(), self.queue.clone());
        Self { log, queue }
    }
}

impl Log {
    /// Panics if `W` is not part of this log's [`crate::Application`].
    pub fn writer<W: Batchable>(&self) -> Writer<W> {
        let queue = self.0.batchers.get(&W::TAG);
        let queue = queue.and_then(|it| (&**it as &dyn Any).downcast_ref::<Inlet<W>>());
        let queue = queue.expect("the application has this batcher");
        let (log, queue) = (self.clone(), queue.clone());
        Writer { log, queue }
    }
}

impl<W: Batchable> Writer<W> {
    pub(crate) fn log(&self) -> &Log {
        &self.log
    }

    pub(crate) fn set_screen(&self, screen: Screen<W, W::Response>) {
        self.queue.screen.get_or_init(|| screen);
    }

    /// The number of queued writes. From [`WAITING_LEN_MAX`] on, new ones are refused.
    pub fn waiting(&self) -> u64 {
        lock(&self.queue.writes).len() as u64
    }

    /// Submits a write on any node. A follower forwards it, and the leader logs `traced`.
    pub async fn submit(
        &self,
        write: W,
        traced: Option<TraceContext>,
        deadline: Duration,
    ) -> Result<W::Response, ProposeError> {
        let pending = match self.log.0.ensure_elected() {
            Ok(()) => self.enqueue(write, Priority::Normal, deadline)?,
            Err(_) => self
                .queue
                .forwarder
                .submit(&self.log, write, traced, deadline)?,
        };
        pending.await
    }

    /// Submits a write without forwarding, and waits until it is applied on this node.
    pub async fn submit_as_leader(
        &self,
        write: W,
        deadline: Duration,
    ) -> Result<W::Response, ProposeError> {
        let log = &self.log.0;
        log.ensure_elected().map_err(|_| log.not_leader())?;
        self.enqueue(write, Priority::Normal, deadline)?.await
    }

    fn enqueue(
        &self,
        write: W,
        priority: Priority,
        deadline: Duration,
    ) -> Result<Pending<W::Response>, ProposeError> {
        let log = &self.log.0;
        log.accepts_client_writes()?;
        self.log.ensure_level(write.level()).map_err(unavailable)?;
        write.validate().map_err(unavailable)?;
        let len = checked_len(&write, self.log.feature_level())?;
        let screened = self.queue.screen.get().map(|it| it(&self.log, &write));
        let (recalled, reservation) = match screened.unwrap_or(Screened::Admitted(None)) {
            Screened::Admitted(reservation) => (write.recall(&self.log), reservation),
            Screened::Deferred(why) => return Err(unavailable(why)),
            Screened::Refused(response) => (Some(Recalled::Refused(response)), None),
        };
        if let Some(recalled) = recalled {
            // A new leader may have replaced this one, so the state counts only after a quorum's confirmation.
            let log = self.log.clone();
            return Ok(Pending::Running(Box::pin(async move {
                match (log.0.read_index(None, deadline).await, recalled) {
                    (Ok(_), Recalled::Duplicate(response) | Recalled::Refused(response)) => {
                        Ok(response)
                    }
                    // "Not written" would be false.
                    (Err(why), Recalled::Duplicate(_)) => Err(unknown(why.to_string())),
                    (Err(why), Recalled::Refused(_)) => Err(why),
                }
            })));
        }
        let (mut client, response) = Client::new(Instant::now() + deadline.min(DEADLINE_MAX));
        client.hold(reservation);
        let wakes = lock(&self.queue.writes).push(priority, write, len as usize, client)?;
        if wakes {
            // If the channel is full, the batcher is about to wake.
            let _ = self.queue.wake.try_send(());
        }
        Ok(Pending::Queued(response))
    }
}

impl Inner {
    /// Writes are paused while a leader hands over, and until a new leader has written its TermStart.
    pub(super) fn accepts_writes(&self) -> Result<(), ProposeError> {
        match self.out.fence.read(|state| state.pen_down) {
            false => Ok(()),
            true => Err(unavailable("writes are paused during a leadership change")),
        }
    }

    fn accepts_client_writes(&self) -> Result<(), ProposeError> {
        self.accepts_writes()?;
        let reason = self.out.fence.paused();
        reason.map_or(Ok(()), |reason| Err(ProposeError::paused(reason)))
    }
}

pub(crate) type StartBatcher = fn(Weak<Inner>, Address) -> Box<dyn Queue>;

pub(crate) fn start_batcher<W: Batchable>(log: Weak<Inner>, wallet: Address) -> Box<dyn Queue> {
    let writes = Arc::new(Mutex::new(WriteQueue::new()));
    let (wake, woken) = mpsc::channel(1);
    runtime::spawn(Batcher::<W>::new(Arc::clone(&writes), wallet).run(log.clone(), woken));
    Box::new(Inlet::<W> {
        writes,
        wake,
        forwarder: Forwarder::start(log),
        unserved: Arc::default(),
        screen: Arc::default(),
    })
}

pub(super) fn start_all(
    batchers: BTreeMap<Option<u8>, StartBatcher>,
    log: &Weak<Inner>,
    wallet: Address,
) -> BTreeMap<Option<u8>, Box<dyn Queue>> {
    batchers
        .into_iter()
        .map(|(tag, start)| (tag, start(log.clone(), wallet)))
        .collect()
}
