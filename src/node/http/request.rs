//! Parsing of requests: the client, query parameters, bodies, and the headers that routes understand.

pub(super) mod body;
pub(super) mod consistency;
pub(super) mod etag;
pub(super) mod idempotency;
pub(super) mod paging;
pub(super) mod query;
pub(super) mod requester;
pub(super) mod session;
pub(super) mod trace;
pub(super) mod trade;

use axum::http::header::AsHeaderName;
use axum::http::{HeaderMap, Method};
use std::net::IpAddr;
use synod_api::errors::NOT_NOW;
use synod_api::problem::Problem;
use synod_wire::Address;
use tokio::sync::watch;

/// The connection that a request arrived on. The server adds it to the extensions of every request.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    /// `None` on the control socket.
    pub address: Option<IpAddr>,
    pub encrypted: bool,
    /// The app that the client certificate names. Such a connection is never an operator's.
    pub app: Option<Address>,
    /// The holder of a certificate under `--http-client-ca`, which counts as an etcd user.
    pub certified: Option<synod_kv::Identity>,
    pub stop: watch::Receiver<bool>,
}

impl Client {
    pub(crate) fn is_local(&self) -> bool {
        self.address.is_none_or(|address| address.is_loopback())
    }

    /// Completes when the server stops or is dropped. A streaming response must end then.
    pub(crate) async fn stopped(&mut self) {
        let _ = self.stop.wait_for(|stop| *stop).await;
    }
}

pub(crate) fn is_read(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

/// The value of a header that occurs exactly once and is text.
pub(crate) fn single_header(headers: &HeaderMap, name: impl AsHeaderName) -> Option<&str> {
    let mut all = headers.get_all(name).iter();
    all.next().filter(|_| all.next().is_none())?.to_str().ok()
}

/// Limits client input that is repeated in an error or a log line.
pub(crate) fn truncate(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).collect()
}

/// The 503 response for a request that had no effect and can be retried.
pub(crate) fn not_now(why: impl Into<String>, retry_after_s: u64) -> Problem {
    Problem::of(&NOT_NOW).detail(why).retry_after(retry_after_s)
}
