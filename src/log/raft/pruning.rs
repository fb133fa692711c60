//! Decides which Merkle leaves a node keeps, and prunes the others. `docs/design/leaves.md` lists their readers.

use super::{Inner, Log};
use crate::format::level::FeatureLevel;
use crate::format::types::log_index;
use crate::merkle::tree::Tree;
use crate::runtime::spawn_blocking;
use crate::util::lock;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use synod_wire::Token;
use tokio::sync::watch;

/// The leaves of this many entries before the newest snapshot are always kept: 64 MiB.
const WINDOW: u64 = 1 << 21;
/// Stored operations keep their leaves for this many windows. Entries without operations would never displace them.
const RECEIPT_WINDOWS: u64 = 8;
/// A voter may have applied this many entries since its last heartbeat.
const PIN_LEN: u64 = 1 << 14;
/// A long file is hashed in steps of this many leaves, so that proofs and a shutdown do not wait for all of it.
const STEP_LEN: usize = 1 << 18;

#[derive(Default)]
pub(super) struct Pruning {
    pub allowed: watch::Sender<u64>,
    /// Replaces [`WINDOW`] in tests and demonstrations.
    window: Mutex<Option<u64>>,
    /// The applied index in each voter's last heartbeat.
    heard: Mutex<BTreeMap<Token, u64>>,
}

impl Pruning {
    pub(super) fn hear(&self, from: Token, applied: u64, voters: &[Token]) {
        let mut heard = lock(&self.heard);
        heard.retain(|token, _| voters.contains(token));
        heard.insert(from, applied);
    }

    pub(super) fn window(&self) -> u64 {
        lock(&self.window).unwrap_or(WINDOW)
    }
}

impl Log {
    /// Allows the log to prune the Merkle leaves of its first `size` entries, from feature level 3 on. It still keeps
    /// recent ones, and [`Self::root_at`] works from `size` on. Without this call, a log prunes nothing.
    pub fn allow_pruning(&self, size: u64) {
        let allowed = &self.0.pruning.allowed;
        allowed.send_if_modified(|allowed| std::mem::replace(allowed, size) != size);
    }

    /// Names the size at which the log must be compared with an anchor, if any. The log then fetches leaves only from
    /// members that have not pruned beyond it, and a backup without them does not count as having its leaves.
    pub fn require_root_at(&self, size: Option<u64>) {
        let leaves = &self.0.out.snapshots.leaves;
        leaves.set_base_max(size.unwrap_or(u64::MAX));
    }

    /// Sets for how many entries the Merkle leaves are kept.
    pub fn set_leaf_window(&self, entries: u64) {
        *lock(&self.0.pruning.window) = Some(entries);
    }

    /// The number of leaves that have been pruned.
    #[cfg(any(test, all(feature = "simulation", debug_assertions)))]
    pub fn pruned_leaves(&self) -> u64 {
        self.0.out.snapshots.leaves.pruned()
    }
}

impl Inner {
    /// The index of the newest durable snapshot, from which a restart continues.
    pub(super) fn snapshot_index(&self) -> u64 {
        log_index(self.out.snapshots.last().map(|(last, _)| last))
    }

    /// The number of leaves that no reader needs, if there are any.
    async fn prunable(&self) -> Option<u64> {
        let (snapshot, window) = (self.snapshot_index(), self.pruning.window());
        let limit = snapshot
            .saturating_sub(window)
            .min(*self.pruning.allowed.borrow());
        if limit == 0 || self.out.level() < FeatureLevel::V3 {
            return None;
        }
        let operations = Arc::clone(&self.out.snapshots.operations);
        let oldest = spawn_blocking(move || operations.oldest_stored())
            .await
            .ok()?;
        let unused = oldest.unwrap_or(u64::MAX).saturating_sub(1);
        Some(limit.min(unused.max(snapshot.saturating_sub(RECEIPT_WINDOWS * window))))
    }

    /// With strict signing, a voter that returns must prove the root at which it left.
    fn pins(&self) -> Vec<Range<u64>> {
        if lock(&self.strict).is_none() {
            return Vec::new();
        }
        let len = PIN_LEN.min(self.pruning.window());
        let heard = lock(&self.pruning.heard);
        heard
            .values()
            .map(|at| *at..at.saturating_add(len))
            .collect()
    }

    /// Prunes once that frees a third of the file, because the rest has to be copied.
    pub(super) async fn prune_leaves(&self) -> Result<(), String> {
        let Some(upto) = self.prunable().await else {
            return Ok(());
        };
        let pruned = self.on_disk(|leaves| Ok(leaves.view()?.pruned())).await?;
        let (size, root) = self.log_state(|state| (state.applied_index, state.tree.root()));
        if upto >= size || 2 * upto.saturating_sub(pruned) < size - upto {
            return Ok(());
        }
        for end in (pruned..size).step_by(STEP_LEN).skip(1) {
            self.on_disk(move |leaves| leaves.hash_ahead(end)).await?;
        }
        if *self.pruning.allowed.borrow() < upto {
            return Ok(());
        }
        let pins = self.pins();
        self.on_disk(move |leaves| leaves.prune(upto, size, root, &pins))
            .await?;
        tracing::info!("pruned the Merkle leaves of the first {upto} entries");
        Ok(())
    }

    /// Stops waiting for the leaves of this tree once they would be pruned, because no node may have them. Returns
    /// whether the leaves are complete now.
    pub(super) async fn outgrow_missing_leaves(&self, missing: Tree) -> bool {
        let size = missing.size();
        if self.prunable().await < Some(size) {
            return false;
        }
        let rebased = self.on_disk(move |leaves| {
            leaves.rebase(missing, size)?;
            leaves.complete(size)
        });
        rebased.await == Ok(true)
    }
}
