//! `GET /events`: what happens here, as it happens, without an end (`crate::observe::events`). It begins behind the event that `Last-Event-ID` names.

use super::server::{Caller, Connection};
use super::{Reader, Shared};
use crate::observe::events::{LISTENERS_HERE_MAX, LISTENERS_MAX, Listener};
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use std::convert::Infallible;
use synod_api::errors::TOO_MANY_READERS;
use synod_api::problem::Problem;
use tokio::sync::watch;

/// A browser comes back by itself; others may want to know when.
const RETRY_AFTER_S: u64 = 5;

pub(super) async fn show(
    State(backend): State<Shared>,
    Extension(Caller(from)): Extension<Caller>,
    Extension(over): Extension<Connection>,
    Extension(reader): Extension<Reader>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let last_id = headers.get("last-event-id");
    // what is no text names no event
    let last_id = last_id.map(|id| id.to_str().unwrap_or("?"));
    let last_id = last_id.filter(|id| !id.is_empty());
    let listener = backend.events().listen(reader, from.is_none(), last_id);
    let listener = listener.ok_or_else(|| {
        let most = if from.is_none() { LISTENERS_HERE_MAX } else { LISTENERS_MAX };
        Problem::of(&TOO_MANY_READERS)
            .detail(format!(
                "At most {most} clients can read /events at once. Close a web console, or poll /status instead."
            ))
            .retry_after(RETRY_AFTER_S)
    })?;
    let told = futures_util::stream::unfold((listener, over.stop), next);
    let kind = [(header::CONTENT_TYPE, "text/event-stream")];
    Ok((kind, Body::from_stream(told)).into_response())
}

/// Who listens, and what ends that.
type Place = (Listener, watch::Receiver<bool>);

/// None at the end: he was too slow, or the server stops.
async fn next((mut listener, mut stop): Place) -> Option<(Result<Bytes, Infallible>, Place)> {
    let text = tokio::select! {
        text = listener.next() => text?,
        // a sender that is gone means the same as a stop
        _ = async { stop.wait_for(|stop| *stop).await.is_ok() } => return None,
    };
    Some((Ok(text), (listener, stop)))
}
