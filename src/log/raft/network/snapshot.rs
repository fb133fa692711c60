//! Sends a snapshot to one peer in paced chunks. A transfer may take any time, as long as chunks keep arriving.

use super::{CallError, Connection};
use crate::format::rpc::{Chunk, Response, Rpc};
use crate::format::snapshot::{SnapshotBytes, SnapshotId};
use crate::format::types::{Vote, log_index};
use crate::raft::types::Types;
use openraft::alias::SnapshotOf;
use std::time::{Duration, Instant};

/// First pause before a refused snapshot is offered again; it doubles each time. A new member is admitted quickly.
pub(super) const STATE_AGAIN_MIN: Duration = Duration::from_millis(25);
const STATE_AGAIN_MAX: Duration = Duration::from_secs(1);
/// One snapshot is offered for this long before openraft is asked again what the member needs.
const ANNOUNCED_MAX: Duration = Duration::from_secs(30);
/// Deadline for the announcement, which the receiver checks with other members, and for the last chunk, which it
/// answers after the installation.
const PIECE_WITHIN: Duration = Duration::from_secs(30);
/// A transfer without progress for this long is abandoned. The receiver keeps its chunks for longer.
const STALLED_MAX: Duration = Duration::from_secs(20);

impl Connection {
    /// The receiver's vote once the snapshot is installed. First it is told what comes, without any of it; then piece by piece.
    pub(super) async fn send_state(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotBytes>,
    ) -> Result<Vote, String> {
        let (last, text) = (snapshot.meta.last_log_id, snapshot.snapshot);
        let about = text.about(last.map(Into::into));
        if let Err(why) = self.announce(vote, about).await {
            drop(text);
            self.wait_until_wanted(vote, about).await;
            return Err(why);
        }
        let sent = self.send_pieces(vote, about, text).await;
        if let Err(why) = &sent {
            self.rest(why).await;
        }
        sent
    }

    /// Upon an error Raft tries again at once. It reads the whole snapshot for that, and applies nothing meanwhile: a member that is dead would stop all
    /// clients again and again. So Raft hears of it when the member is ready, when there is a newer snapshot, or after [`ANNOUNCED_MAX`].
    async fn wait_until_wanted(&mut self, vote: Vote, about: SnapshotId) {
        let since = Instant::now();
        loop {
            let newest = self.out.snapshots.last().map(|(last, _)| last);
            let is_over = log_index(newest) != about.index || since.elapsed() >= ANNOUNCED_MAX;
            if is_over || self.announce(vote, about).await.is_ok() {
                return;
            }
        }
    }

    /// A refusal takes its time.
    async fn announce(&mut self, vote: Vote, about: SnapshotId) -> Result<(), String> {
        let announced = self.send_piece(vote, about, 0, &[]).await;
        let announced = announced.map_err(CallError::into_reason);
        if let Err(why) = &announced {
            self.rest(why).await;
        }
        announced.map(drop)
    }

    async fn rest(&mut self, why: &str) {
        tracing::info!(to = %self.to, %why, "a member that needs a snapshot has not accepted it yet");
        tokio::time::sleep(self.state_again).await;
        self.state_again = STATE_AGAIN_MAX.min(self.state_again * 2);
    }

    async fn send_pieces(
        &mut self,
        vote: Vote,
        about: SnapshotId,
        text: SnapshotBytes,
    ) -> Result<Vote, String> {
        let mut offset = 0;
        while offset < text.bytes.len() {
            let len = self.pacer.chunk_len(Instant::now());
            let chunk = &text.bytes[offset..text.bytes.len().min(offset + len)];
            if let Some(vote) = self.deliver(vote, about, offset as u64, chunk).await? {
                return Ok(vote);
            }
            offset += chunk.len();
        }
        Err("the peer received every chunk but did not install the snapshot".to_owned())
    }

    /// Repeats one chunk until it is answered, so that a broken connection does not restart the transfer.
    async fn deliver(
        &mut self,
        vote: Vote,
        about: SnapshotId,
        offset: u64,
        chunk: &[u8],
    ) -> Result<Option<Vote>, String> {
        let started = Instant::now();
        loop {
            let sent = Instant::now();
            match self.send_piece(vote, about, offset, chunk).await {
                Ok(installed) => {
                    self.pacer.delivered(chunk.len(), sent, Instant::now());
                    return Ok(installed);
                }
                Err(CallError::Lost(why) | CallError::Unsent(why))
                    if started.elapsed() < STALLED_MAX =>
                {
                    self.pacer.lost();
                    self.rest(&why).await;
                }
                Err(why) => return Err(why.into_reason()),
            }
        }
    }

    /// The receiver's vote, if it has installed the snapshot.
    async fn send_piece(
        &self,
        vote: Vote,
        about: SnapshotId,
        offset: u64,
        bytes: &[u8],
    ) -> Result<Option<Vote>, CallError> {
        let timeout = match bytes.is_empty() || offset + bytes.len() as u64 == about.len {
            true => PIECE_WITHIN,
            false => self.out.chunk_timeout(self.to, bytes.len()),
        };
        let piece = Rpc::Snapshot(Chunk {
            vote,
            about,
            offset,
            bytes: bytes.to_vec(),
        });
        match self.out.send(self.to, piece, timeout).await? {
            Response::Installed(vote) => Ok(Some(vote)),
            Response::Chunk => Ok(None),
            _ => Err(CallError::Refused(
                "the peer sent an unexpected response to a snapshot chunk".to_owned(),
            )),
        }
    }
}
