//! Fetches the Merkle leaves that precede an installed snapshot, while the node serves. It asks one member after
//! another, and keeps the leaves only if they give its own root. After a crash it starts again.
//!
//! The same task prunes the leaves while none are missing, so the two never overlap.

use super::Inner;
use super::pacing::Pacer;
use crate::fencing::{Mute, Refusal};
use crate::format::audit::{Audit, Finding};
use crate::format::rpc::{Response, Rpc};
use crate::merkle::leaves::{Leaves, PIECE_LEN};
use crate::merkle::tree::Tree;
use crate::runtime::spawn_blocking;
use crate::util::to_usize;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;
use synod_wire::{Hash, Token};
use tokio::time::Instant;

/// The timeout of one request for leaves.
const PIECE_WITHIN: Duration = Duration::from_secs(10);
/// Only the end of a peer's file or leaves gives a short piece. This limit stops a faulty peer from stalling.
const SHORT_PIECES_MAX: u64 = 16;
/// The pause after no member could supply the leaves. It doubles each time.
const AGAIN_MIN: Duration = Duration::from_millis(100);
const AGAIN_MAX: Duration = Duration::from_secs(60);
/// A cold start may be waiting for the leaves.
const AGAIN_RECOVERING_MAX: Duration = Duration::from_secs(2);

/// Fetches missing leaves and prunes old ones, until the log is closed or dropped.
pub(super) async fn serve(log: Weak<Inner>) {
    let Some(mut closed) = log.upgrade().map(|e| e.closed.subscribe()) else {
        return;
    };
    tokio::select! {
        biased;
        _ = closed.wait_for(|closed| *closed) => {}
        () = fill(log) => {}
    }
}

async fn fill(log: Weak<Inner>) {
    let Some(inner) = log.upgrade() else { return };
    let (mut missing, mut snapshots) = (
        inner.out.snapshots.leaves.missing(),
        inner.out.snapshots.subscribe(),
    );
    let mut allowed = inner.pruning.allowed.subscribe();
    let snapshot_index = inner.snapshot_index();
    if let Err(why) = inner
        .on_disk(move |leaves| leaves.check_at_start(snapshot_index))
        .await
    {
        tracing::debug!(%why, "cannot check the file of Merkle leaves");
    }
    drop(inner);
    let (mut again, mut target) = (AGAIN_MIN, None);
    while let Some(log) = log.upgrade() {
        let last_missing = *missing.borrow_and_update();
        if last_missing > 0 && !log.restore_leaves(last_missing, &mut target).await {
            if log.out.fence.read(|it| it.mute != Mute::Unmuted) {
                again = again.min(AGAIN_RECOVERING_MAX);
            }
            drop(log);
            tokio::time::sleep(again).await;
            again = AGAIN_MAX.min(again * 2);
            continue;
        }
        (again, target) = (AGAIN_MIN, None);
        let pruned = log.prune_leaves().await;
        drop(log);
        if let Err(why) = pruned {
            tracing::warn!(%why, "cannot prune the Merkle leaves; trying again in a minute");
            let _ = tokio::time::timeout(AGAIN_MAX, missing.changed()).await;
            continue;
        }
        let changed = tokio::select! {
            biased;
            changed = missing.changed() => changed,
            changed = snapshots.changed() => changed,
            changed = allowed.changed() => changed,
        };
        if changed.is_err() {
            return;
        }
    }
}

impl Inner {
    /// Makes one attempt. All attempts have the same target, so no peer can overwrite the leaves that follow it.
    async fn restore_leaves(&self, last_missing: u64, target: &mut Option<Tree>) -> bool {
        target.take_if(|tree| tree.size() < last_missing);
        let target = target.get_or_insert_with(|| self.log_state(|state| state.tree.clone()));
        self.ask_for_leaves(target).await || self.outgrow_missing_leaves(target.clone()).await
    }

    pub(super) async fn give_base(&self) -> Result<Finding, Refusal> {
        let snapshots = Arc::clone(&self.out.snapshots);
        let reading =
            spawn_blocking(move || Ok(snapshots.leaves.complete_view()?.map(|view| view.base())));
        let base = reading.await.map_err(io::Error::other).flatten();
        let base = base.map_err(|why| Refusal::NotDone(why.to_string()))?;
        Ok(base.map_or(Finding::NoLeaves, |base| {
            Finding::Base(base.size(), base.edge().to_vec())
        }))
    }

    /// The members that can supply leaves, with the unverified trees over those that they have pruned.
    async fn bases(&self, members: Vec<Token>) -> Vec<(Token, Tree)> {
        let mut bases = Vec::new();
        for (from, finding) in self.audit(members, &Audit::Base).await {
            if let Finding::Base(size, edge) = finding {
                bases.push((from, Tree::from_edge(size, edge)));
            }
        }
        // A node that lags behind a base has to catch up first.
        let limit = self.snapshot_index().saturating_sub(self.pruning.window());
        let limit = limit.min(self.out.snapshots.leaves.base_max());
        bases.retain(|(_, base)| base.holds_together() && base.size() <= limit);
        // The median comes first, because a liar could offer too few leaves or too many.
        let mut sizes = Vec::from_iter(bases.iter().map(|(_, base)| base.size()));
        sizes.sort_unstable();
        bases.sort_by_key(|(_, base)| base.size().abs_diff(sizes[(sizes.len() - 1) / 2]));
        bases
    }

    /// For another member: at most `count` leaves from `first` on.
    pub(crate) async fn give_leaves(&self, first: u64, count: u64) -> Result<Response, Refusal> {
        let snapshots = Arc::clone(&self.out.snapshots);
        let reading = spawn_blocking(move || snapshots.leaves.give(first, count));
        let given = reading.await.map_err(io::Error::other).flatten();
        let leaves = given.map_err(|why| Refusal::NotDone(why.to_string()))?;
        Ok(Response::Leaves(leaves))
    }

    /// Returns whether a member has supplied all missing leaves.
    async fn ask_for_leaves(&self, target: &Tree) -> bool {
        let (mut others, leader) = self.out.fence.read(|s| {
            let members: Vec<Token> = s.incarnations.keys().copied().collect();
            (members, s.leader)
        });
        others.retain(|token| *token != self.token);
        // Ask the leader last, because it is the busiest.
        others.sort_by_key(|token| leader == Some(*token));
        for (from, base) in self.bases(others).await {
            match self.leaves_of(from, base, target).await {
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

    /// Fetches the leaves from the base up to the target, and returns its size.
    async fn leaves_of(&self, from: Token, base: Tree, target: &Tree) -> Result<u64, String> {
        let (size, root) = (target.size(), target.root());
        let base = if base.size() < size {
            base
        } else {
            target.clone()
        };
        let count = size - base.size();
        if !self.on_disk(move |file| Ok(file.has_room(count))).await? {
            return Err(format!(
                "its {count} leaves would take more than half of the free disk space"
            ));
        }
        let (mut tree, mut short, mut pacer) = (base.clone(), 0, Pacer::default());
        self.on_disk(move |file| file.rebase(base, size)).await?;
        while tree.size() < size {
            if short == SHORT_PIECES_MAX {
                return Err(format!(
                    "{short} chunks had fewer leaves than were requested"
                ));
            }
            let sent = Instant::now();
            let count = PIECE_LEN.min((pacer.chunk_len(sent) / size_of::<Hash>()) as u64);
            let mut leaves = self.ask_piece(from, tree.size() + 1, count).await?;
            if leaves.is_empty() {
                // In a cold start no peer may have applied as much. This node's own later leaves may be intact.
                tree = self.on_disk(move |file| file.extend(tree, size)).await?;
                break;
            }
            pacer.delivered(size_of_val(leaves.as_slice()), sent, Instant::now());
            short += u64::from((leaves.len() as u64) < count);
            leaves.truncate(to_usize(size - tree.size()));
            tree = self
                .on_disk(move |file| {
                    file.write(tree.size() + 1, &leaves)?;
                    leaves.into_iter().for_each(|leaf| tree.push_leaf(leaf));
                    Ok(tree)
                })
                .await?;
        }
        if (tree.size(), tree.root()) != (size, root) {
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

    /// Empty if the peer lacks the first leaf.
    async fn ask_piece(&self, from: Token, first: u64, count: u64) -> Result<Vec<Hash>, String> {
        let leadership = self.out.fence.read(|s| (s.term, s.block));
        let rpc = Rpc::LeavesUpTo { first, count };
        match self
            .out
            .call(from, leadership, None, rpc, PIECE_WITHIN)
            .await
        {
            Ok(Response::Leaves(leaves)) => Ok(leaves),
            Ok(_) => Err("the peer sent something else".to_owned()),
            Err(why) => Err(why.into_reason()),
        }
    }

    /// Runs disk work, one call at a time. It fails once the log is closed, as another process may own the directory.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Leaves) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let turn = self.out.snapshots.turn().await;
        if *self.closed.borrow() {
            return Err("Raft has stopped".to_owned());
        }
        let snapshots = Arc::clone(&self.out.snapshots);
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
    use crate::format::rpc::{Request, decode, encode};
    use crate::tests::alone::{ME, SOON, fence, leads, members, settings};
    use crate::tests::{genesis, world::World};
    use crate::{Transport, TransportError};
    use futures_util::future::{BoxFuture, ready};
    use std::sync::atomic::{AtomicU64, Ordering};
    use synod_wire::{Incarnation, Term};

    /// A peer that gives one leaf at a time.
    #[derive(Default)]
    struct Crumbs {
        begun: AtomicU64,
        farthest: AtomicU64,
    }

    impl Transport for Crumbs {
        fn call(
            &self,
            _: Token,
            request: Vec<u8>,
            _: Duration,
        ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
            let answer = match decode::<Request>(&request).unwrap().rpc {
                Rpc::LeavesUpTo { first, .. } => {
                    self.begun
                        .fetch_add(u64::from(first == 1), Ordering::SeqCst);
                    self.farthest.fetch_max(first, Ordering::SeqCst);
                    Ok(encode(&Response::Leaves(vec![Hash::ZERO])))
                }
                Rpc::Audit(Audit::Base) => {
                    Ok(encode(&Response::Audit(Finding::Base(0, Vec::new()))))
                }
                _ => Err(TransportError::new("nobody there")),
            };
            Box::pin(ready(answer))
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn backfill_abandons_a_peer_that_sends_short_pieces() {
        let (dir, fence) = (tempfile::TempDir::new().unwrap(), fence());
        fence.update(|s| {
            s.incarnations.insert(Token(2), Incarnation(1));
        });
        let crumbs = Arc::<Crumbs>::default();
        let log = World::open(settings(dir.path()), fence, crumbs.clone());
        let log = log.await.unwrap();
        log.claim(Some((Term(1), 1)));
        log.bootstrap(&[ME]).await.unwrap();
        leads(&log).await.unwrap();
        log.propose(genesis(8 << 20), SOON).await.unwrap();
        for done in log
            .propose_in_order(vec![members(1).into(); 50], SOON)
            .await
        {
            done.unwrap();
        }
        let (size, _) = log.root();
        assert!(size > 2 * SHORT_PIECES_MAX, "{size}");
        assert!(log.backup().await.unwrap().has_leaves());
        log.0.out.snapshots.leaves.miss(size).unwrap();
        let started = Instant::now();
        while crumbs.begun.load(Ordering::SeqCst) < 2 {
            assert!(started.elapsed() < SOON, "it never gave up");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        assert_eq!(crumbs.farthest.load(Ordering::SeqCst), SHORT_PIECES_MAX);
        assert!(!log.backup().await.unwrap().has_leaves());
        log.close().await;
    }
}
