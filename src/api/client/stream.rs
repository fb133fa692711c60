//! Responses without an end: lines of text, and server-sent events. The client's time limit covers only their start.

use super::{Client, Error, Method};
use std::collections::VecDeque;

impl Client {
    /// Follows a route that streams lines. A line is cut off after `len_max` bytes.
    pub async fn lines(&self, path: &str, len_max: usize) -> Result<Lines, Error> {
        self.stream(Method::GET, path, "", len_max).await
    }

    /// Like [`Client::lines`], for a read that has a request body, such as a watch.
    pub async fn post_lines(&self, path: &str, body: &str, len_max: usize) -> Result<Lines, Error> {
        self.stream(Method::POST, path, body, len_max).await
    }

    async fn stream(
        &self,
        method: Method,
        path: &str,
        body: &str,
        len_max: usize,
    ) -> Result<Lines, Error> {
        let opening = self.open(method, path, body);
        let response = self.timed(path, false, opening).await?;
        if !response.status().is_success() {
            let response = self.timed(path, false, self.read(response)).await?;
            return Err(self.rejected(path, &response));
        }
        Ok(Lines {
            response,
            buffer: VecDeque::new(),
            line: Vec::new(),
            len_max,
        })
    }

    /// `GET /events`.
    pub async fn events(&self) -> Result<Events, Error> {
        self.lines("/events", self.body_len_max).await.map(Events)
    }
}

/// A stream of lines. They are not escaped.
pub struct Lines {
    response: reqwest::Response,
    /// The rest of the last chunk.
    buffer: VecDeque<u8>,
    line: Vec<u8>,
    len_max: usize,
}

impl Lines {
    /// The next line, or `None` when the connection has ended.
    pub async fn next(&mut self) -> Option<String> {
        loop {
            match self.buffer.pop_front() {
                None => self.buffer = Vec::from(self.response.chunk().await.ok()??).into(),
                Some(b'\n') => break,
                Some(byte) if self.line.len() < self.len_max => self.line.push(byte),
                Some(_) => {}
            }
        }
        Some(String::from_utf8_lossy(&std::mem::take(&mut self.line)).into_owned())
    }
}

/// A stream of a node's events.
pub struct Events(Lines);

/// One server-sent event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// Its type, such as `state` for a [`crate::types::StateEvent`].
    pub name: String,
    /// Its JSON, which a node sends as one line.
    pub data: String,
}

impl Events {
    /// The next event, or `None` when the connection has ended. Cancelling it may lose an event.
    pub async fn next(&mut self) -> Option<Event> {
        let mut event = Event::default();
        loop {
            let line = self.0.next().await?;
            match line.split_once(':') {
                Some(("event", name)) => name.trim().clone_into(&mut event.name),
                Some(("data", data)) => data.trim().clone_into(&mut event.data),
                None if line.is_empty() && !event.data.is_empty() => return Some(event),
                _ => {}
            }
        }
    }
}
