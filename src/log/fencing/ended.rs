//! Handles the entries of a leader whose registration has ended. If most voters are sold at once, that leader may hold
//! an entry that no remaining member has. The next leader therefore accepts the entries that it still holds.
//!
//! It may not know that it was sold, if its RPC endpoint is silent, and write on for its clients. That must not keep it in office: no heartbeat of it passes, and
//! half of the time nothing at all. Then its lease ends, and whoever is to lead asks the others for their votes.

use super::{Head, Kind, Now, Peer, Standing};

/// So long its entries pass, and so long they do not, or for so many leases if that is longer: one has to end, and a vote to follow.
const TURN_MS_MIN: u64 = 1_000;
const TURN_LEASES: u64 = 2;

impl Standing {
    /// Does this request bring us what we are to lead with?
    pub(super) fn inherits(&self, now: Now, from: Peer, head: &Head) -> bool {
        let ended = self.ended.get(&from.token) == Some(&from.incarnation);
        let turn_ms = TURN_MS_MIN.max(self.lease_ms.saturating_mul(TURN_LEASES));
        let its_turn = now.mono_ms / turn_ms % 2 == 1;
        let brings = head.kind == Kind::Append && head.brings_entries;
        ended && its_turn && brings && head.term < self.term
    }
}
