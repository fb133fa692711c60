//! Whoever came by a snapshot lacks the leaves before it. It serves at once; beside that it asks one member after the other for all of them, and keeps those that
//! make its own root, which is part of the state that most members vouched for. One piece at a time is in memory; after a crash it begins anew.

use crate::engine::Inner;
use crate::gate::Refusal;
use crate::leaves::{Leaves, PIECE_LEN};
use crate::machine::read;
use crate::network::Unanswered;
use crate::pacing::Pacer;
use crate::request::{Answer, Ask};
use crate::tree::Tree;
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use synod_wire::{Hash, Token};
use tokio::task::spawn_blocking;

/// A piece is here within this.
const PIECE_WITHIN: Duration = Duration::from_secs(10);
/// A piece is shorter where its giver's file ends, and at the end. More of those, and we would ask a broken member for ever.
const SHORT_PIECES_MAX: u64 = 16;
/// If nobody has them all are asked again: after this, then each time after twice as long.
const AGAIN_MIN: Duration = Duration::from_millis(100);
const AGAIN_MAX: Duration = Duration::from_secs(60);

/// Upon missing leaves gets them, until the engine is closed or dropped.
pub async fn serve(engine: Weak<Inner>) {
    let Some(mut closed) = engine.upgrade().map(|e| e.closed.subscribe()) else {
        return;
    };
    tokio::select! {
        () = fill(engine) => {}
        _ = closed.wait_for(|closed| *closed) => {}
    }
}

async fn fill(engine: Weak<Inner>) {
    let Some(mut missing) = engine.upgrade().map(|e| e.snapshots.leaves.missing()) else {
        return;
    };
    let mut again = AGAIN_MIN;
    while missing.wait_for(|index| *index > 0).await.is_ok() {
        let Some(engine) = engine.upgrade() else {
            return;
        };
        let is_whole = engine.ask_for_leaves().await;
        drop(engine);
        if is_whole {
            again = AGAIN_MIN;
        } else {
            tokio::time::sleep(again).await;
            again = AGAIN_MAX.min(again * 2);
        }
    }
}

impl Inner {
    /// For another member: at most `count` leaves from `first` on.
    pub async fn give_leaves(&self, first: u64, count: u64) -> Result<Answer, Refusal> {
        let snapshots = Arc::clone(&self.snapshots);
        let reading = spawn_blocking(move || snapshots.leaves.give(first, count));
        let given = reading.await.map_err(io::Error::other).flatten();
        given
            .map(Answer::Leaves)
            .map_err(|why| Refusal::NotDone(why.to_string()))
    }

    /// True: somebody had all of them.
    async fn ask_for_leaves(&self) -> bool {
        let (mut others, leader) = self.out.gate.read(|s| {
            let members: Vec<Token> = s.incarnations.keys().copied().collect();
            (members, s.leader)
        });
        others.retain(|token| *token != self.token);
        // who leads has enough to do
        others.sort_by_key(|token| leader == Some(*token));
        for from in others {
            match self.leaves_of(from).await {
                Ok(size) => {
                    tracing::info!(size, %from, "all Merkle leaves of the log are restored");
                    return true;
                }
                Err(why) => {
                    tracing::info!(%from, %why, "a peer could not supply the missing Merkle leaves");
                }
            }
        }
        false
    }

    /// From the first entry to the newest that is applied here; how many.
    async fn leaves_of(&self, from: Token) -> Result<u64, String> {
        let (size, root) = {
            let state = read(&self.out.state);
            (state.applied_index, state.tree.root())
        };
        let (mut tree, mut short, mut pacer) = (Tree::default(), 0, Pacer::default());
        while tree.size() < size {
            if short == SHORT_PIECES_MAX {
                return Err(format!(
                    "{short} chunks had fewer leaves than were requested"
                ));
            }
            let sent = Instant::now();
            let count = PIECE_LEN.min((pacer.chunk_len(sent) / size_of::<Hash>()) as u64);
            let mut leaves = self.ask_piece(from, tree.size() + 1, count).await?;
            pacer.delivered(size_of_val(leaves.as_slice()), sent, Instant::now());
            short += u64::from((leaves.len() as u64) < count);
            leaves.truncate(usize::try_from(size - tree.size()).unwrap_or(usize::MAX));
            tree = self
                .on_disk(move |file| {
                    file.write(tree.size() + 1, &leaves)?;
                    leaves.into_iter().for_each(|leaf| tree.push_leaf(leaf));
                    Ok(tree)
                })
                .await?;
        }
        if tree.root() != root {
            let found = tree.root();
            return Err(format!(
                "the peer's leaves have the Merkle root {found}, not {root}"
            ));
        }
        match self.on_disk(move |file| file.complete(size)).await? {
            true => Ok(size),
            false => Err(format!(
                "the leaves up to entry {size} are restored, and later ones are still missing"
            )),
        }
    }

    /// At least one.
    async fn ask_piece(&self, from: Token, first: u64, count: u64) -> Result<Vec<Hash>, String> {
        let office = self.out.gate.read(|s| (s.term, s.block));
        let ask = Ask::LeavesUpTo { first, count };
        let mut asked = self.out.call(from, office, None, ask, PIECE_WITHIN).await;
        if matches!(asked, Err(Unanswered::Refused(_))) {
            // An older node knows only the request without a limit.
            let ask = Ask::Leaves(first);
            asked = self.out.call(from, office, None, ask, PIECE_WITHIN).await;
        }
        match asked {
            Ok(Answer::Leaves(leaves)) if !leaves.is_empty() => Ok(leaves),
            Ok(_) => Err(format!("the peer has no leaves from entry {first} on")),
            Err(why) => Err(why.into_reason()),
        }
    }

    /// One writes at a time, and nobody any more once the engine is closed: another may have the directory then.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Leaves) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let turn = self.snapshots.turn().await;
        if *self.closed.borrow() {
            return Err("Raft has stopped".to_owned());
        }
        let snapshots = Arc::clone(&self.snapshots);
        let working = spawn_blocking(move || {
            let done = work(&snapshots.leaves);
            drop(turn);
            done
        });
        let done = working.await.map_err(io::Error::other).flatten();
        done.map_err(|why| why.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Engine;
    use crate::alone::{ME, SOON, gate, genesis, leads, members, settings};
    use crate::network::{Courier, CourierError};
    use crate::request::{Request, decode, encode};
    use futures_util::future::{BoxFuture, ready};
    use std::sync::atomic::{AtomicU64, Ordering};
    use synod_wire::{Incarnation, Term};

    /// An older node that gives one leaf at a time.
    #[derive(Default)]
    struct Crumbs {
        begun: AtomicU64,
        farthest: AtomicU64,
    }

    impl Courier for Crumbs {
        fn call(
            &self,
            _: Token,
            request: Vec<u8>,
            _: Duration,
        ) -> BoxFuture<'static, Result<Vec<u8>, CourierError>> {
            let answer = match decode::<Request>(&request).unwrap().ask {
                Ask::Leaves(first) => {
                    self.begun
                        .fetch_add(u64::from(first == 1), Ordering::SeqCst);
                    self.farthest.fetch_max(first, Ordering::SeqCst);
                    Ok(encode(&Answer::Leaves(vec![Hash::ZERO])))
                }
                Ask::LeavesUpTo { .. } => {
                    let unknown = Refusal::Malformed("unknown request".to_owned());
                    Ok(encode(&Answer::refused(&unknown)))
                }
                _ => Err(CourierError::new("nobody there")),
            };
            Box::pin(ready(answer))
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn whoever_gives_crumbs_is_not_asked_for_the_whole_log() {
        let (dir, gate) = (tempfile::TempDir::new().unwrap(), gate());
        gate.update(|s| {
            s.incarnations.insert(Token(2), Incarnation(1));
        });
        let crumbs = Arc::<Crumbs>::default();
        let engine = Engine::open(settings(dir.path()), gate, crumbs.clone());
        let engine = engine.await.unwrap();
        engine.claim(Some((Term(1), 1)));
        engine.birth(&[ME]).await.unwrap();
        leads(&engine).await.unwrap();
        engine.propose(genesis(8 << 20), SOON).await.unwrap();
        for done in engine.propose_in_order(vec![members(1); 50], SOON).await {
            done.unwrap();
        }
        let (size, _) = engine.root();
        assert!(size > 2 * SHORT_PIECES_MAX, "{size}");
        engine.0.snapshots.leaves.miss(size).unwrap();
        let started = Instant::now();
        while crumbs.begun.load(Ordering::SeqCst) < 2 {
            assert!(started.elapsed() < SOON, "it never gave up");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(crumbs.farthest.load(Ordering::SeqCst), SHORT_PIECES_MAX);
        engine.close().await;
    }
}
