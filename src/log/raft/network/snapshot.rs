//! Sends a snapshot to one peer in paced chunks, straight from the open file. After any failure the sender announces the
//! same snapshot again, and continues at the offset that the receiver reports. If the receiver keeps refusing the newest
//! snapshot, the sender changes to an older one that enough voters have signed.
//!
//! From feature level 5 on, a chunk does not wait for the replies to earlier ones. The bytes in flight stay within the
//! pacer's window, so a heartbeat waits only briefly behind them.

use super::{CallError, Connection};
use crate::format::rpc::{Chunk, RESUME, Response, Rpc};
use crate::format::stream::Decoder;
use crate::format::types::Vote;
use crate::raft::in_order::InOrder;
use crate::runtime::spawn_blocking;
use crate::snapshot::file::SnapshotFile;
use crate::util::{lock, to_usize};
use futures_util::future::{BoxFuture, OptionFuture};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use synod_wire::Token;
use tokio::time::Instant;

/// The first pause after a failure. It doubles each time.
const RETRY_MIN: Duration = Duration::from_millis(25);
pub(super) const RETRY_MAX: Duration = Duration::from_secs(1);
/// The deadline for the announcement, which the receiver checks with other members, and for the last chunk, which it
/// answers after the installation.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// A transfer without progress for this long is abandoned. The receiver keeps its chunks for longer.
const STALLED_MAX: Duration = Duration::from_secs(60);

/// How long the newest snapshot is refused before a signed, older one is offered. Live voters confirm it by then.
const FALLBACK_AFTER: Duration = Duration::from_secs(1);

/// Chunks that wait for their reply. A link carries 256 requests.
const CHUNKS_MAX: usize = 32;

type Reply = Result<Response, CallError>;

/// A chunk that waits for its reply.
struct Sent {
    at: Instant,
    len: usize,
    /// Its bytes, and those that were in flight when it left.
    window_len: usize,
}

/// Why a transfer ended.
pub(super) enum Failure {
    /// The next attempt may succeed.
    Peer(String),
    /// This node's file is unreadable or damaged.
    Disk(io::Error),
}

/// What the attempts to reach one peer have in common.
pub(super) struct Retries {
    pause: Duration,
    /// How long a snapshot is still offered when a newer one exists. It doubles with each one that is abandoned, so
    /// that members which write more slowly than this node get the time to confirm one.
    linger: Duration,
}

impl Default for Retries {
    fn default() -> Self {
        let (pause, linger) = (RETRY_MIN, RETRY_MIN);
        Self { pause, linger }
    }
}

struct Transfer {
    vote: Vote,
    file: Arc<SnapshotFile>,
    /// The number of snapshots that this node had written when it began.
    count: u64,
    /// The time that the delivered chunks took.
    spent: Duration,
    progressed: Instant,
    /// The receiver has accepted the latest announcement.
    is_wanted: bool,
    /// The receiver has refused the last chunk.
    is_rejected: bool,
    /// The receiver has refused the latest request.
    is_refused: bool,
}

impl Connection {
    /// Returns the receiver's vote once it has installed the snapshot.
    pub(super) async fn send_snapshot(
        &mut self,
        vote: Vote,
        file: Arc<SnapshotFile>,
    ) -> Result<Vote, Failure> {
        let indexes = self.out.snapshots.subscribe();
        let mut transfer = Transfer {
            vote,
            file,
            count: indexes.borrow().count,
            spent: Duration::ZERO,
            progressed: Instant::now(),
            is_wanted: false,
            is_rejected: false,
            is_refused: false,
        };
        let index = transfer.file.id.index;
        let is_newest = || indexes.borrow().last == index;
        loop {
            let why = match self.send_chunks(&mut transfer).await {
                Ok(vote) => {
                    if is_newest() {
                        self.out.pins.release(self.to.0);
                    }
                    return Ok(vote);
                }
                Err(Failure::Peer(why)) => why,
                Err(disk @ Failure::Disk(_)) => return Err(disk),
            };
            tracing::info!(to = %self.to, %why, "a member that needs a snapshot has not accepted it yet");
            tokio::time::sleep(self.retries.pause).await;
            self.retries.pause = RETRY_MAX.min(self.retries.pause * 2);
            if transfer.is_rejected {
                blocking(&transfer.file, verify).await?;
                return Err(Failure::Peer(why));
            }
            if self.prepare_fallback(&transfer) {
                return Err(Failure::Peer(why));
            }
            // Changing to a newer snapshot loses the chunks that have arrived.
            let stalled_max = match is_newest() || transfer.is_wanted {
                true => STALLED_MAX,
                false => STALLED_MAX.min(self.retries.linger + transfer.spent),
            };
            if transfer.progressed.elapsed() >= stalled_max {
                self.retries.linger = STALLED_MAX.min(self.retries.linger * 2);
                return Err(Failure::Peer(why));
            }
        }
    }

    /// Raft must know which snapshot the receiver gets, so this transfer has to end, and Raft begins the next.
    fn prepare_fallback(&self, transfer: &Transfer) -> bool {
        let is_stuck = transfer.is_refused && !transfer.is_wanted;
        if !is_stuck || transfer.progressed.elapsed() < FALLBACK_AFTER {
            return false;
        }
        let (snapshots, keys) = (&self.out.snapshots, self.out.fence.voter_keys());
        let me = Token(transfer.vote.voted_for);
        let offer = lock(&snapshots.signatures).offer(self.to, me, &keys);
        let Some(older) = offer.filter(|it| it.id.index < transfer.file.id.index) else {
            return false;
        };
        *lock(&snapshots.fallback) = Arc::downgrade(&older);
        true
    }

    /// Announces the snapshot, and sends what the receiver lacks.
    async fn send_chunks(&mut self, transfer: &mut Transfer) -> Result<Vote, Failure> {
        let len = transfer.file.id.len;
        transfer.is_wanted = false;
        let reply = self.send(transfer, RESUME, Vec::new(), ANSWER_WITHIN).await;
        let offset = match self.replied(transfer, reply)? {
            Response::Installed(vote) => return Ok(vote),
            Response::Resume(offset) if offset < len => offset,
            _ => return Err(self.unexpected()),
        };
        transfer.is_wanted = true;
        let _accepted = Arc::clone(&self.out.accepted_transfers);
        // The last chunk travels alone, so that a refusal of it is about the snapshot and not about the order.
        let last = self.stream(transfer, offset).await?;
        let bytes = read(&transfer.file, last.clone()).await?;
        let reply = self.send(transfer, last.start, bytes, ANSWER_WITHIN).await;
        transfer.is_rejected = matches!(reply, Err(CallError::Refused(_)));
        match self.replied(transfer, reply)? {
            Response::Installed(vote) => Ok(vote),
            _ => Err(self.unexpected()),
        }
    }

    /// Delivers all chunks from `offset` on except the last, and returns the range of that one.
    async fn stream(
        &mut self,
        transfer: &mut Transfer,
        mut offset: u64,
    ) -> Result<Range<u64>, Failure> {
        let (len, mut window) = (transfer.file.id.len, InOrder::<Sent, Reply>::new());
        let (mut used, mut reading, mut busy_since) = (0, None, Instant::now());
        loop {
            if reading.is_none()
                && window.len() < CHUNKS_MAX
                && let Some(chunk_len) = self.pacer.next_len(used, Instant::now())
            {
                match offset + chunk_len as u64 {
                    end if end < len => reading = Some(read(&transfer.file, offset..end)),
                    _ if window.is_empty() => return Ok(offset..len),
                    _ => {}
                }
            }
            tokio::select! {
                biased;
                (sent, reply) = window.next() => {
                    let Response::Chunk = self.replied(transfer, reply)? else {
                        return Err(self.unexpected());
                    };
                    let now = Instant::now();
                    transfer.spent += now - std::mem::replace(&mut busy_since, now);
                    (transfer.progressed, self.retries.pause) = (now, RETRY_MIN);
                    self.pacer.delivered(sent.window_len, sent.at, now);
                    used -= sent.len;
                }
                Some(bytes) = OptionFuture::from(reading.as_mut()) => {
                    let bytes = bytes?;
                    (reading, used) = (None, used + bytes.len());
                    let sent = Sent { at: Instant::now(), len: bytes.len(), window_len: used };
                    let reply = self.send(transfer, offset, bytes, self.out.chunk_timeout(self.to, used));
                    offset += sent.len as u64;
                    window.push(sent, reply);
                }
            }
        }
    }

    /// The chunk leaves when the future is first polled.
    fn send(
        &self,
        transfer: &Transfer,
        offset: u64,
        bytes: Vec<u8>,
        timeout: Duration,
    ) -> BoxFuture<'static, Reply> {
        let (out, to) = (Arc::clone(&self.out), self.to);
        let chunk = Rpc::Snapshot(Chunk {
            vote: transfer.vote,
            about: transfer.file.id,
            offset,
            bytes,
        });
        Box::pin(async move { out.send(to, chunk, timeout).await })
    }

    /// Records what a reply shows about the receiver and the link.
    fn replied(&mut self, transfer: &mut Transfer, reply: Reply) -> Result<Response, Failure> {
        transfer.is_refused = matches!(reply, Err(CallError::Refused(_)));
        match &reply {
            Ok(_) | Err(CallError::Refused(_)) => {
                let index = transfer.file.id.index;
                self.out.pins.renew(self.to.0, index, transfer.count);
            }
            Err(CallError::Lost(_) | CallError::Unsent(_)) => self.pacer.lost(),
        }
        reply.map_err(|why| Failure::Peer(why.into_reason()))
    }

    fn unexpected(&self) -> Failure {
        let to = self.to;
        Failure::Peer(format!(
            "token {to} sent an unexpected response to a snapshot chunk"
        ))
    }
}

fn read(
    file: &Arc<SnapshotFile>,
    range: Range<u64>,
) -> BoxFuture<'static, Result<Vec<u8>, Failure>> {
    let len = to_usize(range.end - range.start);
    blocking(file, move |file| file.chunk(range.start, len))
}

/// Starts to read the file on a blocking thread.
fn blocking<T: Send + 'static>(
    file: &Arc<SnapshotFile>,
    read: impl FnOnce(&SnapshotFile) -> io::Result<T> + Send + 'static,
) -> BoxFuture<'static, Result<T, Failure>> {
    let file = Arc::clone(file);
    let reading = spawn_blocking(move || read(&file));
    Box::pin(async move {
        let done = reading.await;
        done.map_err(|why| Failure::Peer(why.to_string()))?
            .map_err(Failure::Disk)
    })
}

/// The receiver checks the hash of what it gets. After a rejection, this finds out whether the fault is on this disk.
fn verify(file: &SnapshotFile) -> io::Result<()> {
    let (expected, found) = (
        file.id.hash,
        Decoder::new(&mut file.reader()).finish()?.hash,
    );
    match found == expected {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "checksum {expected} expected, found {found}"
        ))),
    }
}
