//! Streaming routes. `GET /events` sends server-sent events, starting after the one that `Last-Event-ID` names.
//!
//! `GET /control/lines` sends the prompt's event lines as text, and `/control/lines/all` starts with the recent ones.
//! A slow reader loses lines and is told how many.

mod publisher;

use super::prelude::*;
use crate::http::request::truncate;
use crate::observe::events::{LISTENERS_HERE_MAX, LISTENERS_MAX};
use axum::body::Body;
use futures_util::stream::unfold;
use std::collections::VecDeque;
use std::convert::Infallible;
use synod_api::errors::TOO_MANY_READERS;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, broadcast};

/// Browsers reconnect by themselves. Other clients are told when to retry.
const STREAM_RETRY_AFTER_S: u64 = 5;
/// Concurrent readers of event lines.
pub(crate) const READERS_MAX: usize = 8;
/// The longest line, in characters. An escaped note takes up to 896 of them.
const LINE_LEN_MAX: usize = 1_500;

pub(super) async fn stream(
    State(backend): State<Shared>,
    Extension(client): Extension<Client>,
    Extension(reader): Extension<Reader>,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let last_id = headers.get("last-event-id");
    // A value that is not text matches no event.
    let last_id = last_id.map(|id| id.to_str().unwrap_or("?"));
    let last_id = last_id.filter(|id| !id.is_empty());
    let control = client.address.is_none();
    let listener = backend.events().listen(reader, control, last_id);
    let listener = listener.ok_or_else(|| {
        let most = if control { LISTENERS_HERE_MAX } else { LISTENERS_MAX };
        Problem::of(&TOO_MANY_READERS)
            .detail(format!(
                "At most {most} clients can read /events at once. Close a web console, or poll /status instead."
            ))
            .retry_after(STREAM_RETRY_AFTER_S)
    })?;
    let events = unfold((listener, client), async |(mut listener, mut client)| {
        let text = tokio::select! {
            text = listener.next() => text?,
            () = client.stopped() => return None,
        };
        Some((Ok::<_, Infallible>(text), (listener, client)))
    });
    let kind = [(header::CONTENT_TYPE, "text/event-stream")];
    Ok((kind, Body::from_stream(events)).into_response())
}

/// `readers` belongs to the control socket, and has [`READERS_MAX`] permits.
pub(super) async fn lines<const RECENT: bool>(
    State(backend): State<Shared>,
    Extension(client): Extension<Client>,
    Extension(readers): Extension<Arc<Semaphore>>,
) -> Result<Response, Problem> {
    let permit = readers.try_acquire_owned().map_err(|_| {
        Problem::of(&TOO_MANY_READERS)
            .detail(format!(
                "At most {READERS_MAX} clients can read event lines at once. Close a prompt."
            ))
            .retry_after(1)
    })?;
    let (recent, lines) = backend.lines();
    let feed = Feed {
        kept: recent.into_iter().filter(|_| RECENT).collect(),
        lines,
        client,
        _permit: permit,
    };
    let text = unfold(feed, async |mut feed| {
        let line = feed.next().await?;
        Some((Ok::<_, Infallible>(Bytes::from(line)), feed))
    });
    let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
    Ok((kind, Body::from_stream(text)).into_response())
}

struct Feed {
    kept: VecDeque<String>,
    lines: broadcast::Receiver<String>,
    client: Client,
    _permit: OwnedSemaphorePermit,
}

impl Feed {
    /// `None` at the end. Lines that were sent before the shutdown are still delivered.
    async fn next(&mut self) -> Option<String> {
        if let Some(line) = self.kept.pop_front() {
            return Some(one_line(&line));
        }
        let line = tokio::select! {
            biased;
            line = self.lines.recv() => line,
            () = self.client.stopped() => return None,
        };
        match line {
            Ok(line) => Some(one_line(&line)),
            Err(RecvError::Lagged(lost)) => Some(format!(
                "({lost} event lines were dropped because this client read too slowly; see /status and /trades for \
                 the current state)\n"
            )),
            Err(RecvError::Closed) => None,
        }
    }
}

/// A line may quote what came from outside: it ends once, and steers no terminal.
fn one_line(line: &str) -> String {
    truncate(line, LINE_LEN_MAX).replace(char::is_control, "\u{fffd}") + "\n"
}
