//! Streams of responses. A task produces each message only when the connection asks for one, so there is no queue.
//! The task runs even if the connection never asks again, and so it can give up and free what it holds.

use super::Protocol;
use super::pieces::Outgoing;
use super::response::{body, frames, grpc, http_status, json, stream_failure, trailers};
use super::writer::{Encoded, Kind, encode};
use crate::admission::{Limit, Permit, Ticket};
use crate::error::{INTERNAL, Result, STOPPED};
use axum::body::Body;
use axum::http::{Response, StatusCode};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use hyper::body::Frame;
use std::sync::Arc;
use std::time::Duration;
use synod_log::runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

/// The task's end of a stream.
pub(crate) struct Sender {
    demand: mpsc::Receiver<oneshot::Sender<Encoded>>,
    /// Present once the connection has asked for the next message.
    reply: Option<oneshot::Sender<Encoded>>,
    ticket: Arc<Ticket>,
    protocol: Protocol,
    stall_timeout: Duration,
}

impl Sender {
    /// Waits until the connection asks for a message. It gives up only if somebody else needs the memory in `held`,
    /// or that of a request which the stream has begun to read.
    pub(crate) async fn ready(&mut self, held: Option<&Permit>) -> Result<()> {
        while self.reply.is_none() {
            match tokio::time::timeout(self.stall_timeout, self.demand.recv()).await {
                Ok(reply) => self.reply = Some(reply.ok_or(STOPPED)?),
                Err(_)
                    if held.is_some_and(Permit::is_wanted) || self.ticket.is_request_wanted() =>
                {
                    return Err(self.ticket.admission.refuse(Limit::SlowReader));
                }
                Err(_) => {}
            }
        }
        Ok(())
    }

    pub(crate) async fn send(&mut self, mut message: impl Outgoing) -> Result<()> {
        self.ready(None).await?;
        let encoded = encode(&self.ticket, self.protocol, Kind::InStream, &mut message).await?;
        self.reply
            .take()
            .ok_or(INTERNAL)?
            .send(encoded)
            .map_err(|_| STOPPED)
    }
}

/// The connection's end of a stream.
struct Receiver {
    demand: mpsc::Sender<oneshot::Sender<Encoded>>,
    task: JoinHandle<Result<()>>,
}

impl Receiver {
    /// The next message, or the result of the task. It must not be called again after that.
    async fn next(&mut self) -> Result<Option<Encoded>> {
        let (reply, mut message) = oneshot::channel();
        self.demand.send(reply).await.ok();
        let message = tokio::select! {
            biased;
            message = &mut message => message.ok(),
            // A request that races with the end of the task may stay in the channel unanswered.
            () = self.demand.closed() => message.try_recv().ok(),
        };
        if message.is_none() {
            (&mut self.task).await.map_err(|_| INTERNAL)??;
        }
        Ok(message)
    }

    fn into_frames(self, protocol: Protocol) -> impl stream::Stream<Item = Result<Frame<Bytes>>> {
        stream::unfold(Some(self), move |receiver| async move {
            let mut receiver = receiver?;
            let last = match (receiver.next().await, protocol) {
                (Ok(Some(message)), _) => {
                    return Some((frames(message).left_stream(), Some(receiver)));
                }
                (end, Protocol::Grpc) => Frame::trailers(trailers(end.map(drop))),
                (Ok(None), Protocol::Json) => return None,
                (Err(why), Protocol::Json) => Frame::data(stream_failure(&why)),
            };
            Some((stream::iter([Ok(last)]).right_stream(), None))
        })
        .flatten()
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Runs `produce` in a task until it ends or the client leaves, and responds with its messages.
pub(crate) async fn stream<F: Future<Output = Result<()>> + Send + 'static>(
    ticket: Arc<Ticket>,
    protocol: Protocol,
    stall_timeout: Duration,
    produce: impl FnOnce(Sender) -> F,
) -> Response<Body> {
    let (ask, demand) = mpsc::channel(1);
    let task = runtime::spawn(produce(Sender {
        demand,
        reply: None,
        ticket,
        protocol,
        stall_timeout,
    }));
    respond(Receiver { demand: ask, task }, protocol).await
}

async fn respond(mut receiver: Receiver, protocol: Protocol) -> Response<Body> {
    if protocol == Protocol::Grpc {
        return grpc(body(receiver.into_frames(protocol)));
    }
    // The status waits for the first message. Patroni takes a 200 without a TTL for the loss of its lease.
    match receiver.next().await {
        Ok(Some(first)) => {
            let frames = frames(first).chain(receiver.into_frames(protocol));
            json(StatusCode::OK, body(frames))
        }
        Ok(None) => json(StatusCode::OK, Body::empty()),
        Err(why) => json(http_status(why.code), stream_failure(&why)),
    }
}
