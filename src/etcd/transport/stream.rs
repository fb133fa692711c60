//! Streams of responses. A task produces each message only when the connection asks for one, so there is no queue.
//! The task runs even if the connection never asks again, and so it can give up and free what it holds.

use super::response::{grpc, http_status, json, stream_failure, trailers};
use super::{Protocol, Writer};
use crate::error::{Error, INTERNAL, Result, STOPPED};
use axum::body::Body;
use axum::http::{Response, StatusCode};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use std::convert::Infallible;
use std::time::Duration;
use synod_log::runtime;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tonic::Code;

/// The code makes clients resume after the last revision that they have received.
pub const SLOW_CLIENT: Error = Error::new(
    Code::Unavailable,
    "synod: the stream was cancelled because the client did not read it; resume from the last revision received",
);

/// The task's end of a stream.
pub struct Sender {
    demand: mpsc::Receiver<oneshot::Sender<Bytes>>,
    protocol: Protocol,
    stall_timeout: Duration,
}

impl Sender {
    pub async fn send<T: prost::Message + serde::Serialize + 'static>(
        &mut self,
        writer: &Writer,
        message: T,
    ) -> Result<()> {
        let demand = tokio::time::timeout(self.stall_timeout, self.demand.recv()).await;
        let reply = demand.map_err(|_| SLOW_CLIENT)?.ok_or(STOPPED)?;
        let encoding = writer.encode(self.protocol, ["{\"result\":", "}\n"], message);
        reply.send(encoding.await?).map_err(|_| STOPPED)
    }
}

/// The connection's end of a stream.
struct Receiver {
    demand: mpsc::Sender<oneshot::Sender<Bytes>>,
    task: JoinHandle<Result<()>>,
}

impl Receiver {
    /// The next message, or the result of the task. It must not be called again after that.
    async fn next(&mut self) -> Result<Option<Bytes>> {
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

    fn into_frames(self, protocol: Protocol) -> impl stream::Stream<Item = Frame<Bytes>> {
        stream::unfold(Some(self), move |receiver| async move {
            let mut receiver = receiver?;
            let last = match (receiver.next().await, protocol) {
                (Ok(Some(message)), _) => return Some((Frame::data(message), Some(receiver))),
                (end, Protocol::Grpc) => Frame::trailers(trailers(end.map(drop))),
                (Ok(None), Protocol::Json) => return None,
                (Err(why), Protocol::Json) => Frame::data(stream_failure(&why)),
            };
            Some((last, None))
        })
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Runs `produce` in a task until it ends or the client leaves, and responds with its messages.
pub async fn stream<F: Future<Output = Result<()>> + Send + 'static>(
    protocol: Protocol,
    stall_timeout: Duration,
    produce: impl FnOnce(Sender) -> F,
) -> Response<Body> {
    let (ask, demand) = mpsc::channel(1);
    let task = runtime::spawn(produce(Sender {
        demand,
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
            let frames = stream::iter([Frame::data(first)]).chain(receiver.into_frames(protocol));
            json(StatusCode::OK, body(frames))
        }
        Ok(None) => json(StatusCode::OK, Body::empty()),
        Err(why) => json(http_status(why.code), stream_failure(&why)),
    }
}

fn body(frames: impl stream::Stream<Item = Frame<Bytes>> + Send + 'static) -> Body {
    Body::new(StreamBody::new(frames.fuse().map(Ok::<_, Infallible>)))
}
