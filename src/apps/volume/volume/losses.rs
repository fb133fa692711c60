//! Packs whose loss the owner has accepted. Reads of those fail, and reads of other missing packs wait.

use super::Volume;
use crate::cipher;
use crate::id::PackId;
use crate::image::encode;
use std::collections::BTreeSet;

/// Bounds the metadata in a record to about 120 kB. Beyond it, earlier approvals end.
const ACCEPTED_MAX: usize = 4_096;

impl Volume {
    /// What the owner signs to accept the loss of these packs. It changes when the approval takes effect.
    pub fn loss_digest(&self, packs: &BTreeSet<PackId>) -> [u8; 32] {
        cipher::hash(&encode(&(self.id, self.metadata.decisions, packs)))
    }

    /// Takes a snapshot, and accepts the loss once its root is in the bucket. A program may destroy data after an error.
    pub fn accept_loss(&mut self, packs: BTreeSet<PackId>) {
        match &mut self.approved_loss {
            Some((_, approved)) => approved.extend(packs),
            None => self.approved_loss = Some((self.request_snapshot(), packs)),
        }
    }

    pub fn has_accepted_losses(&self) -> bool {
        !self.metadata.accepted_losses.is_empty()
    }

    pub fn is_loss_accepted(&self, pack: PackId) -> bool {
        self.metadata.accepted_losses.contains(&pack)
    }

    /// Completes [`Self::accept_loss`] if the newest checkpoint, which must be published, is its snapshot.
    pub(super) fn complete_loss(&mut self) {
        let published = self.checkpoint_number();
        if let Some((_, packs)) = self
            .approved_loss
            .take_if(|(number, _)| *number <= published)
        {
            let accepted = &mut self.metadata.accepted_losses;
            if accepted.len() + packs.len() > ACCEPTED_MAX {
                accepted.clear();
            }
            accepted.extend(packs.into_iter().take(ACCEPTED_MAX));
            self.leave_checkpoint();
        }
    }

    /// Ends the approval for all packs. The caller commits the metadata.
    pub(crate) fn forget_losses(&mut self) {
        self.metadata.accepted_losses.clear();
    }

    /// Ends the approval for a pack that is whole again or no longer needed.
    pub(crate) fn forget_loss(&mut self, pack: PackId) {
        if self.metadata.accepted_losses.remove(&pack) {
            self.commit_metadata();
        }
    }
}
