//! W3C Trace Context. Log lines that a request causes carry the ids of its `traceparent` header, on this node and on
//! the leader that it is forwarded to.

use crate::http::request::{Client, single_header, truncate};
use axum::Router;
use axum::http::{HeaderMap, Request};
use axum::response::Response;
use hyper::body::Incoming;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use std::convert::Infallible;
use synod_wire::TraceContext;
use tracing::Instrument;

/// Ignores a repeated or malformed header (W3C Trace Context, section 3.2).
pub(crate) fn context(headers: &HeaderMap) -> Option<TraceContext> {
    single_header(headers, "traceparent")?.parse().ok()
}

/// Calls the router in the request's span if it has a trace context, and then logs the status at `debug` level.
pub(crate) fn follow(
    request: Request<Incoming>,
    router: &TowerToHyperService<Router>,
) -> impl Future<Output = Result<Response, Infallible>> + use<> {
    let traced = context(request.headers()).map(|context| {
        let (trace_id, parent_id) = (context.trace(), context.parent());
        let method = truncate(request.method().as_str(), 20);
        // Hosts read the log, and the rest of a path may hold the name of a counter.
        let route = request.uri().path().split('/').nth(1).unwrap_or_default();
        let line = match request.extensions().get::<Client>().and_then(|it| it.app) {
            Some(_) => format!("{method} of an app"),
            None => format!("{method} /{}", truncate(route, 80)),
        };
        // The span has the highest level, so that no log filter removes the ids.
        (tracing::error_span!("request", trace_id, parent_id), line)
    });
    let response = router.call(request);
    async move {
        let Some((span, line)) = traced else {
            return response.await;
        };
        let response = response.instrument(span.clone()).await?;
        span.in_scope(|| tracing::debug!(status = response.status().as_u16(), "answered {line}"));
        Ok(response)
    }
}
