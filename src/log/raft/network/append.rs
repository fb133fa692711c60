//! Sends heartbeats and entries to one peer. An append does not wait for the replies to
//! earlier ones. Replies are reported to openraft in the order of their requests.
//!
//! The bytes in flight together stay within the pacer's window, so a heartbeat waits only briefly behind them.

#[cfg(test)]
mod tests;

use super::{CallError, Outbound};
use crate::format::encoded_len;
use crate::format::rpc::{AppendRequest, AppendResponse, Response, Rpc};
use crate::format::types::{LogEntry, LogId, Payload, Vote, log_index};
use crate::raft::in_order::InOrder;
use crate::raft::pacing::Pacer;
use crate::util::lock;
use futures_util::stream::{BoxStream, FuturesUnordered, StreamExt};
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::time::Duration;
use synod_wire::Token;
use tokio::time::Instant;
use tokio::time::{Sleep, sleep};

/// Appends to one peer that wait for their reply. A link carries 256 requests.
const APPENDS_MAX: usize = 64;
/// How long a new commit index may wait for an entry that carries it.
const NOTICE_DELAY: Duration = Duration::from_millis(2);

type Reply = Result<AppendResponse, CallError>;

/// What a peer has replied.
pub(super) enum Progress {
    /// It has synced the log up to this entry.
    Matched(Option<LogId>),
    /// It lacks this entry.
    Conflict(LogId),
    HigherVote(Vote),
}

/// An append that waits for its reply.
struct Sent {
    at: Instant,
    prev: Option<LogId>,
    /// What a success proves, once all earlier appends have succeeded.
    last: Option<LogId>,
    /// The bytes of its entries.
    len: usize,
    /// The same, with those of the appends that were in flight when it left.
    window_len: usize,
    /// It left before an earlier append was acknowledged, and may have overtaken that one.
    is_pipelined: bool,
    /// Whether openraft is told of a success.
    is_reported: bool,
}

/// One of openraft's streams of appends. When it ends, openraft starts another after the last reported entry.
pub(super) struct Pipeline<'a> {
    out: &'a Outbound,
    to: Token,
    pacer: &'a mut Pacer,
    /// `None` once nothing more is to be sent.
    input: Option<BoxStream<'a, AppendRequest>>,
    has_sent: bool,
    /// Entries that wait for room in the window.
    blocked: Option<AppendRequest>,
    /// A commit index that waits for entries, until the timer fires.
    notice: Option<AppendRequest>,
    notice_timer: Pin<Box<Sleep>>,
    window: InOrder<'a, Sent, Reply>,
}

impl<'a> Pipeline<'a> {
    pub(super) fn new(
        out: &'a Outbound,
        to: Token,
        pacer: &'a mut Pacer,
        input: BoxStream<'a, AppendRequest>,
    ) -> Self {
        Self {
            out,
            to,
            pacer,
            input: Some(input),
            has_sent: false,
            blocked: None,
            notice: None,
            notice_timer: Box::pin(sleep(NOTICE_DELAY)),
            window: InOrder::new(),
        }
    }

    /// Sends appends until there is something to report. Only [`Progress::Matched`] lets the stream go on.
    pub(super) async fn next(&mut self) -> Option<Result<Progress, CallError>> {
        loop {
            if let Err(why) = self.send_blocked().await {
                return Some(Err(why));
            }
            if self.input.is_none() && self.window.is_empty() {
                return None;
            }
            let has_room = self.window.len() < APPENDS_MAX;
            let takes_more = has_room && self.blocked.is_none();
            let input = self.input.as_mut().filter(|_| takes_more);
            tokio::select! {
                biased;
                (sent, reply) = self.window.next() => match self.replied(&sent, reply) {
                    Ok(Progress::Matched(_)) if !sent.is_reported => {}
                    // openraft would take this for a lost disk. The next stream sends the append again, alone.
                    Ok(Progress::Conflict(_)) if sent.is_pipelined => return None,
                    progress => return Some(progress),
                },
                request = next_of(input) => match request {
                    Some(request) if request.entries.is_empty() => {
                        // openraft purges no entry that an open stream waits at.
                        if self.has_sent && self.out.store.is_damaged_at(log_index(request.prev_log_id)).await {
                            return Some(Err(CallError::Refused("the next entry is damaged".to_owned())));
                        }
                        self.send_empty(request);
                    }
                    Some(request) => (self.blocked, self.notice) = (Some(request), None),
                    None => self.input = None,
                },
                () = &mut self.notice_timer, if has_room && self.notice.is_some() => {
                    self.send_notice();
                }
            }
        }
    }

    fn window_len(&self) -> usize {
        self.window.labels().map(|sent| sent.len).sum()
    }

    /// The label of an append without entries that leaves now.
    fn label(&mut self, prev: Option<LogId>) -> Sent {
        self.has_sent = true;
        Sent {
            at: Instant::now(),
            prev,
            last: prev,
            len: 0,
            window_len: 0,
            is_pipelined: !self.window.is_empty(),
            is_reported: true,
        }
    }

    /// The first request of a stream is a heartbeat or a probe. A later one only carries a new commit index.
    fn send_empty(&mut self, request: AppendRequest) {
        if !self.has_sent {
            let sent = self.label(request.prev_log_id);
            let reply = self.out.send_heartbeat(self.to, request);
            return self.window.push(sent, Box::pin(reply));
        }
        let is_first = self.notice.replace(request).is_none();
        if !self.out.delays_notice.load(Ordering::Relaxed) {
            self.send_notice();
        } else if is_first {
            let due = tokio::time::Instant::now() + NOTICE_DELAY;
            self.notice_timer.as_mut().reset(due);
        }
    }

    /// Sends the commit index. It names no previous entry, so it may overtake the appends in flight.
    fn send_notice(&mut self) {
        let Some(mut notice) = self.notice.take() else {
            return;
        };
        notice.prev_log_id = None;
        let sent = Sent {
            is_reported: false,
            ..self.label(None)
        };
        let (out, to) = (self.out, self.to);
        // On the link it waits behind the entries in flight.
        let timeout = out.entry_timeout(to, self.window_len());
        let reply = async move {
            let answer = out.send(to, Rpc::Append(notice), timeout);
            out.append_response(to, answer.await?)
        };
        self.window.push(sent, Box::pin(reply));
    }

    /// Sends the waiting entries if they fit into the window. An empty window takes as many as fit, and at least one.
    async fn send_blocked(&mut self) -> Result<(), CallError> {
        let Some(mut request) = self.blocked.take() else {
            return Ok(());
        };
        let (used, chunk_len) = (self.window_len(), self.pacer.chunk_len(Instant::now()));
        let (count, len) = prefix(&request.entries, chunk_len);
        let is_partial = count < request.entries.len();
        if used > 0 && (is_partial || !self.pacer.has_room(used, len, Instant::now())) {
            self.blocked = Some(request);
            return Ok(());
        }
        if is_partial {
            // The next stream offers the rest.
            self.input = None;
            request.entries.truncate(count);
        }
        let (out, to) = (self.out, self.to);
        // After a restart, openraft names no commit index until a quorum has acknowledged a new entry. A follower with
        // an empty disk would check old memberships against today's chain, and refuse them (`fencing/inspect.rs`).
        request.leader_commit = request
            .leader_commit
            .or_else(|| out.commit_in(request.vote));
        let timeout = match count {
            1 => out.entry_timeout(to, used + len),
            _ => out.chunk_timeout(to, used + len),
        };
        out.await_seated(to, &request).await?;
        // This may read the disk, and a later append must not leave meanwhile.
        let prev_hash = out.hash_of(request.prev_log_id, timeout).await?;
        let sent = Sent {
            last: request.entries.last().map(|entry| entry.log_id),
            len,
            window_len: used + len,
            ..self.label(request.prev_log_id)
        };
        let reply = async move {
            let answer = out.send_with_hash(to, prev_hash, Rpc::Append(request), timeout);
            out.append_response(to, answer.await?)
        };
        self.window.push(sent, Box::pin(reply));
        Ok(())
    }

    fn replied(&mut self, sent: &Sent, reply: Reply) -> Result<Progress, CallError> {
        match &reply {
            _ if sent.len == 0 => {}
            Ok(_) => (self.pacer).delivered(sent.window_len, sent.at, Instant::now()),
            Err(CallError::Lost(_)) => self.pacer.lost(),
            Err(CallError::Refused(_) | CallError::Unsent(_)) => {}
        }
        match (reply?, sent.prev) {
            (AppendResponse::Success, _) => {
                self.out.on_match(self.to, sent.last);
                Ok(Progress::Matched(sent.last))
            }
            (AppendResponse::HigherVote(vote), _) => Ok(Progress::HigherVote(vote)),
            (AppendResponse::Conflict, Some(prev)) => Ok(Progress::Conflict(prev)),
            (AppendResponse::Conflict, None) | (AppendResponse::PartialSuccess(_), _) => {
                Err(unexpected(self.to))
            }
        }
    }
}

/// Stays pending without a stream.
async fn next_of(input: Option<&mut BoxStream<'_, AppendRequest>>) -> Option<AppendRequest> {
    match input {
        Some(input) => input.next().await,
        None => std::future::pending().await,
    }
}

fn unexpected(from: Token) -> CallError {
    CallError::Lost(format!(
        "token {from} sent an unexpected response to an append request"
    ))
}

impl Outbound {
    /// The stored commit index, unless this node has left the Raft term of `vote`. A stream outlives its leadership
    /// until its replies arrive, and a successor's commit index would commit entries that the successor has replaced.
    fn commit_in(&self, vote: Vote) -> Option<LogId> {
        // A successor's vote is stored before its commit index, so the vote is read last.
        let committed = self.store.committed();
        committed.filter(|_| self.store.vote().is_some_and(|it| it.term == vote.term))
    }

    /// openraft waits for one heartbeat's reply before it sends the next. A copy therefore leaves at every interval
    /// until a reply arrives: it renews a distant follower's lease, and makes TCP detect a loss early. Every copy
    /// leaves after openraft asked for the heartbeat, so any reply confirms the leader for a linearizable read.
    ///
    /// The first copy's timeout ends the loop.
    async fn send_heartbeat(&self, to: Token, request: AppendRequest) -> Reply {
        let timeout = self.peers.timeout(to.0);
        let mut copies = FuturesUnordered::new();
        loop {
            let copy = AppendRequest {
                entries: Vec::new(),
                ..request
            };
            copies.push(self.send(to, Rpc::Append(copy), timeout));
            if let Ok(Some(answer)) = tokio::time::timeout(self.heartbeat, copies.next()).await {
                return self.append_response(to, answer?);
            }
        }
    }

    fn append_response(&self, from: Token, answer: Response) -> Reply {
        let Response::Append(response) = answer else {
            return Err(unexpected(from));
        };
        // openraft examines a conflict only once, so one that precedes the readmission would never be repaired.
        if lock(&self.readmitting).contains(&from) {
            let why = format!("token {from} is being readmitted");
            return Err(CallError::Refused(why));
        }
        if !matches!(response, AppendResponse::HigherVote(_)) {
            self.peers.acknowledged(from.0, Instant::now());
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
