//! Compares the log with the anchor, limits pruning by it, and sends the next one.

use super::{DEADLINE, Driver};
use crate::chain::Anchored;
use crate::horizon::Sighting;
use crate::scheduler::sleep_ms;
use crate::verifier::Question;
use synod_cluster::AnchorCheck;

impl Driver {
    pub(super) fn check_anchor(&mut self, raft: &synod_log::Status) {
        let Some(interval_ms) = self.world.config.anchor_interval_ms else {
            return self.replica.store.allow_pruning(u64::MAX);
        };
        let (log, world, now) = (self.replica.store.clone(), self.world.clone(), self.now());
        let (recovery_term, applied) =
            log.read_local(|state| (state.log.recovery_term(), state.log.applied_index));
        let check = self.anchor.map_or(AnchorCheck::Passed, |anchor| {
            let is_pruned =
                anchor.recovery_term == recovery_term && anchor.size < log.pruned_leaves();
            let is_current = world
                .chain
                .anchor
                .get()
                .is_some_and(|it| it.size == anchor.size);
            assert!(!(is_current && is_pruned), "the anchor's leaves are pruned");
            let asked = Question {
                size: anchor.size,
                root: anchor.root,
                mined_in: anchor.mined_in,
                recovery_term,
                lacks_recovery: log.read_local(|state| {
                    state
                        .log
                        .contradicts_recovery(anchor.size, anchor.recovery_term)
                }),
                may_replay: self.cluster.needs_anchor_check(),
            };
            log.require_root_at(asked.needed_root());
            self.verifier
                .check(now, asked, raft, |size| log.root_at(size))
        });
        self.cluster.set_anchor_check(check);
        let seen = self.anchor.map(|anchor| Sighting {
            recovery_term: anchor.recovery_term,
            size: anchor.size,
            local_ms: now,
            block_s: self.view.block.time,
        });
        if matches!(check, AnchorCheck::Passed | AnchorCheck::Unproven(_)) {
            log.allow_pruning(self.horizon.observe(seen, (recovery_term, applied)));
        }
        if !self.cluster.in_office() || check != AnchorCheck::Passed {
            return;
        }
        self.background("anchor", async move {
            if let Ok(signed) = log.checkpoint(log.root().0, DEADLINE).await {
                let (chain, new) = (&world.chain, signed.checkpoint);
                let mined_in = chain.mine().await.view.term;
                if !chain.drops_anchors.get()
                    && chain.anchor.get().is_none_or(|old| old.size < new.size)
                {
                    chain.anchor.set(Some(Anchored {
                        size: new.size,
                        root: new.root,
                        recovery_term: new.recovery_term,
                        mined_in,
                    }));
                }
            }
            sleep_ms(interval_ms).await;
        });
    }
}
