//! A verifying client that gets its answers from the liar, and the check of what it accepts.

use super::Liar;
use crate::history::Property;
use crate::world::world;
use synod_proof::{Checkpoint, SignedCheckpoint};
use synod_wire::{Hash, Token};

#[derive(Default)]
pub struct Checker {
    pub accepted: Vec<Checkpoint>,
}

impl Checker {
    /// The client's nonce is among the first `size` entries of `node`. The liar offers that node's checkpoint and a
    /// forged one, with every signature that it can get.
    pub async fn ask(&mut self, liar: &Liar, node: Token, size: u64) -> Option<()> {
        let genuine = liar.checkpoint_of(node, size).await?;
        let voters = world()
            .replica(node)?
            .store
            .with_state(|state| state.log.voters());
        let mut collected = Vec::new();
        for token in liar.honest().into_iter().filter(|it| {
            world()
                .replica(*it)
                .is_some_and(|it| it.store.root().0 >= size)
        }) {
            if liar.checkpoint_of(token, size).await == Some(genuine) {
                collected.extend(liar.signature_of(token, size).await);
            }
        }
        for checkpoint in [
            Checkpoint {
                root: Hash::ZERO,
                ..genuine
            },
            genuine,
        ] {
            let mut signatures = [&collected[..], &[liar.sign(&checkpoint)]].concat();
            signatures.sort_by_key(|it| it.token);
            let signed = SignedCheckpoint {
                checkpoint,
                voters: voters.clone(),
                signatures,
            };
            // Tokens stand for the pinned processors.
            if voters.len() == world().tokens().len() && signed.verify().is_ok() {
                self.accept(&signed).await;
            }
        }
        Some(())
    }

    /// Some honest signer's log must contain both this answer and the previous one.
    async fn accept(&mut self, signed: &SignedCheckpoint) {
        let (world, new) = (world(), signed.checkpoint);
        let previous = self
            .accepted
            .iter()
            .rfind(|it| it.cold_starts == new.cold_starts)
            .unwrap_or(&new);
        let mut flaw = Some("forged");
        for signer in signed
            .signatures
            .iter()
            .filter(|it| !world.lies(it.token))
            .filter_map(|it| world.replica(it.token))
        {
            let has = async |it: &Checkpoint| signer.store.root_at(it.size).await == Ok(it.root);
            if flaw.is_some() && has(&new).await {
                flaw = (!has(previous).await).then_some("forked");
            }
        }
        if let Some(flaw) = (new.size < previous.size).then_some("stale").or(flaw) {
            world.history.fail(
                Property::OneHistory,
                format!("the answer at entry {} is {flaw}", new.size),
            );
        }
        self.accepted.push(new);
    }
}
