//! Computes the Merkle root that this node's log has at a given size, whether or not it has applied that much.

use super::Log;
use crate::fencing::Refusal;
use crate::format::audit::{Audit, Finding};
use crate::format::types::log_index;
use crate::machines::Fork;
use crate::merkle::leaves::NoProof;
use crate::merkle::proof::{Proof, tree_before};
use crate::runtime::{spawn, spawn_blocking};
use crate::storage::LogStore;
use crate::util::lock;
use futures_util::future::BoxFuture;
use std::sync::Arc;
use synod_wire::Hash;

impl Log {
    /// The root over the first `size` entries.
    ///
    /// An earlier root is proved against the current one, so an edited leaves file causes an error and never a wrong
    /// root. A later root depends on the results of entries that may not be committed. They are applied to a copy of the
    /// state, which is expensive, and the root holds only as long as they are not truncated.
    ///
    /// If this node has pruned the leaves at that size, it asks the other voters for the proof.
    pub fn root_at(&self, size: u64) -> BoxFuture<'static, Result<Hash, NoProof>> {
        let log = self.clone();
        Box::pin(async move {
            match log.own_root_at(size).await {
                Err(NoProof::Missing) if size < log.0.out.snapshots.leaves.pruned() => {
                    // A task makes progress even if the caller polls only now and then.
                    let asking = spawn(async move { log.ask_for_root(size).await });
                    asking.await.map_err(failed)?.map_err(|_| NoProof::Missing)
                }
                found => found,
            }
        })
    }

    /// An earlier root of this node's own log, by another voter's proof. The error is the number of voters that have
    /// answered without one.
    pub(super) async fn ask_for_root(&self, earlier: u64) -> Result<Hash, usize> {
        let (index, applied) = (earlier + 1, self.root().0);
        let request = Audit::Inclusion {
            index,
            size: applied,
        };
        let answers = self.0.audit(self.0.chain_voters(), &request).await;
        let lacking = answers
            .iter()
            .filter(|(_, it)| matches!(it, Finding::NoLeaves))
            .count();
        for (_, finding) in answers {
            if let Finding::Inclusion { size, leaf, path } = finding
                && size <= applied
                && let Ok(root) = self.own_root_at(size).await
            {
                let proof = Proof { index, size, path };
                if proof.root(leaf) == Some(root) {
                    return Ok(tree_before(&proof).root());
                }
            }
        }
        Err(lacking)
    }

    pub(super) async fn give_inclusion(&self, index: u64, size: u64) -> Result<Finding, Refusal> {
        let (snapshots, (applied, root)) = (Arc::clone(&self.0.out.snapshots), self.root());
        // Peers share the limit on threads with the readers of receipts.
        let permit = Arc::clone(&snapshots.operations.readers)
            .acquire_owned()
            .await;
        let proving = spawn_blocking(move || {
            let (_permit, leaves, size) = (permit, &snapshots.leaves, size.min(applied));
            leaves.checked_path(index, size, leaves.root_at(size, applied, root)?)
        });
        match proving.await.map_err(failed).flatten() {
            Ok((leaf, Proof { size, path, .. })) => Ok(Finding::Inclusion { size, leaf, path }),
            Err(NoProof::Missing) => Ok(Finding::NoLeaves),
            Err(why) => Err(Refusal::NotDone(why.to_string())),
        }
    }

    /// As [`Self::root_at`], without asking other nodes.
    pub(super) fn own_root_at(&self, size: u64) -> BoxFuture<'static, Result<Hash, NoProof>> {
        let out = Arc::clone(&self.0.out);
        let log = self.clone();
        let compute = move || {
            let (applied, root, fork) = log.with_state(|state| {
                let fork = (state.log.applied_index < size).then(|| state.fork());
                (state.log.applied_index, state.log.tree.root(), fork)
            });
            if let Some(fork) = fork {
                return replay(&out.store, fork, size);
            }
            let recent = lock(&out.applied.roots).at(size);
            let leaves = &out.snapshots.leaves;
            let proven = recent.map_or_else(|| leaves.root_at(size, applied, root), Ok);
            proven.or_else(|why| {
                let base = lock(&out.applied.loaded_tree).clone();
                leaves.root_after(base, size, applied, root).ok_or(why)
            })
        };
        Box::pin(async { spawn_blocking(compute).await.map_err(failed)? })
    }
}

fn failed(why: impl ToString) -> NoProof {
    NoProof::Disk(why.to_string())
}

/// Blocks the thread.
fn replay(store: &LogStore, fork: Fork, size: u64) -> Result<Hash, NoProof> {
    let mut state = fork().map_err(failed)?;
    while state.log.applied_index < size {
        let applied = state.log.applied_index;
        let entries = store.read_some(applied..size);
        let entries = entries.map_err(failed)?;
        // The log is too short, or was compacted meanwhile.
        if entries
            .first()
            .is_none_or(|entry| entry.log_id.index != applied)
        {
            return Err(NoProof::NotApplied {
                index: size,
                applied,
            });
        }
        for entry in entries {
            let index = log_index(Some(entry.log_id));
            state.apply(index, &entry.payload).map_err(failed)?;
        }
    }
    Ok(state.log.tree.root())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Mute;
    use crate::merkle::tree::Tree;
    use crate::tests::world::{TIMEOUT, World, eventually, up};
    use std::convert::Infallible;
    use std::ops::Range;

    #[test]
    fn the_proof_of_the_next_leaf_gives_every_earlier_root() {
        let tree = |range: Range<u64>| {
            let mut tree = Tree::default();
            range.for_each(|leaf| tree.push(&[&leaf.to_be_bytes()]));
            tree.root()
        };
        for applied in 1..=34 {
            for size in 0..applied {
                let Ok(proof) = Proof::make(size + 1, applied, |it| Ok::<_, Infallible>(tree(it)));
                assert_eq!(
                    tree_before(&proof).root(),
                    tree(0..size),
                    "{size} of {applied}"
                );
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn an_unapplied_entry_gives_the_leaders_root_and_changes_no_state() {
        let mut world = World::bootstrapped().await;
        world.count(2).await;
        world.agree(2).await;
        let before = world.engine(3).root();
        // Node 3 stores the next entry, and is cut off before it learns that the entry is committed.
        let follower = Log::clone(world.engine(3));
        world.tap(move |_, to, _, answer| {
            let has_entry = log_index(follower.0.out.store.last()) > before.0;
            to == 1 || to == 3 && (answer.is_some() || !has_entry)
        });
        world.engine(1).propose(up(1), TIMEOUT).await.unwrap();
        let (size, root) = world.engine(1).root();
        world.tap(|_, _, _, _| false);
        let dir = world.stop(3).await;
        world.start(3, dir, Mute::Muted).await;

        let log = world.engine(3);
        assert_eq!((log.root(), size), (before, before.0 + 1));
        assert_eq!(log.root_at(size).await, Ok(root));
        assert_eq!(log.root(), before);
        assert!(log.root_at(size + 1).await.is_err());
        world.end().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_root_before_the_snapshot_is_proved_and_edited_leaves_give_none() {
        let mut world = World::bootstrapped().await;
        world.count(1).await;
        let (size, root) = world.engine(1).root();
        world.grow(600).await;
        let snapshots = Arc::clone(&Log::clone(world.engine(1)).0.out.snapshots);
        let has_snapshot = move || log_index(snapshots.last().map(|(id, _)| id)) > size;
        eventually("a later snapshot", has_snapshot).await;
        world.tap(|_, _, _, _| false);
        let dir = world.stop(1).await;
        world.start(1, dir, Mute::Muted).await;
        assert_eq!(world.engine(1).root_at(size).await, Ok(root));

        let dir = world.stop(1).await;
        let file = dir.path().join("leaves");
        let mut leaves = std::fs::read(&file).unwrap();
        leaves[0] ^= 1;
        std::fs::write(&file, leaves).unwrap();
        world.start(1, dir, Mute::Muted).await;
        assert_eq!(world.engine(1).root_at(size).await, Err(NoProof::Missing));
        world.end().await;
    }
}
