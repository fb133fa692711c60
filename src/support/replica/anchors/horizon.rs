//! Finds the log size below which no anchor can appear any more, so that older Merkle leaves can be pruned.
//!
//! Anybody can send any signed checkpoint that is newer than the current anchor, and a reorganisation can bring an
//! earlier anchor back. So the limit is an anchor that has been on chain for some time.

use synod_wire::Term;

/// An anchor, as this node saw it at one moment.
#[derive(Clone, Copy)]
pub(super) struct Sighting {
    pub recovery_term: Term,
    pub size: u64,
    /// Monotonic. The host controls this clock and the RPC endpoint the block's, so both have to advance.
    pub local_ms: u64,
    pub block_s: u64,
}

pub(super) struct Horizon {
    final_after_s: u64,
    size: u64,
    /// The anchor that becomes final next.
    next: Option<Sighting>,
}

impl Horizon {
    pub(super) fn new(final_after_s: u64) -> Self {
        Self {
            final_after_s,
            size: 0,
            next: None,
        }
    }

    /// Takes the contract's anchor, and the recovery term and size of the applied log. Returns the limit.
    pub(super) fn observe(
        &mut self,
        anchor: Option<Sighting>,
        (recovery_term, applied): (Term, u64),
    ) -> u64 {
        // Sizes from different recovery terms cannot be compared.
        let anchor = anchor.filter(|it| it.recovery_term == recovery_term);
        let follows = |next: Sighting| {
            anchor.is_some_and(|it| it.recovery_term == next.recovery_term && it.size >= next.size)
        };
        if !self.next.is_some_and(follows) {
            (self.size, self.next) = (0, anchor);
        }
        if let Some((now, next)) = anchor.zip(self.next) {
            let local_s = now.local_ms.saturating_sub(next.local_ms) / 1_000;
            if local_s.min(now.block_s.saturating_sub(next.block_s)) >= self.final_after_s {
                (self.size, self.next) = (next.size, anchor);
            }
        }
        // A recovery can continue from the end of this log, and be anchored there.
        self.size.min(applied)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: (Term, u64) = (Term(0), 1_000);

    fn seen(size: u64, local_s: u64, block_s: u64) -> Option<Sighting> {
        let (recovery_term, local_ms) = (Term(0), local_s * 1_000);
        Some(Sighting {
            recovery_term,
            size,
            local_ms,
            block_s,
        })
    }

    #[test]
    fn an_anchor_is_final_only_by_both_clocks() {
        for (local_s, block_s, limit) in [(59, 999, 0), (999, 59, 0), (60, 60, 10)] {
            let mut horizon = Horizon::new(60);
            assert_eq!(horizon.observe(seen(10, 0, 0), LOG), 0);
            assert_eq!(horizon.observe(seen(20, local_s, block_s), LOG), limit);
        }
    }

    #[test]
    fn a_reorganisation_restarts_the_wait() {
        for earlier in [None, seen(10, 30, 30)] {
            let mut horizon = Horizon::new(60);
            horizon.observe(seen(20, 0, 0), LOG);
            horizon.observe(earlier, LOG);
            assert_eq!(horizon.observe(seen(30, 60, 60), LOG), 0);
        }
    }

    #[test]
    fn the_anchor_of_an_abandoned_log_allows_nothing_after_the_recovery() {
        let mut horizon = Horizon::new(60);
        horizon.observe(seen(5_000, 0, 0), LOG);
        assert_eq!(horizon.observe(seen(5_000, 60, 60), LOG), LOG.1);
        for time in [61, 999] {
            assert_eq!(
                horizon.observe(seen(5_000, time, time), (Term(7), 9_000)),
                0
            );
        }
    }
}
