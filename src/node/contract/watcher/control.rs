//! The state that the driver and the watcher share: reasons to poll the chain, and the age of the driver's view.

use super::anchors::AnchorReads;
use super::schedule::{IDLE_MS, Reason};
use crate::config::{Config, DEVELOPMENT_CHAIN};
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_net::links::Links;
use synod_wire::{BlockRef, Hash};
use tokio::sync::{Notify, watch};

/// A view is recent enough for a ballot for this long after a poll. Ballots last at least 15 s of block time.
const FRESH: Duration = Duration::from_secs(5);
const HANDSHAKES_EVERY: Duration = Duration::from_millis(200);
/// Handshakes fail for these reasons when the peer has a registration that this node has not seen.
const UNKNOWN_PEER: [&str; 3] = ["unknown_sender", "incarnation", "pin"];

/// The default is for a development chain, which is polled at a fixed, fast rate.
#[derive(Default)]
pub(crate) struct PollControl {
    /// Interval of routine polls on a chain where requests are scarce.
    pub(super) idle_ms: Option<u64>,
    /// Blocks that must follow a membership change.
    pub(super) confirmations: u64,
    pub anchors: AnchorReads,
    pub members: Arc<Notify>,
    pub unknown_peers: Arc<Notify>,
    pub(super) concern: watch::Sender<Option<Reason>>,
    /// The block that a poll last found to be the newest, and when.
    newest: watch::Sender<Option<(Hash, Instant)>>,
}

impl PollControl {
    pub(crate) fn new(config: &Config, anchors: AnchorReads) -> Self {
        let idle_ms = match config.chain_id {
            // A development chain costs nothing to poll, so a short `--stale-after` is enforced promptly.
            DEVELOPMENT_CHAIN => config.stale_after.map(|stale| {
                u64::try_from(stale.as_millis() / 2).map_or(IDLE_MS, |ms| ms.min(IDLE_MS))
            }),
            _ => Some(IDLE_MS),
        };
        Self {
            idle_ms,
            confirmations: config.confirmations,
            anchors,
            ..Self::default()
        }
    }

    pub(crate) fn is_frugal(&self) -> bool {
        self.idle_ms.is_some()
    }

    /// Asks for one poll, on behalf of this node or an admitted member.
    pub(crate) fn ask(&self) {
        self.members.notify_one();
    }

    pub(crate) fn set_concern(&self, concern: Option<Reason>) {
        self.concern
            .send_if_modified(|known| std::mem::replace(known, concern) != concern);
    }

    /// A poll has just found this block to be the newest.
    pub(super) fn confirm(&self, block: BlockRef) {
        self.newest.send_replace(Some((block.hash, Instant::now())));
    }

    /// Whether a view of this block is too old to derive or check a ballot's deadline.
    pub(crate) fn is_outdated(&self, block: Hash) -> bool {
        let newest = *self.newest.borrow();
        self.is_frugal() && newest.is_none_or(|(hash, at)| hash != block || at.elapsed() > FRESH)
    }

    /// Turns handshakes of unknown registrations into hints. Without UDP, they are the only sign of a new or restarted
    /// peer. Runs until it is aborted.
    pub(crate) async fn follow_handshakes(self: Arc<Self>, links: Links) {
        let mut known = 0;
        loop {
            tokio::time::sleep(HANDSHAKES_EVERY).await;
            let refused = links.stats().refused;
            let unknown = refused.iter().filter(|(why, _)| UNKNOWN_PEER.contains(why));
            let count: u64 = unknown.map(|(_, count)| *count).sum();
            if std::mem::replace(&mut known, count) != count {
                self.unknown_peers.notify_one();
            }
        }
    }
}
