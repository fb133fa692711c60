//! Batches client writes and forwards them from followers to the leader. One entry is in flight at a time while the next
//! one fills, so a busy leader writes larger entries instead of more.

mod linger;

use super::error::{ProposeError, unavailable, unknown};
use super::network::CallError;
use super::{Inner, Log};
use crate::fencing::Refusal;
use crate::format::entry::BATCH_LEN_MAX;
use crate::format::level::FeatureLevel;
use crate::format::rpc::{REQUEST_LEN_MAX, Response, Rest, Rpc, decode_exact};
use crate::format::{encoded_len, extend};
use crate::machines::encode_commands;
use crate::state::Outcome;
use crate::state_machine::{Message, StateMachine};
use futures_util::future::BoxFuture;
use linger::{BACK_WITHIN, Linger};
use std::any::Any;
use std::sync::{Arc, Weak};
use std::time::Duration;
use synod_wire::{Address, Token, TraceContext};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

/// Writes of one kind that may wait for an entry. More are refused at once.
pub const WAITING_LEN_MAX: usize = 16_384;
/// Their bytes together.
pub(crate) const WAITING_BYTES_MAX: usize = 64 << 20;
/// The bytes of an entry that are kept for its version, time, tag and length.
const ENTRY_OVERHEAD: usize = 64;
/// A batch takes no further write beyond this size, because heartbeats wait behind an entry on a slow link.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// Writes that a follower has in flight to the leader; further ones wait. A link carries 256 requests, including reads.
pub const FORWARDED_MAX: usize = 192;
/// A forwarded response shares a message with a version and a variant.
const RESPONSE_LEN_MAX: usize = REQUEST_LEN_MAX - 2;
/// An entry that is not applied within this time has an unknown outcome.
const ENTRY_WITHIN: Duration = Duration::from_secs(5);
/// The leader responds to a forwarded read or write within this time.
pub const FORWARDED_WITHIN: Duration = Duration::from_secs(4);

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

struct Waiting<W: Batchable> {
    write: W,
    /// Has one permit for each byte of the write.
    bytes: OwnedSemaphorePermit,
    reply: oneshot::Sender<Result<W::Response, ProposeError>>,
}

/// The sending end of a batcher's queue.
struct Inlet<W: Batchable> {
    writes: mpsc::Sender<Waiting<W>>,
    bytes: Arc<Semaphore>,
}

impl<W: Batchable> Clone for Inlet<W> {
    fn clone(&self) -> Self {
        let (writes, bytes) = (self.writes.clone(), Arc::clone(&self.bytes));
        Self { writes, bytes }
    }
}

impl<W: Batchable> Inlet<W> {
    /// Counts a write against the queue's bytes, unless it is too large for an entry at `level`.
    fn reserve(
        &self,
        write: &W,
        level: FeatureLevel,
    ) -> Result<OwnedSemaphorePermit, ProposeError> {
        let (len, len_max) = (write.len_max(), level.entry_len_max() - ENTRY_OVERHEAD);
        let len = u32::try_from(len).ok().filter(|_| len <= len_max);
        let len =
            len.ok_or_else(|| unavailable(format!("{} has at most {len_max} bytes", W::NOUN)))?;
        let permit = Arc::clone(&self.bytes).try_acquire_many_owned(len);
        permit.map_err(|_| unavailable(format!("the queue is full with {WAITING_BYTES_MAX} bytes")))
    }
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

    /// The number of queued writes, at most [`WAITING_LEN_MAX`].
    pub fn waiting(&self) -> u64 {
        (self.queue.writes.max_capacity() - self.queue.writes.capacity()) as u64
    }

    /// Submits a write on any node. A follower forwards it, and the leader logs `traced`.
    pub async fn submit(
        &self,
        write: W,
        traced: Option<TraceContext>,
        deadline: Duration,
    ) -> Result<W::Response, ProposeError> {
        if self.log.0.ensure_elected().is_ok() {
            return self.submit_as_leader(write, deadline).await;
        }
        // The leader checks the level, because this node may not have applied it yet.
        let _bytes = self.queue.reserve(&write, FeatureLevel::LATEST)?;
        let body = extend(Vec::new(), &write);
        drop(write);
        let response = self.log.0.forward(W::TAG, body, traced, deadline).await?;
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
        log.accepts_client_writes()?;
        self.log.ensure_level(write.level()).map_err(unavailable)?;
        write.validate().map_err(unavailable)?;
        let bytes = self.queue.reserve(&write, self.log.feature_level())?;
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
        let (reply, response) = oneshot::channel();
        let sent = self.queue.writes.try_send(Waiting {
            write,
            bytes,
            reply,
        });
        sent.map_err(|why| match why {
            TrySendError::Full(_) => {
                unavailable(format!("the queue is full with {WAITING_LEN_MAX} writes"))
            }
            TrySendError::Closed(_) => unavailable("Raft has stopped"),
        })?;
        let response = async {
            tokio::select! {
                biased;
                response = response => response.unwrap_or_else(|_| Err(unknown("Raft stopped"))),
                // This disk is full, but the followers may have the entry.
                why = log.out.store.space().ends() => Err(unknown(why)),
            }
        };
        let late = |_| unknown("no quorum responded before the deadline");
        timeout(deadline, response).await.map_err(late)?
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
            match self.out.call_leader(rpc, deadline).await {
                Ok(Response::Written(response)) => Ok(response.0),
                Ok(_) => Err(unknown("the leader sent an unexpected response")),
                Err(CallError::Refused(why) | CallError::Unsent(why)) => Err(unavailable(why)),
                Err(CallError::Lost(why)) => Err(unknown(why)),
            }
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
        Ok(Box::pin(async move {
            let response = writer.submit_as_leader(write, FORWARDED_WITHIN).await?;
            Ok(extend(Vec::new(), &response))
        }))
    }
}

pub(crate) type StartBatcher = fn(Weak<Inner>, Address) -> Box<dyn Queue>;

pub(crate) fn start_batcher<W: Batchable>(log: Weak<Inner>, wallet: Address) -> Box<dyn Queue> {
    let (writes, queue) = mpsc::channel(WAITING_LEN_MAX);
    tokio::spawn(run::<W>(log, wallet, queue));
    let bytes = Arc::new(Semaphore::new(WAITING_BYTES_MAX));
    Box::new(Inlet { writes, bytes })
}

/// Writes batches until the log is dropped.
async fn run<W: Batchable>(
    log: Weak<Inner>,
    wallet: Address,
    mut queue: mpsc::Receiver<Waiting<W>>,
) {
    let (mut linger, mut waiting) = (Linger::default(), Vec::new());
    while gather(&mut queue, &mut waiting, linger.awaited()).await {
        // A write whose client has gone need not be written.
        waiting.retain(|waiting| !waiting.reply.is_closed());
        if waiting.is_empty() {
            continue;
        }
        let Some(log) = log.upgrade().map(Log) else {
            return;
        };
        let bytes_max = BATCH_BYTES_MAX.min(log.feature_level().entry_len_max() - ENTRY_OVERHEAD);
        let mut bytes = 0;
        let fitting = waiting.iter().take_while(|waiting| {
            bytes += waiting.bytes.num_permits();
            bytes <= bytes_max
        });
        // A larger write gets an entry of its own.
        let len = fitting.count().max(1);
        let (batch, replies): (Vec<_>, Vec<_>) =
            waiting.drain(..len).map(|w| (w.write, w.reply)).unzip();
        let mut responses = write_batch(log, wallet, batch).await.map(Vec::into_iter);
        // This precedes the replies, or a client that returns at once would count twice.
        linger.served(len, queue.len());
        for reply in replies {
            let response = match &mut responses {
                Ok(responses) => Ok(responses.next().expect("one response for each write")),
                Err(why) => Err(why.clone()),
            };
            let _ = reply.send(response);
        }
    }
}

/// Fills `batch` with at least one write, and with `awaited` writes if they arrive soon. Returns `false` at the end.
async fn gather<T>(queue: &mut mpsc::Receiver<T>, batch: &mut Vec<T>, awaited: usize) -> bool {
    // Writes that did not fit into the last entry go first, and wait for nobody.
    if !batch.is_empty() {
        let queued = std::iter::from_fn(|| queue.try_recv().ok());
        batch.extend(queued.take(BATCH_LEN_MAX - batch.len()));
        return true;
    }
    let until = Instant::now() + BACK_WITHIN;
    queue.recv_many(batch, BATCH_LEN_MAX).await;
    while batch.len() < awaited {
        let room = BATCH_LEN_MAX - batch.len();
        let Ok(1..) = timeout_at(until, queue.recv_many(batch, room)).await else {
            break;
        };
    }
    !batch.is_empty()
}

async fn write_batch<W: Batchable>(
    log: Log,
    wallet: Address,
    batch: Vec<W>,
) -> Result<Vec<W::Response>, ProposeError> {
    log.0.accepts_client_writes()?;
    let body = encode_commands::<W::Machine>(&W::pack(wallet, batch));
    let body = body.map_err(|why| why.to_string());
    let result = log.append(vec![body], ENTRY_WITHIN).await.pop();
    match result.expect("one entry has one result")?.outcome {
        Outcome::Applied(responses) => W::unpack(responses.of::<W::Machine>()).map_err(unavailable),
        Outcome::Rejected(why, _) => {
            Err(unavailable(format!("the log ignored the entry: {why:?}")))
        }
        other => unreachable!("commands are applied or rejected, found {other:?}"),
    }
}
