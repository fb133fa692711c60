//! The evidence that peers may still ask for: the registered document, the one before it, and those with a pending
//! registration. Only the contract says which is registered, because a transaction may be mined although its receipt
//! was lost.

use std::collections::VecDeque;
use std::sync::Arc;
use synod_attest::{Document, Verdict};
use synod_wire::Hash;

/// Exceeded only if that many transactions in a row have an unknown outcome.
const PENDING_MAX: usize = 4;

/// One document for a registration.
#[derive(Clone, Debug)]
pub struct Held {
    /// SHA-256 of `bytes`, which the contract stores.
    pub hash: Hash,
    /// The document's exact JSON.
    pub bytes: Vec<u8>,
    /// The parsed document.
    pub document: Document,
    /// The expiry to register, in Unix seconds.
    pub expires_at: u64,
    /// This node's own verdict on it.
    pub verdict: Verdict,
}

#[derive(Default)]
pub(super) struct EvidenceStore {
    pub current: Option<Arc<Held>>,
    previous: Option<Arc<Held>>,
    pending: VecDeque<Arc<Held>>,
}

impl EvidenceStore {
    pub(super) fn add(&mut self, held: Arc<Held>) {
        if self.pending.len() == PENDING_MAX {
            self.pending.pop_front();
        }
        self.pending.push_back(held);
    }

    pub(super) fn adopt(&mut self, hash: Hash) -> Option<Arc<Held>> {
        if let Some(current) = self.current.as_ref().filter(|held| held.hash == hash) {
            return Some(Arc::clone(current));
        }
        let at = self.pending.iter().position(|held| held.hash == hash)?;
        let held = self.pending.remove(at)?;
        self.previous = self.current.replace(Arc::clone(&held));
        // The contract requires a later expiry each time, so older documents can no longer be registered.
        self.pending
            .retain(|other| other.expires_at > held.expires_at);
        Some(held)
    }

    pub(super) fn find(&self, hash: Hash) -> Option<Arc<Held>> {
        let registered = self.current.iter().chain(&self.previous);
        registered
            .chain(&self.pending)
            .find(|held| held.hash == hash)
            .cloned()
    }
}
