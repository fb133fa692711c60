//! Collects the voters' signatures of this node's newest snapshot in the background, and serves them. Every node does
//! so, because the voter that a later transfer misses is often the leader of today.

use super::Inner;
use crate::format::level::FeatureLevel;
use crate::format::rpc::{Response, Rpc, SnapshotSignatures};
use crate::format::snapshot::SnapshotId;
use crate::format::types::log_index;
use crate::snapshot::signatures::{Verified, digest, verify};
use crate::util::lock;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Weak;
use std::time::Duration;
use synod_wire::{Hash, Token};
use tokio::time::sleep;

/// The first pause while signatures are missing. It doubles each time.
const RETRY_MIN: Duration = Duration::from_millis(25);
const RETRY_MAX: Duration = Duration::from_secs(5);

/// Starts again for each new snapshot and each change of the voters' keys, until the log is closed or dropped.
pub(super) async fn collect(log: Weak<Inner>) {
    let Some(inner) = log.upgrade() else { return };
    let (mut snapshots, mut closed) = (inner.out.snapshots.subscribe(), inner.closed.subscribe());
    let mut keys = inner.out.fence.voter_keys.subscribe();
    drop(inner);
    loop {
        let count = snapshots.borrow_and_update().count;
        let collecting = async {
            let mut pause = RETRY_MIN;
            while let Some(log) = log.upgrade() {
                if log.collect_signatures(count).await {
                    break;
                }
                drop(log);
                sleep(pause).await;
                pause = RETRY_MAX.min(pause * 2);
            }
            std::future::pending().await
        };
        let goes_on = tokio::select! {
            biased;
            _ = closed.wait_for(|closed| *closed) => false,
            changed = snapshots.changed() => changed.is_ok(),
            changed = keys.changed() => changed.is_ok(),
            never = collecting => never,
        };
        if !goes_on {
            return;
        }
    }
}

impl Inner {
    /// Asks each voter whose signature is missing. Returns `true` if there is nothing left to do.
    async fn collect_signatures(&self, count: u64) -> bool {
        let (snapshots, keys) = (&self.out.snapshots, self.out.fence.voter_keys());
        let Some(file) = snapshots.newest() else {
            return true;
        };
        let is_raised = self.log_state(|state| state.level >= FeatureLevel::V2);
        let Some(log_id) = self.out.applied.log_id.get().filter(|_| is_raised) else {
            // A received file is published just before its state is applied.
            return *self.out.applied.index.borrow() >= file.id.index;
        };
        let own = file.id;
        lock(&snapshots.signatures).keep(file, count);
        self.hold_for_signed_snapshots();
        let missing = || {
            let mut signatures = lock(&snapshots.signatures);
            let signers = signatures.at(own.index).map(|it| it.signers(&keys));
            let mut missing: BTreeSet<Token> = keys.keys().copied().collect();
            missing.retain(|it| {
                *it != self.token && signers.as_ref().is_some_and(|all| !all.contains(it))
            });
            missing
        };
        self.signatures_at(own.index);
        let ask = |token| self.ask_signatures(token, *log_id, own.index);
        let mut answers: FuturesUnordered<_> = missing().into_iter().map(ask).collect();
        let mut dissent = BTreeMap::<[u8; 32], BTreeSet<Token>>::new();
        while let Some(answer) = answers.next().await {
            let Some((id, verified)) = answer else {
                continue;
            };
            if id != own {
                let signers = dissent.entry(id.hash.0).or_default();
                signers.extend(verified.keys());
                if 2 * signers.len() > keys.len() {
                    self.stop_as_altered(own);
                    return true;
                }
            } else if let Some(record) = lock(&snapshots.signatures).at(own.index) {
                record.signatures.extend(verified);
            }
            self.signatures_at(own.index);
            self.hold_for_signed_snapshots();
        }
        missing().is_empty() || self.ensure_running().is_err()
    }

    fn stop_as_altered(&self, own: SnapshotId) {
        let why = format!(
            "this node's snapshot at entry {} differs from the one that a majority has signed, so it has stopped participating. Check that a quorum of the other nodes is healthy. Then stop this node, move the folder `log` out of its data directory, and start it again. Keep that folder: it may hold writes that the other nodes lack",
            own.index
        );
        tracing::error!(%why, "Raft is stopping on this node");
        self.stop_taking_part(why);
    }

    /// A peer's snapshot at `index`, with those of its signatures that the chain's keys have made.
    pub(super) async fn ask_signatures(
        &self,
        peer: Token,
        log_id: Hash,
        index: u64,
    ) -> Option<(SnapshotId, Verified)> {
        let (out, rpc) = (&self.out, Rpc::SnapshotSignatures(index));
        let term = out.fence.read(|state| (state.term, state.block));
        let answer = out.call(peer, term, None, rpc, out.peers.timeout(peer.0));
        match answer.await {
            Ok(Response::SnapshotSignatures(Some(list))) if list.id.index == index => {
                let keys = out.fence.voter_keys();
                Some((list.id, verify((self.cluster, log_id), &list, &keys)))
            }
            Ok(_) | Err(_) => None,
        }
    }

    /// The signatures of this node's snapshot at `index`. It adds its own, once, if it may.
    pub(super) fn signatures_at(&self, index: u64) -> Option<SnapshotSignatures> {
        let (session, log_id) = (
            &self.signing_keys().ok()?.session,
            self.out.applied.log_id.get()?,
        );
        let keys = self.out.fence.voter_keys();
        let mut signatures = lock(&self.out.snapshots.signatures);
        let record = signatures.at(index)?;
        let is_signed = |(key, _): &(_, _)| *key == session.public();
        if !record.signatures.get(&self.token).is_some_and(is_signed)
            && record.may_sign(self.token, &keys)
        {
            let signature = session.sign_compact(&digest(self.cluster, *log_id, record.id));
            let own = (session.public(), signature.into());
            record.signatures.insert(self.token, own);
        }
        let all = record.signatures.iter();
        Some(SnapshotSignatures {
            id: record.id,
            signatures: all.map(|(token, (_, it))| (*token, *it)).collect(),
        })
    }

    /// Releases the signed files that are no longer useful, and all of them on a full disk. Returns the index up to which
    /// the others allow compaction.
    pub(super) fn hold_for_signed_snapshots(&self) -> u64 {
        let out = &self.out;
        let first = match out.store.space().full() {
            Some(_) => out.snapshots.subscribe().borrow().last,
            None => log_index(out.store.purged()),
        };
        let (count, keys) = (
            out.snapshots.subscribe().borrow().count,
            out.fence.voter_keys(),
        );
        let held = lock(&out.snapshots.signatures).prune(first, count, self.token, &keys);
        held.unwrap_or(u64::MAX)
    }
}
