//! Takes client writes. The leader queues them for its batcher, and a follower forwards them to the leader.

mod linger;
mod queue;
mod task;

pub(crate) use queue::WAITING_BYTES_MAX;
pub use queue::WAITING_LEN_MAX;

use super::error::{ProposeError, unavailable, unknown};
use super::network::CallError;
use super::{Inner, Log};
use crate::fencing::Refusal;
use crate::format::level::FeatureLevel;
use crate::format::rpc::{REQUEST_LEN_MAX, Response, Rest, Rpc, decode_exact};
use crate::format::{encoded_len, extend};
use crate::runtime;
use crate::state_machine::{Message, StateMachine};
use crate::util::lock;
use futures_util::future::BoxFuture;
use queue::{Client, Priority, WriteQueue, full_of_bytes};
use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_wire::{Address, Token, TraceContext};
use task::{Batcher, ENTRY_OVERHEAD, SharedQueue};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};

/// Writes that a follower has in flight to the leader; further ones wait. A link carries 256 requests, including reads.
pub const FORWARDED_MAX: usize = 192;
/// A forwarded response shares a message with a version and a variant.
const RESPONSE_LEN_MAX: usize = REQUEST_LEN_MAX - 2;
/// A longer deadline could overflow the clock.
const DEADLINE_MAX: Duration = Duration::from_secs(86_400);
/// The leader responds to a forwarded read or write within this time.
pub const FORWARDED_WITHIN: Duration = Duration::from_secs(4);

/// A leader owes a follower some of its writes up to this size, if they can wait this long.
const OWED_LEN_MAX: u32 = 32 << 10;
const OWED_WITHIN: Duration = Duration::from_secs(2);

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
    /// which halves the messages. Leave it unset if a client waits for a follower to apply the write.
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

/// The sending end of a batcher's queue.
struct Inlet<W: Batchable> {
    writes: SharedQueue<W>,
    /// Wakes the batcher, which ends when all senders are dropped.
    wake: mpsc::Sender<()>,
    /// Has a permit for each byte that may wait to be forwarded.
    forwarded_bytes: Arc<Semaphore>,
    /// The followers whose last write failed. Their next one goes first, so that overload does not starve them.
    unserved: Arc<Mutex<BTreeSet<Token>>>,
}

impl<W: Batchable> Clone for Inlet<W> {
    fn clone(&self) -> Self {
        Self {
            writes: Arc::clone(&self.writes),
            wake: self.wake.clone(),
            forwarded_bytes: Arc::clone(&self.forwarded_bytes),
            unserved: Arc::clone(&self.unserved),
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
        if self.log.0.ensure_elected().is_ok() {
            return self.enqueue(write, Priority::Normal, deadline).await;
        }
        // The leader checks the level, because this node may not have applied it yet.
        let len = checked_len(&write, FeatureLevel::LATEST)?;
        let bytes = self.queue.forwarded_bytes.try_acquire_many(len);
        let _bytes = bytes.map_err(|_| full_of_bytes())?;
        let body = extend(Vec::new(), &write);
        let is_owed = len <= OWED_LEN_MAX
            && write.level() <= self.log.feature_level()
            && write.validate().is_ok();
        drop(write);
        let response = self
            .log
            .0
            .forward(W::TAG, body, traced, is_owed, deadline)
            .await?;
        decode_exact(&response)
            .map_err(|why| unknown(format!("the leader sent a malformed response: {why}")))
    }

    /// Submits a write without forwarding, and waits until it is applied on this node.
    pub async fn submit_as_leader(
        &self,
        write: W,
        deadline: Duration,
    ) -> Result<W::Response, ProposeError> {
        let log = &self.log.0;
        log.ensure_elected().map_err(|_| log.not_leader())?;
        self.enqueue(write, Priority::Normal, deadline).await
    }

    async fn enqueue(
        &self,
        write: W,
        priority: Priority,
        deadline: Duration,
    ) -> Result<W::Response, ProposeError> {
        let log = &self.log.0;
        log.accepts_client_writes()?;
        self.log.ensure_level(write.level()).map_err(unavailable)?;
        write.validate().map_err(unavailable)?;
        let len = checked_len(&write, self.log.feature_level())?;
        if let Some(recalled) = write.recall(&self.log) {
            // A new leader may have replaced this one, so the state counts only after a quorum's confirmation.
            return match (log.read_index(None, deadline).await, recalled) {
                (Ok(_), Recalled::Duplicate(response) | Recalled::Refused(response)) => {
                    Ok(response)
                }
                // "Not written" would be false.
                (Err(why), Recalled::Duplicate(_)) => Err(unknown(why.to_string())),
                (Err(why), Recalled::Refused(_)) => Err(why),
            };
        }
        let (client, response) = Client::new(Instant::now() + deadline.min(DEADLINE_MAX));
        let wakes = lock(&self.queue.writes).push(priority, write, len as usize, client)?;
        if wakes {
            // If the channel is full, the batcher is about to wake.
            let _ = self.queue.wake.try_send(());
        }
        let response = response.await;
        response.unwrap_or_else(|_| Err(unknown("Raft stopped")))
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

    /// Sends an encoded write to the leader, and returns the encoded response.
    fn forward(
        &self,
        tag: Option<u8>,
        body: Vec<u8>,
        traced: Option<TraceContext>,
        is_owed: bool,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Vec<u8>, ProposeError>> {
        let body = Rest(traced.iter().fold(body, extend));
        let rpc = match (tag, traced.is_some()) {
            (Some(tag), is_traced) => Rpc::Write {
                tag,
                is_traced,
                body,
            },
            (None, false) => Rpc::LegacyWrite(body),
            (None, true) => Rpc::LegacyWriteTraced(body),
        };
        Box::pin(async move {
            let began = Instant::now();
            let permit = timeout(deadline, self.forwarding.acquire()).await;
            let _permit =
                permit.map_err(|_| unavailable("too many writes wait to be forwarded"))?;
            let deadline = deadline.saturating_sub(began.elapsed());
            // Writes to a silent leader would hold every permit until their deadline.
            let replaced = async {
                self.leader_replaced().await;
                tokio::time::sleep(self.out.two_rounds()).await;
            };
            let answer = tokio::select! {
                biased;
                answer = self.out.call_leader(rpc, deadline) => answer,
                () = replaced => return Err(unknown("the leader changed before it responded")),
            };
            let result = match answer {
                Ok(Response::Written(response)) => Ok(response.0),
                Ok(_) => Err(unknown("the leader sent an unexpected response")),
                Err(CallError::Refused(why) | CallError::Unsent(why)) => Err(unavailable(why)),
                Err(CallError::Lost(why)) => Err(unknown(why)),
            };
            if result.is_ok() || deadline >= OWED_WITHIN {
                self.forwarded(result.as_ref().err(), is_owed);
            }
            result
        })
    }
}

impl Log {
    /// Serves a write that a follower has forwarded.
    pub(super) async fn serve_write(
        &self,
        from: Token,
        tag: Option<u8>,
        is_traced: bool,
        body: Rest,
    ) -> Result<Response, Refusal> {
        let queue = self.0.batchers.get(&tag);
        let queue = queue.ok_or_else(|| "no state machine takes this write".to_owned());
        let serving = queue.and_then(|queue| queue.serve(self, from, is_traced, &body.0));
        let response = serving.map_err(Refusal::Malformed)?.await?;
        if response.len() > RESPONSE_LEN_MAX {
            return Err(Refusal::Unknown(format!(
                "the write was applied, but its response of {} bytes is too large to forward",
                response.len()
            )));
        }
        Ok(Response::Written(Rest(response)))
    }
}

/// The encoded response, or the reason why the write is malformed.
type Serving = Result<BoxFuture<'static, Result<Vec<u8>, ProposeError>>, String>;

/// The queue of a batcher, as a trait object.
pub trait Queue: Any + Send + Sync {
    /// Decodes and validates a forwarded write. The future submits it.
    fn serve(&self, log: &Log, from: Token, is_traced: bool, body: &[u8]) -> Serving;
}

impl<W: Batchable> Queue for Inlet<W> {
    fn serve(&self, log: &Log, from: Token, is_traced: bool, body: &[u8]) -> Serving {
        let write: W = if is_traced {
            let (write, context): (W, TraceContext) = decode_exact(body)?;
            let (trace_id, parent_id) = (context.trace(), context.parent());
            tracing::debug!(%from, trace_id, parent_id, "serving {} forwarded by a peer", W::NOUN);
            write
        } else {
            decode_exact(body)?
        };
        write.validate()?;
        let (log, queue) = (log.clone(), self.clone());
        let writer = Writer { log, queue };
        let priority =
            match body.len() <= OWED_LEN_MAX as usize && lock(&self.unserved).remove(&from) {
                true => Priority::First,
                false => Priority::Normal,
            };
        Ok(Box::pin(async move {
            let log = &writer.log.0;
            log.ensure_elected().map_err(|_| log.not_leader())?;
            let response = writer.enqueue(write, priority, FORWARDED_WITHIN).await;
            let response =
                response.inspect_err(|_| _ = lock(&writer.queue.unserved).insert(from))?;
            Ok(extend(Vec::new(), &response))
        }))
    }
}

pub(crate) type StartBatcher = fn(Weak<Inner>, Address) -> Box<dyn Queue>;

pub(crate) fn start_batcher<W: Batchable>(log: Weak<Inner>, wallet: Address) -> Box<dyn Queue> {
    let writes = Arc::new(Mutex::new(WriteQueue::new()));
    let (wake, woken) = mpsc::channel(1);
    runtime::spawn(Batcher::<W>::new(Arc::clone(&writes), wallet).run(log, woken));
    let forwarded_bytes = Arc::new(Semaphore::new(WAITING_BYTES_MAX));
    Box::new(Inlet::<W> {
        writes,
        wake,
        forwarded_bytes,
        unserved: Arc::default(),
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
