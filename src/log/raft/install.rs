//! Receives a snapshot in chunks and installs it. A leader could forge one, so more than half of the other voters,
//! counting the leader, must report the same hash.
//!
//! If the owner has accepted the loss of most disks, the members that can still vote suffice.

use super::Inner;
use super::apply::meta;
use super::error::refuse_stopped;
use crate::fencing::{FenceState, Refusal, check_voters};
use crate::format::level::FeatureLevel;
use crate::format::rpc::{Chunk, Response, Rpc};
use crate::format::snapshot::{SnapshotBytes, SnapshotHeader, SnapshotId};
use crate::format::types::{Vote, log_index};
use crate::machines::State;
use crate::util::lock;
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::Snapshot;
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_wire::Token;
use tokio::task::spawn_blocking;

/// Bytes of the longest snapshot.
const TEXT_LEN_MAX: u64 = 1 << 30;
/// Pieces that are followed by none for so long are let go.
const GIVEN_UP: Duration = Duration::from_secs(60);

/// What has come so far.
pub struct Incoming {
    from: Token,
    about: SnapshotId,
    bytes: Vec<u8>,
    /// The newest piece.
    since: Instant,
}

impl Incoming {
    /// Whoever sent it has died, or thinks of something else.
    pub fn is_given_up(&self) -> bool {
        self.since.elapsed() > GIVEN_UP
    }
}

fn bad(why: impl Into<String>) -> Refusal {
    Refusal::Malformed(why.into())
}

impl Inner {
    /// First it is announced and the members are asked; with the last piece it is installed.
    pub async fn take_piece(&self, from: Token, piece: Chunk) -> Result<Response, Refusal> {
        *lock(&self.last_append) = Some(Instant::now());
        if piece.bytes.is_empty() {
            self.announced(from, piece.about).await?;
            return Ok(Response::Chunk);
        }
        match self.collect(from, &piece)? {
            None => Ok(Response::Chunk),
            Some(bytes) => self.install(from, piece.about, piece.vote, bytes).await,
        }
    }

    async fn announced(&self, from: Token, about: SnapshotId) -> Result<(), Refusal> {
        if about.len > TEXT_LEN_MAX {
            let len = about.len;
            return Err(bad(format!(
                "the snapshot has {len} bytes, and the limit is {TEXT_LEN_MAX}"
            )));
        }
        self.vouched(from, about).await?;
        *lock(&self.incoming) = Some(Incoming {
            from,
            about,
            bytes: Vec::new(),
            since: Instant::now(),
        });
        Ok(())
    }

    /// All bytes, once they are here.
    fn collect(&self, from: Token, piece: &Chunk) -> Result<Option<Vec<u8>>, Refusal> {
        let mut slot = lock(&self.incoming);
        let is_this =
            |incoming: &&mut Incoming| incoming.from == from && incoming.about == piece.about;
        let incoming = slot.as_mut().filter(is_this);
        let incoming =
            incoming.ok_or_else(|| bad("received a chunk of a snapshot that was not announced"))?;
        let held = incoming.bytes.len() as u64;
        let end = held + piece.bytes.len() as u64;
        // The sender repeats a chunk whose answer was lost.
        let start = held.checked_sub(piece.bytes.len() as u64);
        if start == Some(piece.offset) && incoming.bytes.ends_with(&piece.bytes) {
            return Ok(None);
        }
        if piece.offset != held || end > piece.about.len {
            return Err(bad(format!(
                "expected a snapshot chunk from byte {held} up to byte {}, found bytes {} to {end}",
                piece.about.len, piece.offset
            )));
        }
        incoming.bytes.extend(&piece.bytes);
        incoming.since = Instant::now();
        Ok(if end < piece.about.len {
            None
        } else {
            slot.take().map(|whole| whole.bytes)
        })
    }

    async fn install(
        &self,
        from: Token,
        about: SnapshotId,
        vote: Vote,
        bytes: Vec<u8>,
    ) -> Result<Response, Refusal> {
        let applied = Arc::clone(&self.out.applied);
        let checking = spawn_blocking(move || {
            let text = SnapshotBytes::new(bytes);
            check(&applied.schema, &text, about, &vote).map(|checked| (checked, text))
        });
        let checked = checking.await.map_err(|why| bad(why.to_string()))?;
        let ((header, level), text) = checked.map_err(bad)?;
        if level > self.out.applied.schema.highest_level() {
            return Err(self.stop_as_too_old(level));
        }
        let (last, chain, committed) = (header.last, header.chain, self.committed());
        // Raft only asserts it
        if last > committed && log_index(last) <= log_index(committed) {
            return Err(Refusal::BelowCommit {
                index: log_index(last),
                committed: log_index(committed),
                from,
            });
        }
        let held = match last {
            Some(last) => self.out.store.id_at(last.index).await.ok().flatten(),
            None => None,
        };
        if held.is_some_and(|(id, hash)| Some(id) == last && hash != chain) {
            let index = last.map_or(0, |last| last.index);
            return Err(self.diverged(index, from));
        }
        let marked = self.out.store.record_level(level).await;
        marked.map_err(refuse_stopped)?;
        tracing::info!(index = about.index, %from, "installing a snapshot");
        let snapshot = Snapshot {
            meta: meta(header),
            snapshot: text,
        };
        let installed = self.raft.install_full_snapshot(vote.into(), snapshot).await;
        let vote = installed.map_err(refuse_stopped)?.vote;
        Ok(Response::Installed(vote.into()))
    }

    /// Do most of the other members, as our own view of the chain shows them, have the same? Nobody waits for the rest of them: one may be dead.
    async fn vouched(&self, from: Token, about: SnapshotId) -> Result<(), Refusal> {
        let (mut others, term, block) = self.out.fence.read(|s| {
            let active = s.incarnations.keys();
            let counted = active.filter(|token| s.seated.is_empty() || s.seated.contains(token));
            (counted.copied().collect::<Vec<_>>(), s.term, s.block)
        });
        others.retain(|token| *token != self.token);
        let asked = others.iter().filter(|token| **token != from);
        let asked = asked.copied().map(|token| async move {
            let rpc = Rpc::SnapshotAt(about.index);
            let timeout = self.out.peers.timeout(token.0);
            let answer = self.out.call(token, (term, block), None, rpc, timeout);
            (token, answer.await)
        });
        let mut answers: FuturesUnordered<_> = asked.collect();
        let (mut same, mut doubters) = (usize::from(others.contains(&from)), Vec::new());
        while 2 * same <= others.len() {
            match answers.next().await {
                Some((_, Ok(Response::SnapshotAt(Some(said))))) if said == about => same += 1,
                Some((token, _)) => doubters.push(token),
                None if self.out.fence.read(|s| does_without(s, &doubters)) => {
                    tracing::warn!(index = about.index, %from, "too few members are left to confirm the snapshot; installing it because the owner approved the recovery");
                    break;
                }
                None => {
                    return Err(Refusal::Unvouched {
                        index: about.index,
                        same,
                        others: others.len(),
                    });
                }
            }
        }
        Ok(())
    }
}

/// Our owner has accepted a loss, and all of these are muted or not heard: whoever may vote has the log, and would know an honest snapshot.
fn does_without(standing: &FenceState, doubters: &[Token]) -> bool {
    let may_vote = |token| standing.committed.contains_key(token);
    standing.accepts_loss && !doubters.iter().any(may_vote)
}

/// Is it what was announced, and does it hold together?
fn check(
    schema: &State,
    text: &SnapshotBytes,
    about: SnapshotId,
    vote: &Vote,
) -> Result<(SnapshotHeader, FeatureLevel), String> {
    let found = text.hash;
    if found != about.hash {
        return Err(format!(
            "snapshot hash {} expected, found {found}",
            about.hash
        ));
    }
    let (header, state) = schema.decode(text)?;
    check_voters(&header.voters)?;
    let (state, index) = (&state.log, log_index(header.last));
    let last = header.last.ok_or("the snapshot is empty")?;
    let is_applied = state.applied_index == index && about.index == index;
    let is_whole = state.tree.size() == index && state.tree.holds_together();
    let rules = [
        ("applied index", is_applied),
        ("tree", is_whole),
        ("term", last.term <= vote.term),
    ];
    match rules.iter().find(|(_, holds)| !holds) {
        None => Ok((header, state.level)),
        Some((what, _)) => Err(format!(
            "the snapshot at entry {index} has an inconsistent {what}"
        )),
    }
}
