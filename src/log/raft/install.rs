//! A snapshot that the leader sends in pieces, since nobody has the entries any more. It is taken only if most of the other seated members, the leader counted, say
//! that theirs at that place is the same: one alone could invent one. Where the leader is the only other one, its word is enough; and where
//! our owner has accepted that most disks are lost, the word of all who may still vote: nobody else need have a snapshot any more.

use crate::answer::diverged;
use crate::engine::Inner;
use crate::gate::{Refusal, Standing, lock};
use crate::raft::{Vote, outside};
use crate::request::{Answer, Ask, check_voters};
use crate::snapshot::{About, Content, Head, Text};
use futures_util::stream::{FuturesUnordered, StreamExt};
use openraft::Snapshot;
use serde::{Deserialize, Serialize};
use std::time::{Duration, Instant};
use synod_wire::Token;
use tokio::task::spawn_blocking;

/// Bytes of the longest snapshot.
const TEXT_LEN_MAX: u64 = 1 << 30;
/// Pieces that are followed by none for so long are let go.
const GIVEN_UP: Duration = Duration::from_secs(60);

/// Part of a snapshot; the first one is empty and only says what comes.
#[derive(Serialize, Deserialize)]
pub struct Piece {
    /// Of the leader.
    pub vote: Vote,
    /// What the pieces are together.
    pub about: About,
    /// Where this one begins.
    pub offset: u64,
    pub bytes: Vec<u8>,
}

/// What has come so far.
pub struct Incoming {
    from: Token,
    about: About,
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
    pub async fn take_piece(&self, from: Token, piece: Piece) -> Result<Answer, Refusal> {
        *lock(&self.last_append) = Some(Instant::now());
        if piece.bytes.is_empty() {
            self.announced(from, piece.about).await?;
            return Ok(Answer::Piece);
        }
        match self.collect(from, &piece)? {
            None => Ok(Answer::Piece),
            Some(bytes) => self.install(from, piece.about, piece.vote, bytes).await,
        }
    }

    async fn announced(&self, from: Token, about: About) -> Result<(), Refusal> {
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
    fn collect(&self, from: Token, piece: &Piece) -> Result<Option<Vec<u8>>, Refusal> {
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
        about: About,
        vote: Vote,
        bytes: Vec<u8>,
    ) -> Result<Answer, Refusal> {
        let checking = spawn_blocking(move || {
            let text = Text::new(bytes);
            check(&text, about, &vote).map(|content| (content.head(), text))
        });
        let checked = checking.await.map_err(|why| bad(why.to_string()))?;
        let (Head { meta, chain }, text) = checked.map_err(bad)?;
        let (last, committed) = (meta.last_log_id, self.committed());
        // the engine only asserts it
        if last > committed && outside(last) <= outside(committed) {
            return Err(Refusal::BelowCommit {
                index: outside(last),
                committed: outside(committed),
                from,
            });
        }
        let held = match last {
            Some(last) => self.out.store.id_at(last.index).await.ok().flatten(),
            None => None,
        };
        if held.is_some_and(|(id, hash)| Some(id) == last && hash != chain) {
            let index = last.map_or(0, |last| last.index);
            return Err(diverged(self, index, from));
        }
        tracing::info!(index = about.index, %from, "installing a snapshot");
        let snapshot = Snapshot {
            meta,
            snapshot: text,
        };
        let installed = self.raft.install_full_snapshot(vote, snapshot).await;
        installed
            .map(|done| Answer::Installed(done.vote))
            .map_err(|why| Refusal::Stopped(why.to_string()))
    }

    /// Do most of the other members, as our own view of the chain shows them, have the same? Nobody waits for the rest of them: one may be dead.
    async fn vouched(&self, from: Token, about: About) -> Result<(), Refusal> {
        let (mut others, term, block) = self.out.gate.read(|s| {
            let active = s.incarnations.keys();
            let counted = active.filter(|token| s.seated.is_empty() || s.seated.contains(token));
            (counted.copied().collect::<Vec<_>>(), s.term, s.block)
        });
        others.retain(|token| *token != self.token);
        let asked = others.iter().filter(|token| **token != from);
        let asked = asked.copied().map(|token| async move {
            let ask = Ask::SnapshotAt(about.index);
            let timeout = self.out.peers.timeout(token.0);
            let answer = self.out.call(token, (term, block), None, ask, timeout);
            (token, answer.await)
        });
        let mut answers: FuturesUnordered<_> = asked.collect();
        let (mut same, mut doubters) = (usize::from(others.contains(&from)), Vec::new());
        while 2 * same <= others.len() {
            match answers.next().await {
                Some((_, Ok(Answer::SnapshotAt(Some(said))))) if said == about => same += 1,
                Some((token, _)) => doubters.push(token),
                None if self.out.gate.read(|s| does_without(s, &doubters)) => {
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
fn does_without(standing: &Standing, doubters: &[Token]) -> bool {
    let may_vote = |token| standing.committed.contains_key(token);
    standing.accepts_loss && !doubters.iter().any(may_vote)
}

/// Is it what was announced, and does it hold together?
fn check(text: &Text, about: About, vote: &Vote) -> Result<Content, String> {
    let found = text.hash;
    if found != about.hash {
        return Err(format!(
            "snapshot hash {} expected, found {found}",
            about.hash
        ));
    }
    let content = text.decode()?;
    check_voters(content.voters.membership())?;
    let (state, index) = (&content.state, outside(content.last));
    let last = content.last.ok_or("the snapshot is empty")?;
    let (root, term) = (&state.tree, last.leader_id.term);
    let rules = [
        (
            "applied index",
            state.applied_index == index && about.index == index,
        ),
        ("tree", root.size() == index && root.holds_together()),
        ("accounts", state.accounts.is_conserved()),
        ("term", term <= vote.leader_id.term),
    ];
    match rules.iter().find(|(_, holds)| !holds) {
        None => Ok(content),
        Some((what, _)) => Err(format!(
            "the snapshot at entry {index} has an inconsistent {what}"
        )),
    }
}
