//! The packs whose loss the owner has accepted. Reads of them fail instead of waiting.

use super::Volume;
use crate::cipher;
use crate::id::PackId;
use std::collections::BTreeSet;

impl Volume {
    /// Identifies the loss of these packs in an approval. It changes once the approval has been used.
    pub fn loss_digest(&self, packs: &BTreeSet<PackId>) -> [u8; 32] {
        cipher::hash(format!("{packs:?} {:?}", self.losses).as_bytes())
    }

    pub fn accept_loss(&mut self, packs: BTreeSet<PackId>) {
        self.losses.extend(packs);
    }

    pub fn is_loss_accepted(&self, pack: PackId) -> bool {
        self.losses.contains(&pack)
    }
}
