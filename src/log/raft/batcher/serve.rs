//! The leader's side of forwarding. It checks a follower's writes, and queues them like those of its own clients.

use super::queue::Priority;
use super::results::checked;
use super::{Batchable, FORWARDED_WITHIN, Inlet, OWED_LEN_MAX, Pending, Writer};
use crate::fencing::Refusal;
use crate::format::entry::BATCH_LEN_MAX;
use crate::format::rpc::{Response, Rest, decode_exact};
use crate::format::{encoded, shared};
use crate::raft::Log;
use crate::raft::error::ProposeError;
use crate::util::lock;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{self, StreamExt};
use std::any::Any;
use synod_wire::{Token, TraceContext};

/// A single response shares its message with a version and a variant.
const RESPONSE_OVERHEAD: usize = 2;

/// The work of a request, or the reason why it is malformed.
type Serving = Result<BoxFuture<'static, Result<Response, ProposeError>>, String>;

/// The queue of a batcher, as a trait object.
pub(crate) trait Queue: Any + Send + Sync {
    fn serve(&self, log: &Log, from: Token, is_traced: bool, body: &[u8]) -> Serving;
    fn serve_batch(&self, log: &Log, from: Token, body: &[u8]) -> Serving;
}

impl Log {
    pub(in crate::raft) async fn serve_write(
        &self,
        from: Token,
        tag: Option<u8>,
        is_traced: bool,
        body: Rest,
    ) -> Result<Response, Refusal> {
        self.serve_with(tag, body, |queue, body| {
            queue.serve(self, from, is_traced, body)
        })
        .await
    }

    pub(in crate::raft) async fn serve_writes(
        &self,
        from: Token,
        tag: Option<u8>,
        body: Rest,
    ) -> Result<Response, Refusal> {
        self.serve_with(tag, body, |queue, body| queue.serve_batch(self, from, body))
            .await
    }

    async fn serve_with(
        &self,
        tag: Option<u8>,
        body: Rest,
        decode: impl FnOnce(&dyn Queue, &[u8]) -> Serving,
    ) -> Result<Response, Refusal> {
        let serving = match self.0.batchers.get(&tag) {
            Some(queue) => shared::within(&body.0.into(), |body| decode(&**queue, body)),
            None => Err("no state machine takes this write".to_owned()),
        };
        let serving = serving.map_err(Refusal::Malformed)?;
        self.0.ensure_elected().map_err(|_| self.0.not_leader())?;
        Ok(serving.await?)
    }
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
        let writer = log.writer::<W>();
        Ok(Box::pin(async move {
            let response = writer.write_for(from, vec![write]).await.remove(0)?;
            Ok(Response::Written(Rest(encoded(&checked(
                response,
                RESPONSE_OVERHEAD,
            )?))))
        }))
    }

    fn serve_batch(&self, log: &Log, from: Token, body: &[u8]) -> Serving {
        let Ok(1..=BATCH_LEN_MAX) = postcard::from_bytes(body) else {
            return Err(format!("a batch has 1 to {BATCH_LEN_MAX} writes"));
        };
        let writes: Vec<W> = decode_exact(body)?;
        writes.iter().try_for_each(W::validate)?;
        let writer = log.writer::<W>();
        Ok(Box::pin(async move {
            let results = writer.write_for(from, writes).await;
            Ok(writer.log.0.unsent_results.begin(from, results))
        }))
    }
}

impl<W: Batchable> Writer<W> {
    async fn write_for(
        &self,
        from: Token,
        writes: Vec<W>,
    ) -> Vec<Result<W::Response, ProposeError>> {
        let is_owed = writes[0].len_max() <= OWED_LEN_MAX as usize;
        let mut first =
            (is_owed && lock(&self.queue.unserved).remove(&from)).then_some(Priority::First);
        lock(&self.queue.writes).has_forwarded = true;
        let enqueue = |write| {
            let priority = first.take().unwrap_or(Priority::Normal);
            self.enqueue(write, priority, FORWARDED_WITHIN)
        };
        let all = Vec::from_iter(writes.into_iter().map(enqueue));
        let are_queued = !all.iter().any(|it| matches!(it, Ok(Pending::Running(_))));
        let responses = all.into_iter().map(|pending| async { pending?.await });
        let results: Vec<_> = match are_queued {
            // The batcher works on these without being polled, so each need not be a future of its own.
            true => stream::iter(responses).then(|it| it).collect().await,
            false => join_all(responses).await,
        };
        if results.iter().any(Result::is_err) {
            lock(&self.queue.unserved).insert(from);
        }
        results
    }
}
