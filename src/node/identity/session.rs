//! The session key, which changes when a running node registers again.

use crate::lock;
use std::sync::{Arc, Mutex};
use synod_wire::{Member, SessionKey};

/// The key that signs now. It is empty while the node starts.
#[derive(Default)]
pub(crate) struct CurrentSession(Mutex<Option<Arc<SessionKey>>>);

impl CurrentSession {
    pub(crate) fn get(&self) -> Option<Arc<SessionKey>> {
        lock(&self.0).clone()
    }

    pub(crate) fn set(&self, key: Arc<SessionKey>) {
        *lock(&self.0) = Some(key);
    }
}

/// A key that this process is trying to register.
pub(crate) struct NextSession {
    pub key: Arc<SessionKey>,
    /// Gives the key to everything outside the driver.
    pub activate: Box<dyn FnOnce(&Member) + Send>,
}

/// Lets the driver tell this process's new registration from a clone's, even if the receipt is lost.
#[derive(Clone, Default)]
pub(crate) struct PendingSession(Arc<Mutex<Option<NextSession>>>);

impl PendingSession {
    /// Call this before the transaction is signed.
    pub(crate) fn set(&self, next: NextSession) {
        *lock(&self.0) = Some(next);
    }

    pub(crate) fn take_if_listed(&self, own: &Member) -> Option<NextSession> {
        lock(&self.0).take_if(|next| next.key.public() == own.session)
    }
}
