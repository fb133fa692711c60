//! What a node remembers between the requests of an undo. It runs one undo at a time, and a restart forgets it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_api::types::UndoProgress;
use synod_kv::UndoStep;
use synod_kv::undo::Scope;
use synod_log::runtime;
use tokio::time::{Instant, sleep_until};

/// The values to write are dropped this long after the last request.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(15 * 60);
/// A client that writes sends its next request within this time.
const ABANDONED_AFTER: Duration = Duration::from_secs(30);

/// The SHA-256 of a ticket. Comparing hashes reveals nothing through its timing.
pub(crate) type TicketHash = [u8; 32];

/// What the owner has signed.
pub(crate) struct Approved {
    pub ticket: TicketHash,
    /// The step that uses up the signature.
    pub first: UndoStep,
    pub sha256: [u8; 32],
    pub scope: Scope,
}

/// The writes that the node has shown.
pub(crate) struct Shown {
    pub ticket: TicketHash,
    pub steps: VecDeque<UndoStep>,
    pub progress: UndoProgress,
    pub used_at: Instant,
}

#[derive(Default)]
pub(crate) struct Undo {
    pub approved: Mutex<Option<Approved>>,
    pub shown: Arc<tokio::sync::Mutex<Option<Shown>>>,
}

impl Undo {
    /// Whether a client is in the middle of its writes, which a new undo would end.
    pub(crate) fn is_writing(&self) -> bool {
        let is_active = |it: &Shown| {
            it.steps.front().is_some_and(|next| next.batch > 1)
                && it.used_at.elapsed() < ABANDONED_AFTER
        };
        self.shown
            .try_lock()
            .map_or(true, |it| it.as_ref().is_some_and(is_active))
    }

    /// Keeps the writes until they have been idle for [`IDLE_MAX`].
    pub(crate) async fn keep(&self, shown: Shown) {
        let (ticket, mut used_at, slot) = (shown.ticket, shown.used_at, Arc::clone(&self.shown));
        *slot.lock().await = Some(shown);
        runtime::spawn(async move {
            loop {
                sleep_until(used_at + IDLE_MAX).await;
                let mut slot = slot.lock().await;
                slot.take_if(|it| it.used_at.elapsed() >= IDLE_MAX);
                match slot.as_ref().filter(|it| it.ticket == ticket) {
                    Some(shown) => used_at = shown.used_at,
                    None => return,
                }
            }
        });
    }
}
