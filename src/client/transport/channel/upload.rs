//! Sends large bodies over a second connection, with HTTP/1.1.
//!
//! A node's HTTP/2 window is 64 KiB, so that requests which wait for memory hold little. A megabyte would take sixteen
//! round trips there. The second connection is attested by having the same TLS key as the first.

use super::{BoxError, CONNECT_TIMEOUT, Channel, Lost, cause, collect, connect, key_hash};
use crate::error::Error;
use hyper::body::Bytes;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{HOST, HeaderValue};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use reqwest::Body;
use std::sync::{Mutex, PoisonError};
use tokio::time::timeout;

const WINDOW_BYTES: usize = 64 << 10;
const IDLE_MAX: usize = 8;

/// The connections of the last uploads. Each concurrent upload needs its own.
#[derive(Default)]
pub(super) struct Idle(Mutex<Vec<SendRequest<Body>>>);

impl Idle {
    fn take(&self) -> Option<SendRequest<Body>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).pop()
    }

    fn keep(&self, sender: SendRequest<Body>) {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if idle.len() < IDLE_MAX {
            idle.push(sender);
        }
    }
}

impl Channel {
    /// Sends an application's request once, and reads the response. The URI must be a path.
    pub(crate) async fn exchange(
        &self,
        request: Request<Bytes>,
        len_max: usize,
    ) -> Result<(StatusCode, Bytes), Error> {
        let (url, is_small) = (self.url(), request.body().len() < WINDOW_BYTES);
        let mut request = request.map(Body::from);
        if is_small {
            return collect(url, self.send(request).await, len_max).await;
        }
        let sender = timeout(CONNECT_TIMEOUT, self.uploader()).await;
        let sender = sender.unwrap_or_else(|_| Err("no connection in time".into()));
        let mut sender = sender.map_err(|why| Error::Unavailable(cause(url, &*why)))?;
        let authority = url.split('/').nth(2).unwrap_or_default();
        let host = HeaderValue::from_str(authority).map_err(|why| Error::Invalid(why.to_string()));
        request.headers_mut().insert(HOST, host?);
        let response = sender.send_request(request).await.map_err(|why| Lost {
            may_apply: true,
            why: cause(url, &why),
        });
        let answer = collect(url, response, len_max).await?;
        self.idle.keep(sender);
        Ok(answer)
    }

    async fn uploader(&self) -> Result<SendRequest<Body>, BoxError> {
        while let Some(mut sender) = self.idle.take() {
            if sender.ready().await.is_ok() {
                return Ok(sender);
            }
        }
        let (stream, _) = connect(self.url(), &self.dialer.tls, b"http/1.1").await?;
        if key_hash(&stream) != Some(self.link.tls_spki) {
            return Err(
                "a second connection reached another TLS key. Give each node its own address"
                    .into(),
            );
        }
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }
}
