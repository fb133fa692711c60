//! Serves connections beyond the limit. Each gets one response: the real one for a health check, otherwise 503.
//! A new connection replaces the oldest, so clients that stay connected cannot keep a health check out.

use super::{Caller, Door, Served, greet};
use crate::http::access::HEALTH_PATHS;
use crate::http::guard::labelled;
use axum::extract::Request;
use axum::http::{HeaderValue, Method, header};
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse, Response};
use std::collections::VecDeque;
use std::time::Duration;
use synod_api::errors::NOT_NOW;
use synod_api::problem::Problem;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

/// Excess connections from this machine, and as many from elsewhere.
const QUEUE_LEN_MAX: usize = 128;
/// A connection has at least this long to send its request before a new one replaces it.
const GRACE: Duration = Duration::from_millis(50);
/// Interval between two warnings.
const WARN_EVERY: Duration = Duration::from_secs(60);

/// Excess connections, oldest first, with the time at which each was accepted.
type Queue = VecDeque<(Instant, AbortHandle)>;

pub(super) struct Overflow {
    served: Served,
    limit: usize,
    /// Separate, so that remote clients cannot replace a local health check.
    local: Queue,
    remote: Queue,
    warned_at: Option<Instant>,
}

impl Overflow {
    /// `limit` is the number of regular connections.
    pub(super) fn new(served: &Served, limit: usize) -> Self {
        let served = Served {
            router: served.router.clone().layer(from_fn(health_checks_only)),
            bare: None,
            certificate: served.certificate.clone(),
        };
        Self {
            served,
            limit,
            local: Queue::new(),
            remote: Queue::new(),
            warned_at: None,
        }
    }

    /// Starts to serve the connection. This waits for at most [`GRACE`].
    pub(super) async fn serve<D: Door>(
        &mut self,
        stream: D::Stream,
        caller: Caller,
        stop: watch::Receiver<bool>,
    ) {
        self.warn(caller);
        let queue = match caller.0.is_none_or(|address| address.is_loopback()) {
            true => &mut self.local,
            false => &mut self.remote,
        };
        queue.retain(|(_, task)| !task.is_finished());
        if queue.len() >= QUEUE_LEN_MAX
            && let Some((accepted, oldest)) = queue.pop_front()
        {
            tokio::time::sleep_until(accepted + GRACE).await;
            oldest.abort();
        }
        let task = tokio::spawn(greet::<D>(stream, caller, self.served.clone(), stop));
        queue.push_back((Instant::now(), task.abort_handle()));
    }

    fn warn(&mut self, caller: Caller) {
        if self.warned_at.is_some_and(|at| at.elapsed() < WARN_EVERY) {
            return;
        }
        self.warned_at = Some(Instant::now());
        tracing::warn!(
            from = caller.0.map(tracing::field::display),
            "too many API connections: the limit is {}, and half of that per address. Further connections get 503, \
             except for health checks. Use fewer connections, or raise --http-rate",
            self.limit
        );
    }
}

async fn health_checks_only(request: Request, next: Next) -> Response {
    let reads = [Method::GET, Method::HEAD].contains(request.method());
    let mut response = if reads && HEALTH_PATHS.contains(&request.uri().path()) {
        next.run(request).await
    } else {
        let problem = Problem::of(&NOT_NOW).retry_after(1).detail(
            "The node has too many open connections. Reuse or close some, or raise --http-rate on the node.",
        );
        labelled(problem.into_response())
    };
    let close = HeaderValue::from_static("close");
    response.headers_mut().insert(header::CONNECTION, close);
    response
}
