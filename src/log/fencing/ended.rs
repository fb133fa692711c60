//! Accepts entries from a leader whose registration has ended. If most voters are sold at once, that leader may hold an
//! entry that no remaining member has, and the next leader needs it.
//!
//! The old leader may not know that it was sold, and go on writing. Its heartbeats are therefore always refused, and
//! its entries half of the time, so that its lease expires and the next leader can ask for votes.

use super::{FenceState, Now, Peer, RequestHead, RequestKind};

/// The old leader's entries are accepted and refused in alternating periods. A period lasts this long, or `TURN_LEASES`
/// leases if that is longer, so that a lease can expire and a vote can follow.
const TURN_MS_MIN: u64 = 1_000;
const TURN_LEASES: u64 = 2;

impl FenceState {
    /// Whether this request carries entries from a removed leader, and they may pass now.
    pub(super) fn inherits(&self, now: Now, from: Peer, head: &RequestHead) -> bool {
        let ended = self.ended.get(&from.token) == Some(&from.incarnation);
        let turn_ms = TURN_MS_MIN.max(self.lease_ms.saturating_mul(TURN_LEASES));
        let its_turn = now.mono_ms / turn_ms % 2 == 1;
        let brings = head.kind == RequestKind::Append && head.brings_entries;
        ended && its_turn && brings && head.term < self.term
    }
}
