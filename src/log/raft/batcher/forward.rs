//! A follower's side of forwarding. The small writes that arrive together share a request.
//! No write waits for a timer or for an earlier request.

use super::queue::full_of_bytes;
use super::results::Page;
use super::{Batchable, DEADLINE_MAX, OWED_LEN_MAX, Pending, WAITING_BYTES_MAX, checked_len};
use crate::format::entry::BATCH_LEN_MAX;
use crate::format::level::FeatureLevel;
use crate::format::rpc::{Response, Rest, Rpc, decode_exact};
use crate::format::{encoded, extend};
use crate::raft::error::{ProposeError, unavailable, unknown};
use crate::raft::network::CallError;
use crate::raft::{Inner, Log};
use crate::runtime;
use futures_util::future::BoxFuture;
use serde::de::DeserializeOwned;
use std::sync::{Arc, Weak};
use std::time::Duration;
use synod_wire::TraceContext;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

/// A failure counts against the leader only if it had this long to respond.
const OWED_WITHIN: Duration = Duration::from_secs(2);
/// A batch takes no further write beyond this size.
const BATCH_BYTES_MAX: usize = 128 << 10;
/// This failure must not count against the new leader. A reason that a leader gives always has a prefix.
const REPLACED: &str = "the leader changed before it responded";

/// A small, valid write that waits for its batch.
struct Waiting<W: Batchable> {
    write: W,
    /// Only writes with the same timeout share a batch, and so a timer.
    timeout: Duration,
    bytes: OwnedSemaphorePermit,
    reply: oneshot::Sender<Result<W::Response, ProposeError>>,
}

pub(super) struct Forwarder<W: Batchable> {
    queue: mpsc::UnboundedSender<Waiting<W>>,
    /// Has a permit for each byte that may be queued or in flight.
    bytes: Arc<Semaphore>,
}

impl<W: Batchable> Clone for Forwarder<W> {
    fn clone(&self) -> Self {
        let (queue, bytes) = (self.queue.clone(), Arc::clone(&self.bytes));
        Self { queue, bytes }
    }
}

impl<W: Batchable> Forwarder<W> {
    pub(super) fn start(log: Weak<Inner>) -> Self {
        let (queue, waiting) = mpsc::unbounded_channel();
        runtime::spawn(send_batches(log, waiting));
        let bytes = Arc::new(Semaphore::new(WAITING_BYTES_MAX));
        Self { queue, bytes }
    }

    pub(super) fn submit(
        &self,
        log: &Log,
        write: W,
        traced: Option<TraceContext>,
        timeout: Duration,
    ) -> Result<Pending<W::Response>, ProposeError> {
        // The leader checks the level, because this node may not have applied it yet.
        let len = checked_len(&write, FeatureLevel::LATEST)?;
        let bytes = Arc::clone(&self.bytes)
            .try_acquire_many_owned(len)
            .map_err(|_| full_of_bytes())?;
        let (level, timeout) = (log.feature_level(), timeout.min(DEADLINE_MAX));
        let is_owed = len <= OWED_LEN_MAX && write.level() <= level && write.validate().is_ok();
        if is_owed && traced.is_none() {
            let (reply, response) = oneshot::channel();
            let queued = self.queue.send(Waiting {
                write,
                timeout,
                bytes,
                reply,
            });
            return queued
                .map(|()| Pending::Queued(response))
                .map_err(|_| unavailable("Raft has stopped"));
        }
        let body = Rest(traced.iter().fold(encoded(&write), extend));
        let rpc = match (W::TAG, traced.is_some()) {
            (Some(tag), is_traced) => Rpc::Write {
                tag,
                is_traced,
                body,
            },
            (None, false) => Rpc::UntaggedWrite(body),
            (None, true) => Rpc::UntaggedWriteTraced(body),
        };
        let log = Arc::clone(&log.0);
        Ok(Pending::Running(Box::pin(async move {
            let (_bytes, until) = (bytes, Instant::now() + timeout);
            let turn = Turn::take(&log, until).await?;
            let result = turn.call(rpc).await;
            turn.record(result.as_ref().err(), is_owed);
            result
        })))
    }
}

/// Runs until the log is dropped.
async fn send_batches<W: Batchable>(
    log: Weak<Inner>,
    mut queue: mpsc::UnboundedReceiver<Waiting<W>>,
) {
    while let Some(first) = queue.recv().await {
        // The other tasks that are ready add their writes first.
        tokio::task::yield_now().await;
        let Some(log) = log.upgrade() else { return };
        let others = std::iter::from_fn(|| queue.try_recv().ok());
        let all = std::iter::once(first).chain(others).take(BATCH_LEN_MAX);
        let mut all = all.filter(|it| !it.reply.is_closed()).peekable();
        while let Some(timeout) = all.peek().map(|it| it.timeout) {
            let (mut batch, mut len) = (Vec::new(), 0);
            while let Some(next) = all.next_if(|it| it.timeout == timeout && len < BATCH_BYTES_MAX)
            {
                len += next.bytes.num_permits();
                batch.push(next);
            }
            runtime::spawn(send_batch(
                Arc::clone(&log),
                batch,
                Instant::now() + timeout,
            ));
        }
    }
}

async fn send_batch<W: Batchable>(log: Arc<Inner>, mut batch: Vec<Waiting<W>>, until: Instant) {
    let turn = Turn::take(&log, until).await;
    batch.retain(|it| !it.reply.is_closed());
    if batch.is_empty() {
        return;
    }
    let body = Rest(encoded(&Vec::from_iter(batch.iter().map(|it| &it.write))));
    let mut unanswered = Vec::from_iter(batch.into_iter().map(Some));
    let sent = async { turn?.answer_all(body, &mut unanswered).await };
    let why = sent.await.err();
    for waiting in unanswered.into_iter().flatten() {
        let _ = waiting
            .reply
            .send(Err(why.clone().unwrap_or_else(no_result)));
    }
}

fn no_result() -> ProposeError {
    unknown("the leader sent no result for this write")
}

/// The right to have one request in flight to the leader.
struct Turn<'a> {
    log: &'a Inner,
    until: Instant,
    had_time: bool,
    _permit: tokio::sync::SemaphorePermit<'a>,
}

impl<'a> Turn<'a> {
    async fn take(log: &'a Inner, until: Instant) -> Result<Self, ProposeError> {
        let Ok(Ok(_permit)) = timeout_at(until, log.forwarding.acquire()).await else {
            return Err(unavailable("too many writes wait to be forwarded"));
        };
        let had_time = until - Instant::now() >= OWED_WITHIN;
        Ok(Self {
            log,
            until,
            had_time,
            _permit,
        })
    }

    /// Tells the detector of starvation.
    fn record(&self, failure: Option<&ProposeError>, is_owed: bool) {
        let is_replaced = matches!(failure, Some(ProposeError::Unknown { why }) if why == REPLACED);
        if failure.is_none() || self.had_time && !is_replaced {
            self.log.forwarded(failure, is_owed);
        }
    }

    /// Sends a batch, and answers its clients page by page. An error applies to those that are left.
    async fn answer_all<W: Batchable>(
        &self,
        body: Rest,
        unanswered: &mut [Option<Waiting<W>>],
    ) -> Result<(), ProposeError> {
        let first = self.call(Rpc::Writes { tag: W::TAG, body }).await;
        let mut page: Page<W::Response> = first.inspect_err(|why| self.record(Some(why), true))?;
        let best = page
            .results
            .iter()
            .map(|(_, result)| result)
            .min_by_key(|it| it.is_err());
        let failure = best.map_or_else(
            || Some(no_result()),
            |it| Some(it.as_ref().err()?.clone().into()),
        );
        self.record(failure.as_ref(), true);
        while !page.results.is_empty() {
            for (position, result) in page.results {
                let waiting = unanswered.get_mut(position).and_then(Option::take);
                // The client may have gone.
                let _ = waiting
                    .ok_or_else(no_result)?
                    .reply
                    .send(result.map_err(Into::into));
            }
            let is_awaited = unanswered.iter().flatten().any(|it| !it.reply.is_closed());
            let Some(id) = page.more.filter(|_| is_awaited) else {
                break;
            };
            // The writes have run, whatever becomes of this request.
            page = self
                .call(Rpc::MoreResults(id))
                .await
                .map_err(|_| no_result())?;
        }
        Ok(())
    }

    async fn call<R: DeserializeOwned>(&self, rpc: Rpc) -> Result<R, ProposeError> {
        let response = self.send(rpc).await?;
        decode_exact(&response)
            .map_err(|why| unknown(format!("the leader sent a malformed response: {why}")))
    }

    fn send(&self, rpc: Rpc) -> BoxFuture<'_, Result<Vec<u8>, ProposeError>> {
        // Writes to a silent leader would hold every permit until their deadline.
        let replaced = async {
            self.log.leader_replaced().await;
            tokio::time::sleep(self.log.out.two_rounds()).await;
        };
        Box::pin(async move {
            let answer = tokio::select! {
                biased;
                answer = self.log.out.call_leader(rpc, self.until - Instant::now()) => answer,
                () = replaced => return Err(unknown(REPLACED)),
            };
            match answer {
                Ok(Response::Written(response)) => Ok(response.0),
                Ok(_) => Err(unknown("the leader sent an unexpected response")),
                Err(CallError::Refused(why) | CallError::Unsent(why)) => Err(unavailable(why)),
                Err(CallError::Lost(why)) => Err(unknown(why)),
            }
        })
    }
}
