//! Sends a snapshot to one peer in paced chunks, straight from the open file. After any failure the sender announces the
//! same snapshot again, and continues at the offset that the receiver reports. If the receiver keeps refusing the newest
//! snapshot, the sender changes to an older one that enough voters have signed.

use super::{CallError, Connection};
use crate::format::rpc::{Chunk, RESUME, Response, Rpc};
use crate::format::stream::Decoder;
use crate::format::types::Vote;
use crate::runtime::spawn_blocking;
use crate::snapshot::file::SnapshotFile;
use crate::util::lock;
use std::io;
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
        let mut offset = match self.send_chunk(transfer, RESUME, Vec::new()).await? {
            Response::Installed(vote) => return Ok(vote),
            Response::Resume(offset) if offset < len => offset,
            // Release 0.1.0 always starts again.
            Response::Chunk => 0,
            _ => return Err(self.unexpected()),
        };
        transfer.is_wanted = true;
        loop {
            let len_max = self.pacer.chunk_len(Instant::now());
            let bytes = blocking(&transfer.file, move |file| file.chunk(offset, len_max)).await?;
            let (chunk_len, sent) = (bytes.len(), Instant::now());
            let response = self.send_chunk(transfer, offset, bytes).await?;
            offset += chunk_len as u64;
            match response {
                Response::Installed(vote) => return Ok(vote),
                Response::Chunk if offset < len => {}
                _ => return Err(self.unexpected()),
            }
            transfer.progressed = Instant::now();
            transfer.spent += transfer.progressed - sent;
            self.pacer.delivered(chunk_len, sent, transfer.progressed);
            self.retries.pause = RETRY_MIN;
        }
    }

    async fn send_chunk(
        &mut self,
        transfer: &mut Transfer,
        offset: u64,
        bytes: Vec<u8>,
    ) -> Result<Response, Failure> {
        let (vote, about) = (transfer.vote, transfer.file.id);
        let is_last = !bytes.is_empty() && offset + bytes.len() as u64 == about.len;
        let timeout = match bytes.is_empty() || is_last {
            true => ANSWER_WITHIN,
            false => self.out.chunk_timeout(self.to, bytes.len()),
        };
        let chunk = Rpc::Snapshot(Chunk {
            vote,
            about,
            offset,
            bytes,
        });
        let response = self.out.send(self.to, chunk, timeout).await;
        transfer.is_refused = matches!(response, Err(CallError::Refused(_)));
        match &response {
            Ok(_) | Err(CallError::Refused(_)) => {
                transfer.is_rejected = is_last && response.is_err();
                self.out.pins.renew(self.to.0, about.index, transfer.count);
            }
            Err(CallError::Lost(_) | CallError::Unsent(_)) => self.pacer.lost(),
        }
        response.map_err(|why| Failure::Peer(why.into_reason()))
    }

    fn unexpected(&self) -> Failure {
        let to = self.to;
        Failure::Peer(format!(
            "token {to} sent an unexpected response to a snapshot chunk"
        ))
    }
}

async fn blocking<T: Send + 'static>(
    file: &Arc<SnapshotFile>,
    read: impl FnOnce(&SnapshotFile) -> io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    let file = Arc::clone(file);
    let done = spawn_blocking(move || read(&file)).await;
    done.map_err(|why| Failure::Peer(why.to_string()))?
        .map_err(Failure::Disk)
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
