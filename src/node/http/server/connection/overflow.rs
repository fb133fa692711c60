//! Serves connections beyond the limit. Each gets one response: the real one for a health check, otherwise 503.
//! A new connection replaces the oldest, so clients that stay connected cannot keep a health check out.
//! A connection leaves the queue when it turns out to be HTTP/2, or presents an etcd credential.

use super::{Listener, Served, handshake};
use crate::http::request::{Client, is_read};
use crate::http::server::guard::with_common_headers;
use crate::http::server::slots::Slot;
use crate::lock;
use axum::Extension;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_api::errors::NOT_NOW;
use synod_api::problem::Problem;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Excess connections from this machine, and as many from elsewhere.
const QUEUE_LEN_MAX: usize = 128;
/// A connection has at least this long to send its request before a new one replaces it.
const GRACE: Duration = Duration::from_millis(50);
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Excess connections, oldest first, with the time at which each was accepted.
type Queue = VecDeque<(Instant, AbortHandle, Weak<Slot>)>;

pub(super) struct Overflow {
    served: Served,
    /// Separate, so that remote clients cannot replace a local health check.
    local: Queue,
    remote: Queue,
}

struct Refusals {
    health_paths: Arc<[&'static str]>,
    limit: usize,
    warned_at: Mutex<Option<Instant>>,
}

impl Overflow {
    /// `limit` is the number of regular connections.
    pub(super) fn new(served: &Served, limit: usize) -> Self {
        let refusals = Refusals {
            health_paths: Arc::clone(&served.health_paths),
            limit,
            warned_at: Mutex::default(),
        };
        let layer = from_fn_with_state(Arc::new(refusals), health_checks_only);
        let served = Served {
            router: served.router.clone().layer(layer),
            fast_path: None,
            ..served.clone()
        };
        Self {
            served,
            local: Queue::new(),
            remote: Queue::new(),
        }
    }

    /// Starts to serve the connection. This waits for at most [`GRACE`].
    pub(super) async fn serve<D: Listener>(
        &mut self,
        stream: D::Stream,
        client: Client,
        slot: Arc<Slot>,
    ) {
        let queue = match client.is_local() {
            true => &mut self.local,
            false => &mut self.remote,
        };
        let is_queued = |slot: &Weak<Slot>| slot.upgrade().is_some_and(|slot| slot.is_overflow());
        queue.retain(|(_, _, slot)| is_queued(slot));
        if queue.len() >= QUEUE_LEN_MAX
            && let Some((accepted, oldest, slot)) = queue.pop_front()
        {
            tokio::time::sleep_until(accepted + GRACE).await;
            if is_queued(&slot) {
                oldest.abort();
            }
        }
        let queued = Arc::downgrade(&slot);
        let task = tokio::spawn(handshake::<D>(stream, client, slot, self.served.clone()));
        queue.push_back((Instant::now(), task.abort_handle(), queued));
    }
}

impl Refusals {
    fn warn(&self, address: Option<IpAddr>) {
        let mut warned_at = lock(&self.warned_at);
        if warned_at.is_some_and(|at| at.elapsed() < WARN_EVERY) {
            return;
        }
        *warned_at = Some(Instant::now());
        tracing::warn!(
            from = address.map(tracing::field::display),
            "too many API connections: the limit is {}, and half of that per address. Further connections get 503, \
             except for health checks. Use fewer connections, or raise --http-rate",
            self.limit
        );
    }
}

async fn health_checks_only(
    State(refusals): State<Arc<Refusals>>,
    Extension(client): Extension<Client>,
    request: Request,
    next: Next,
) -> Response {
    let paths = &refusals.health_paths;
    let mut response = if is_read(request.method()) && paths.contains(&request.uri().path()) {
        next.run(request).await
    } else {
        refusals.warn(client.address);
        let problem = Problem::of(&NOT_NOW).retry_after(1).detail(
            "The node has too many open connections. Reuse or close some, or raise --http-rate on the node.",
        );
        with_common_headers(problem.into_response())
    };
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(header::CONNECTION, close);
    response
}
