//! An established link, which multiplexes messages of the form `{body length u32, id u64, kind u8, body}`, big-endian.
//!
//! The dialler sends requests and frames. The acceptor starts the requests in order, and answers by id in any order. An
//! unexpected kind, an oversized body or an ended incarnation closes the link.

use super::{
    BODY_LEN_MAX, CLOSING, ENDED_INCARNATION, IDLE_MAX, IN_FLIGHT_MAX, LinkError, LinkPeer, Shared,
    lock, socket,
};
use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

/// Bytes before the body.
const HEADER_LEN: usize = 13;
/// Deadline for reading or writing one message.
const MESSAGE_MAX: Duration = Duration::from_secs(20);
/// Deadline for handling a request.
const ANSWER_MAX: Duration = Duration::from_secs(60);
/// Requests of one link that are handled concurrently. Further ones wait in the TCP window.
pub(super) const ANSWERING_MAX: usize = IN_FLIGHT_MAX;
/// A request counts once more for each this many bytes, so those of one link hold at most 64 MiB.
const BYTES_PER_PERMIT: usize = 256 << 10;
/// Messages that wait for the writer.
const OUT_LEN_MAX: usize = 64;
/// Queued messages share a write until it has this many bytes. A larger body is written without a copy.
const BUFFER_LEN: usize = 64 << 10;
/// The most that one TLS record holds.
const RECORD_LEN: usize = 16 << 10;
/// A link is closed if the peer stays silent this long while requests are pending.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// A peer cannot answer while a large request is in transit, so that time is added, at 128 kbit/s.
const BYTES_PER_MS_MIN: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Request = 1,
    Answer = 2,
    Frame = 3,
}

impl Kind {
    fn from_number(number: u8) -> Option<Self> {
        [Self::Request, Self::Answer, Self::Frame]
            .into_iter()
            .find(|kind| *kind as u8 == number)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Dialler,
    Acceptor,
}

struct Message {
    kind: Kind,
    id: u64,
    body: Vec<u8>,
}

struct PendingRequest {
    request_len: usize,
    answered: oneshot::Sender<Vec<u8>>,
}

pub(super) struct Connection {
    pub peer: LinkPeer,
    pub side: Side,
    out: mpsc::Sender<Message>,
    waiting: Mutex<BTreeMap<u64, PendingRequest>>,
    /// When the peer fell silent while requests were pending.
    silent_since: Mutex<Option<Instant>>,
    next_id: AtomicU64,
    end: watch::Sender<Option<String>>,
}

impl Connection {
    pub(super) fn start<S>(shared: &Arc<Shared>, stream: S, peer: LinkPeer, side: Side) -> Arc<Self>
    where
        S: AsyncRead + AsyncWrite + Send + 'static,
    {
        let (out, queue) = mpsc::channel(OUT_LEN_MAX);
        let connection = Arc::new(Self {
            peer,
            side,
            out,
            waiting: Mutex::default(),
            silent_since: Mutex::default(),
            next_id: AtomicU64::new(1),
            end: watch::Sender::new(None),
        });
        shared.connections().push(Arc::clone(&connection));
        let (read, write) = tokio::io::split(stream);
        let (owner, me) = (Arc::clone(shared), Arc::clone(&connection));
        tokio::spawn(async move {
            let why = tokio::select! {
                why = me.ended() => why,
                why = me.read_all(&owner, read) => why,
                why = me.write_all(&owner, write, queue) => why,
            };
            me.close(&why);
            owner.connections().retain(|open| !Arc::ptr_eq(open, &me));
            tracing::debug!(token = %me.peer.token, side = ?me.side, why, "link ended");
            let last = !owner.connections().iter().any(|open| open.peer == me.peer);
            if last && !owner.stopped() && socket::is_port_closed(&*owner.peers, me.peer).await {
                owner.service.refused(me.peer);
            }
        });
        if shared.stopped() {
            connection.close(CLOSING);
        }
        connection
    }

    /// Fails all pending calls and stops the tasks.
    pub(super) fn close(&self, why: &str) {
        self.end.send_if_modified(|end| {
            let first = end.is_none();
            if first {
                *end = Some(why.to_owned());
            }
            first
        });
        lock(&self.waiting).clear();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.end.borrow().is_some()
    }

    async fn ended(&self) -> String {
        let mut end = self.end.subscribe();
        let ended = end.wait_for(Option::is_some).await;
        ended.ok().and_then(|why| why.clone()).unwrap_or_default()
    }

    /// The caller sets the deadline.
    pub(super) async fn request(self: &Arc<Self>, body: Vec<u8>) -> Result<Vec<u8>, LinkError> {
        let token = self.peer.token;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (answered, answer) = oneshot::channel();
        {
            let mut waiting = lock(&self.waiting);
            if waiting.len() >= IN_FLIGHT_MAX {
                return Err(LinkError::Busy { token });
            }
            let request = PendingRequest {
                request_len: body.len(),
                answered,
            };
            waiting.insert(id, request);
        }
        let _remove = RemoveOnDrop(self, id);
        // `close` sets `end` before it clears `waiting`, so `send` fails for a request that was inserted too late.
        self.send(Kind::Request, id, body).await?;
        lock(&self.silent_since).get_or_insert_with(Instant::now);
        answer.await.map_err(|_| self.ended_error())
    }

    pub(super) async fn frame(&self, frame: Vec<u8>) -> Result<(), LinkError> {
        self.send(Kind::Frame, 0, frame).await
    }

    async fn send(&self, kind: Kind, id: u64, body: Vec<u8>) -> Result<(), LinkError> {
        if body.len() > BODY_LEN_MAX {
            return Err(LinkError::TooLong { len: body.len() });
        }
        if self.is_closed() {
            return Err(self.ended_error());
        }
        self.out
            .send(Message { kind, id, body })
            .await
            .map_err(|_| self.ended_error())
    }

    fn ended_error(&self) -> LinkError {
        let why = self.end.borrow().clone();
        let why = why.unwrap_or_else(|| "its tasks have stopped".to_owned());
        LinkError::Ended {
            token: self.peer.token,
            why,
        }
    }

    /// Called when a request timed out. Keeps the link if the peer is only slow.
    pub(super) fn close_if_silent(&self) {
        let largest = lock(&self.waiting).values().map(|c| c.request_len).max();
        let transit = Duration::from_millis((largest.unwrap_or(0) / BYTES_PER_MS_MIN) as u64);
        let allowed = SILENCE_MAX + transit.min(MESSAGE_MAX);
        if lock(&self.silent_since).is_some_and(|since| since.elapsed() >= allowed) {
            self.close("the peer stopped responding to requests");
        }
    }

    async fn read_all<R: AsyncRead + Unpin>(
        self: &Arc<Self>,
        shared: &Arc<Shared>,
        mut read: R,
    ) -> String {
        let answering = Arc::new(Semaphore::new(ANSWERING_MAX));
        // Closes when the newest request has started.
        let (_, mut started) = oneshot::channel::<()>();
        loop {
            let message = match read_message(&mut read).await {
                Ok(message) => message,
                Err(why) => {
                    if let Some(reason) = why.reason() {
                        shared.counters.refuse(reason);
                    }
                    return why.to_string();
                }
            };
            let len = (HEADER_LEN + message.body.len()) as u64;
            shared.counters.bytes_in.fetch_add(len, Ordering::Relaxed);
            if !shared.is_current(self.peer) {
                shared.counters.refuse("ended_incarnation");
                return ENDED_INCARNATION.to_owned();
            }
            *lock(&self.silent_since) = None;
            match (self.side, message.kind) {
                (Side::Acceptor, Kind::Request) => {
                    let permits = 1 + message.body.len() / BYTES_PER_PERMIT;
                    let permits = u32::try_from(permits).expect("the body's length is bounded");
                    let permit = Arc::clone(&answering).acquire_many_owned(permits).await;
                    let (connection, service) = (Arc::clone(self), Arc::clone(&shared.service));
                    let (starting, next) = oneshot::channel();
                    let previous = std::mem::replace(&mut started, next);
                    tokio::spawn(async move {
                        // Tasks run in any order, and pipelined appends must reach the log in theirs.
                        previous.await.ok();
                        let work = service.answer(connection.peer, message.body);
                        connection.answer(message.id, work, starting).await;
                        drop(permit);
                    });
                }
                (Side::Acceptor, Kind::Frame) => shared.service.frame(self.peer, message.body),
                (Side::Dialler, Kind::Answer) => self.answered(message),
                (Side::Acceptor, Kind::Answer) | (Side::Dialler, Kind::Request | Kind::Frame) => {
                    shared.counters.refuse("wrong_kind");
                    return format!(
                        "unexpected {:?} message for this side of the link",
                        message.kind
                    );
                }
            }
        }
    }

    /// Runs a request and sends its response. `starting` is dropped when the request first waits or ends.
    async fn answer(
        &self,
        id: u64,
        mut work: BoxFuture<'_, Vec<u8>>,
        starting: oneshot::Sender<()>,
    ) {
        let mut starting = Some(starting);
        let work = poll_fn(|cx| {
            let _starting = starting.take();
            work.as_mut().poll(cx)
        });
        if let Ok(answer) = tokio::time::timeout(ANSWER_MAX, work).await
            && let Err(why) = self.send(Kind::Answer, id, answer).await
        {
            tracing::debug!(token = %self.peer.token, %why, "cannot send the response");
        }
    }

    /// A response to an unknown id is not an error: its caller timed out.
    fn answered(&self, message: Message) {
        let mut waiting = lock(&self.waiting);
        if let Some(caller) = waiting.remove(&message.id) {
            caller.answered.send(message.body).ok();
        }
        if !waiting.is_empty() {
            lock(&self.silent_since).get_or_insert_with(Instant::now);
        }
    }

    async fn write_all(
        &self,
        shared: &Shared,
        mut write: impl AsyncWrite + Unpin,
        mut queue: mpsc::Receiver<Message>,
    ) -> String {
        while let Some(message) = queue.recv().await {
            let mut head = Vec::new();
            let mut body = encode_header(message, &mut head);
            while head.len() + body.len() < BUFFER_LEN
                && let Ok(message) = queue.try_recv()
            {
                head.extend_from_slice(&body);
                body = encode_header(message, &mut head);
            }
            let len = head.len() + body.len();
            let first_len = body.len().min(RECORD_LEN.saturating_sub(head.len()));
            head.extend_from_slice(&body[..first_len]);
            let sending = async {
                write.write_all(&head).await?;
                write.write_all(&body[first_len..]).await?;
                write.flush().await
            };
            match tokio::time::timeout(MESSAGE_MAX, sending).await {
                Ok(Ok(())) => shared
                    .counters
                    .bytes_out
                    .fetch_add(len as u64, Ordering::Relaxed),
                Ok(Err(why)) => return format!("write failed: {why}"),
                Err(_) => return "write timed out".to_owned(),
            };
        }
        "closed by this node".to_owned()
    }
}

/// Removes a pending request when its caller is cancelled.
struct RemoveOnDrop<'a>(&'a Connection, u64);

impl Drop for RemoveOnDrop<'_> {
    fn drop(&mut self) {
        lock(&self.0.waiting).remove(&self.1);
    }
}

#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error("closed by the peer")]
    Closed,
    #[error("connection lost: {0}")]
    Lost(#[from] io::Error),
    #[error("no message for {} s", IDLE_MAX.as_secs())]
    Idle,
    #[error("a message took longer than {} s", MESSAGE_MAX.as_secs())]
    Slow,
    #[error("a message of {0} bytes exceeds the link limit of {BODY_LEN_MAX} bytes")]
    TooLong(usize),
    #[error("unknown message kind {0}")]
    Kind(u8),
}

impl ReadError {
    /// Only protocol violations count as refusals.
    fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Slow => Some("slow"),
            Self::TooLong(_) => Some("too_long"),
            Self::Kind(_) => Some("wrong_kind"),
            Self::Closed | Self::Lost(_) | Self::Idle => None,
        }
    }
}

/// Appends the header to `bytes`, and returns the body.
fn encode_header(message: Message, bytes: &mut Vec<u8>) -> Vec<u8> {
    let len = u32::try_from(message.body.len()).expect("send has checked the length");
    bytes.reserve(RECORD_LEN.min(HEADER_LEN + message.body.len()));
    bytes.extend_from_slice(&len.to_be_bytes());
    bytes.extend_from_slice(&message.id.to_be_bytes());
    bytes.push(message.kind as u8);
    message.body
}

async fn read_message<R: AsyncRead + Unpin>(read: &mut R) -> Result<Message, ReadError> {
    let first = tokio::time::timeout(IDLE_MAX, read.read_u8()).await;
    let first = match first.map_err(|_| ReadError::Idle)? {
        Err(why) if why.kind() == io::ErrorKind::UnexpectedEof => return Err(ReadError::Closed),
        first => first?,
    };
    tokio::time::timeout(MESSAGE_MAX, read_rest(first, read))
        .await
        .unwrap_or(Err(ReadError::Slow))
}

async fn read_rest<R: AsyncRead + Unpin>(first: u8, read: &mut R) -> Result<Message, ReadError> {
    let mut len = [first; 4];
    let [_, rest @ ..] = &mut len;
    read.read_exact(rest).await?;
    let len = u32::from_be_bytes(len) as usize;
    if len > BODY_LEN_MAX {
        return Err(ReadError::TooLong(len));
    }
    let id = read.read_u64().await?;
    let number = read.read_u8().await?;
    let kind = Kind::from_number(number).ok_or(ReadError::Kind(number))?;
    // The peer is attested, and a link reads one message at a time.
    let mut body = Vec::with_capacity(len);
    let read_len = read.take(len as u64).read_to_end(&mut body).await?;
    if read_len != len {
        return Err(ReadError::Closed);
    }
    Ok(Message { kind, id, body })
}
