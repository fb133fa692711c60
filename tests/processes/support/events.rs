//! A client for a node's `GET /events` stream.

use super::client;
use anyhow::{Context, Result, ensure};
use serde_json::Value;

/// One stream, and where he is in it.
pub struct Listener {
    answer: reqwest::Response,
    /// Not read yet: a letter may come in two parts.
    rest: Vec<u8>,
    /// Of the event that he had last.
    pub last_id: Option<String>,
}

impl Listener {
    /// Behind this event, or from now on.
    pub async fn start(port: u16, last_id: Option<&str>) -> Result<Self> {
        let mut request = client().get(format!("http://127.0.0.1:{port}/events"));
        if let Some(id) = last_id {
            request = request.header("last-event-id", id);
        }
        let answer = request.send().await?.error_for_status()?;
        Ok(Self {
            answer,
            rest: Vec::new(),
            last_id: last_id.map(str::to_owned),
        })
    }

    /// The next event that is one of these; whoever begins anew has lost something, which is a fault.
    pub async fn hears(&mut self, kind: &str, fits: impl Fn(&Value) -> bool) -> Result<Value> {
        loop {
            let (told, body) = self.next().await.with_context(|| kind.to_owned())?;
            ensure!(told != "reset", "{kind}: events are lost");
            if told == kind && fits(&body) {
                return Ok(body);
            }
        }
    }

    /// The next one, by its kind.
    pub async fn next(&mut self) -> Result<(String, Value)> {
        loop {
            while let Some(end) = self.rest.windows(2).position(|two| two == b"\n\n") {
                let block: Vec<u8> = self.rest.drain(..end + 2).collect();
                let block = String::from_utf8(block)?;
                let field = |name: &str| {
                    let mut lines = block.lines();
                    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
                };
                if let Some(id) = field("id") {
                    self.last_id = Some(id.to_owned());
                }
                if let (Some(kind), Some(data)) = (field("event"), field("data")) {
                    return Ok((kind.to_owned(), serde_json::from_str(data)?));
                }
            }
            let more = self.answer.chunk().await?.context("the stream has ended")?;
            self.rest.extend_from_slice(&more);
        }
    }
}
