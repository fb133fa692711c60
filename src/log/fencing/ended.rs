//! Accepts entries from a leader whose registration has ended. If most voters are sold at once, that leader may hold an
//! entry that no remaining member has, and the next leader needs it.
//!
//! The old leader may not know that it was sold, and go on writing. Its heartbeats are therefore always refused, and
//! its entries half of the time, so that its lease expires and the next leader can ask for votes.

use super::{FenceState, Now, Peer, RequestHead, RequestKind};

/// So long its entries pass, and so long they do not, or for so many leases if that is longer: one has to end, and a vote to follow.
const TURN_MS_MIN: u64 = 1_000;
const TURN_LEASES: u64 = 2;

impl FenceState {
    /// Does this request bring us what we are to lead with?
    pub(super) fn inherits(&self, now: Now, from: Peer, head: &RequestHead) -> bool {
        let ended = self.ended.get(&from.token) == Some(&from.incarnation);
        let turn_ms = TURN_MS_MIN.max(self.lease_ms.saturating_mul(TURN_LEASES));
        let its_turn = now.mono_ms / turn_ms % 2 == 1;
        let brings = head.kind == RequestKind::Append && head.brings_entries;
        ended && its_turn && brings && head.term < self.term
    }
}
