//! Sends heartbeats and entries to one peer.

use super::{CallError, Connection};
use crate::format::encoded_len;
use crate::format::rpc::{AppendRequest, AppendResponse, Response, Rpc};
use crate::format::types::{LogEntry, Payload};
use crate::util::lock;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::time::Instant;

impl Connection {
    /// openraft waits for one heartbeat's reply before it sends the next. A copy therefore leaves at every interval
    /// until a reply arrives: it renews a distant follower's lease, and makes TCP detect a loss early. Every copy
    /// leaves after openraft asked for the heartbeat, so any reply confirms the leader for a linearizable read.
    ///
    /// The first copy's timeout ends the loop.
    pub(super) async fn send_heartbeat(
        &self,
        request: AppendRequest,
    ) -> Result<AppendResponse, CallError> {
        let timeout = self.out.peers.timeout(self.to.0);
        let mut copies = FuturesUnordered::new();
        loop {
            let copy = AppendRequest {
                entries: Vec::new(),
                ..request
            };
            copies.push(self.out.send(self.to, Rpc::Append(copy), timeout));
            if let Ok(Some(answer)) = tokio::time::timeout(self.out.heartbeat, copies.next()).await
            {
                return self.response(answer?);
            }
        }
    }

    /// Sends as many entries as fit into one chunk, and at least one. openraft offers the rest again.
    pub(super) async fn send_entries(
        &mut self,
        mut request: AppendRequest,
    ) -> Result<AppendResponse, CallError> {
        let sent = Instant::now();
        let (count, len) = prefix(&request.entries, self.pacer.chunk_len(sent));
        let is_partial = count < request.entries.len();
        request.entries.truncate(count);
        let last = request.entries.last().map(|entry| entry.log_id);
        let timeout = match count {
            1 => self.out.entry_timeout(self.to, len),
            _ => self.out.chunk_timeout(self.to, len),
        };
        let answer = self.out.send(self.to, Rpc::Append(request), timeout).await;
        match &answer {
            Ok(_) => self.pacer.delivered(len, sent, Instant::now()),
            Err(CallError::Lost(_)) => self.pacer.lost(),
            Err(CallError::Refused(_) | CallError::Unsent(_)) => {}
        }
        Ok(match self.response(answer?)? {
            AppendResponse::Success if is_partial => AppendResponse::PartialSuccess(last),
            response => response,
        })
    }

    fn response(&self, answer: Response) -> Result<AppendResponse, CallError> {
        let Response::Append(response) = answer else {
            return Err(CallError::Lost(format!(
                "token {} sent an unexpected response to an append request",
                self.to
            )));
        };
        // openraft examines a conflict only once, so one that precedes the readmission would never be repaired.
        if lock(&self.out.readmitting).contains(&self.to) {
            let why = format!("token {} is being readmitted", self.to);
            return Err(CallError::Refused(why));
        }
        if !matches!(response, AppendResponse::HigherVote(_)) {
            self.out.peers.acknowledged(self.to.0, Instant::now());
        }
        Ok(response)
    }
}

/// The number and encoded size of the first entries that fit into `len_max` bytes. The first entry always counts.
fn prefix(entries: &[LogEntry], len_max: usize) -> (usize, usize) {
    let (mut count, mut len) = (0, 0);
    for entry in entries {
        let size = encoded_len(entry);
        if count > 0 && len + size > len_max {
            break;
        }
        (count, len) = (count + 1, len + size);
        // A node that is too old might not decode the entries after this one, and would never learn why.
        if matches!(&entry.payload, Payload::Normal(entry) if entry.raise_level().is_some()) {
            break;
        }
    }
    (count, len)
}
