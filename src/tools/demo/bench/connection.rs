//! The HTTP connection of one client.

use super::{ANSWER_LEN_MAX, ANSWER_MAX, cannot_connect};
use anyhow::Context;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use std::pin::pin;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// A connection of the load generator, driven by the task that sends on it. [`synod_api::Client`] has a pool and a task for each
/// connection, which would take CPU time from the nodes that are measured.
pub(super) struct Connection {
    requests: SendRequest<Full<Bytes>>,
    /// None = it has ended.
    bytes: Option<http1::Connection<TokioIo<TcpStream>, Full<Bytes>>>,
}

/// The whole answer, if it is neither too long nor too late.
pub(super) async fn answer(
    connection: &mut Connection,
    request: Request<Full<Bytes>>,
) -> anyhow::Result<(StatusCode, Bytes)> {
    let Connection { requests, bytes } = connection;
    let answered = async {
        requests.ready().await?;
        let answer: Response<Incoming> = requests.send_request(request).await?;
        let status = answer.status();
        let body = Limited::new(answer.into_body(), ANSWER_LEN_MAX).collect();
        let body = body.await.map_err(|why| anyhow::anyhow!(why))?;
        anyhow::Ok((status, body.to_bytes()))
    };
    let answered = async {
        let mut answered = pin!(answered);
        if let Some(moving) = bytes {
            tokio::select! {
                biased;
                answered = &mut answered => return answered,
                ended = moving => {
                    *bytes = None;
                    ended?;
                }
            }
        }
        // what came before the end is still there
        answered.await
    };
    let late = |_| anyhow::anyhow!("no response within {} s", ANSWER_MAX.as_secs());
    timeout(ANSWER_MAX, answered).await.map_err(late)?
}

pub(super) async fn connect(host: &str) -> anyhow::Result<Connection> {
    let connected = timeout(ANSWER_MAX, TcpStream::connect(host)).await;
    let nobody = || cannot_connect(host);
    let stream = connected.with_context(nobody)?.with_context(nobody)?;
    stream.set_nodelay(true)?;
    let (requests, bytes) = http1::handshake(TokioIo::new(stream)).await?;
    Ok(Connection {
        requests,
        bytes: Some(bytes),
    })
}
