//! The documents of this boot that somebody may still ask for: the one that is registered, the one before it, and those
//! whose registration is under way. The contract says which is which; a transaction whose answer was lost may count.

use std::collections::VecDeque;
use std::sync::Arc;
use synod_attest::{Document, Verdict};
use synod_wire::Hash;

/// Made for registrations that are under way. More only if that many transactions in a row ended without a word.
const OFFERED_MAX: usize = 4;

/// One document for a registration.
#[derive(Clone, Debug)]
pub struct Held {
    /// SHA-256 of the bytes: what the contract keeps.
    pub hash: Hash,
    /// The document's JSON, to the byte.
    pub bytes: Vec<u8>,
    /// The same, read.
    pub document: Document,
    /// Until when it shall be registered, unix seconds.
    pub expires_at: u64,
    /// What this node makes of it itself.
    pub verdict: Verdict,
}

/// See the head of this file.
#[derive(Default)]
pub struct Shelf {
    current: Option<Arc<Held>>,
    former: Option<Arc<Held>>,
    offered: VecDeque<Arc<Held>>,
}

impl Shelf {
    /// Made, and about to be registered.
    pub fn offer(&mut self, held: Arc<Held>) {
        if self.offered.len() == OFFERED_MAX {
            self.offered.pop_front();
        }
        self.offered.push_back(held);
    }

    /// The contract lists it. None = it is not one of ours, or was dropped.
    pub fn adopt(&mut self, hash: Hash) -> Option<Arc<Held>> {
        if let Some(current) = self.current.as_ref().filter(|held| held.hash == hash) {
            return Some(Arc::clone(current));
        }
        let at = self.offered.iter().position(|held| held.hash == hash)?;
        let held = self.offered.remove(at)?;
        self.former = self.current.replace(Arc::clone(&held));
        // what was made before it can no longer be registered after it: the contract wants a later end each time
        self.offered
            .retain(|other| other.expires_at > held.expires_at);
        Some(held)
    }

    /// The registered one.
    pub fn current(&self) -> Option<Arc<Held>> {
        self.current.clone()
    }

    /// Any that somebody may have read of on the chain.
    pub fn find(&self, hash: Hash) -> Option<Arc<Held>> {
        let registered = self.current.iter().chain(&self.former);
        registered
            .chain(&self.offered)
            .find(|held| held.hash == hash)
            .cloned()
    }
}
