//! Limits the anchors and the reads of the chain that applications can cause. It has no clock and does no I/O.
//!
//! Any application can use the first half of the allowance, in anchors and in gas. The second half is divided equally,
//! so that one application's crash loop does not delay another's failover.

use std::collections::BTreeMap;
use synod_wire::Address;

/// So many requested anchors can follow each other without a pause.
const BURST: u64 = 16;
/// The gas for requested anchors, a quarter of the daily budget, refills in this time.
const GAS_REFILL_MS: u64 = 6 * 3_600_000;
/// The pause between two reads of the chain doubles between these, while a requested anchor is missing.
const READ_PAUSE_MIN_MS: u64 = 500;
const READ_PAUSE_MAX_MS: u64 = 30_000;

/// The applications that a requested anchor would serve.
pub(super) struct Demand {
    /// The number of applications that have a share.
    shares: u64,
    /// Those of them that wait.
    waiting: Vec<Address>,
    /// What is left of the gas for requested anchors.
    gas_percent: u64,
}

impl Demand {
    /// `requests` has each application's last requested index.
    pub(super) fn new(requests: &[(Address, u64)], anchored: u64, gas_percent: u64) -> Self {
        let waiting = requests.iter().filter(|(_, index)| *index > anchored);
        Self {
            shares: requests.len() as u64,
            waiting: waiting.map(|(app, _)| *app).collect(),
            gas_percent,
        }
    }

    /// Whether there is nobody else to reserve anything for.
    fn is_alone(&self) -> bool {
        self.shares <= 1 && self.waiting.len() as u64 == self.shares
    }
}

/// When one application's share is full again, in anchors and in gas.
#[derive(Clone, Copy, Default)]
struct Share {
    anchors_at: u64,
    gas_at: u64,
}

/// Times are monotonic milliseconds.
#[derive(Default)]
pub(super) struct Requests {
    interval_ms: u64,
    /// When the whole burst is available again.
    refilled_at: u64,
    /// The shares that are not full.
    shares: BTreeMap<Address, Share>,
    /// The anchor's size while it was too small, the next read, and the pause after that.
    reads: Option<(u64, u64, u64)>,
}

impl Requests {
    pub(super) fn new(interval_ms: u64) -> Self {
        Self {
            interval_ms,
            ..Self::default()
        }
    }

    /// The burst and the interval of one share.
    fn share(&self, demand: &Demand) -> (u64, u64) {
        let parts = 2 * demand.shares.max(1);
        ((BURST / parts).max(1), parts * self.interval_ms)
    }

    pub(super) fn allows(&self, now: u64, demand: &Demand) -> bool {
        let has_anchor = |burst: u64| self.refilled_at <= now + (burst - 1) * self.interval_ms;
        let (has_common_anchor, has_common_gas) = (has_anchor(BURST / 2), demand.gas_percent > 50);
        let (burst, interval_ms) = self.share(demand);
        let is_covered = |app| {
            let share = self.shares.get(app).copied().unwrap_or_default();
            (has_common_anchor || share.anchors_at <= now + (burst - 1) * interval_ms)
                && (has_common_gas || share.gas_at < now + GAS_REFILL_MS)
        };
        let may_spend = has_common_anchor && has_common_gas
            || demand.is_alone()
            || demand.waiting.iter().any(is_covered);
        may_spend && has_anchor(BURST) && demand.gas_percent > 0
    }

    /// Counts a mined anchor, after which `gas_percent` is left. An empty share owes at most its last anchor, so it
    /// refills once a crash loop has ended.
    pub(super) fn charge(&mut self, now: u64, demand: &Demand, gas_percent: u64) {
        self.refilled_at = self.refilled_at.max(now) + self.interval_ms;
        self.shares
            .retain(|_, it| it.anchors_at.max(it.gas_at) > now);
        let (burst, interval_ms) = self.share(demand);
        let cost_percent = demand.gas_percent.saturating_sub(gas_percent);
        let cost_ms = GAS_REFILL_MS / 50 * cost_percent * demand.shares;
        for app in &demand.waiting {
            let share = self.shares.entry(*app).or_default();
            share.anchors_at =
                share.anchors_at.clamp(now, now + (burst - 1) * interval_ms) + interval_ms;
            share.gas_at = share.gas_at.clamp(now, now + GAS_REFILL_MS) + cost_ms;
        }
    }

    /// Whether to read the chain now, for an anchor that will replace the one of this size. An idle node reads rarely.
    pub(super) fn should_read(&mut self, now: u64, anchored: u64) -> bool {
        let known = self.reads.filter(|(size, ..)| *size == anchored);
        let first = (anchored, now + READ_PAUSE_MIN_MS, READ_PAUSE_MIN_MS);
        let (_, due, pause_ms) = self.reads.insert(known.unwrap_or(first));
        let is_due = now >= *due;
        if is_due {
            *pause_ms = READ_PAUSE_MAX_MS.min(2 * *pause_ms);
            *due = now + *pause_ms;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn demand(app: u8, shares: u8) -> Demand {
        let requests = (0..shares).map(|it| (Address([it; 20]), u64::from(it == app)));
        Demand::new(&Vec::from_iter(requests), 0, 100)
    }

    fn grants(requests: &mut Requests, now: u64, demand: &Demand) -> bool {
        let is_allowed = requests.allows(now, demand);
        if is_allowed {
            requests.charge(now, demand, 100);
        }
        is_allowed
    }

    #[test]
    fn crash_loops_leave_an_application_its_share_within_the_same_total() {
        for shares in 2..=8 {
            let (mut requests, mut sent) = (Requests::new(10), 0);
            for now in 0..1_000 {
                // The last of them has no namespace, and so no share.
                for app in 1..=shares {
                    while grants(&mut requests, now, &demand(app, shares)) {
                        sent += 1;
                    }
                }
                let own = match now {
                    0 => 8 / shares,
                    _ => u8::from(now % (20 * u64::from(shares)) == 0),
                };
                for _ in 0..own {
                    assert!(
                        grants(&mut requests, now, &demand(0, shares)),
                        "{shares} at {now}"
                    );
                    sent += 1;
                }
                assert!(
                    (BURST / 2..=BURST).contains(&(sent - now / 10)),
                    "{sent} at {now}"
                );
            }
        }
    }

    #[test]
    fn a_crash_loop_leaves_gas_for_the_others() {
        for cost in [1, 10, 25, 29, 45] {
            let (mut requests, mut left) = (Requests::new(900_000), 100);
            let with = |app, gas_percent| Demand {
                gas_percent,
                ..demand(app, 2)
            };
            for now in (0..2_000).map(|step| step * GAS_REFILL_MS / 100) {
                while requests.allows(now, &with(1, left)) {
                    requests.charge(now, &with(1, left), left - cost);
                    left -= cost;
                }
                assert!(requests.allows(now, &with(0, left)), "{cost} at {now}");
                assert!(!requests.allows(now, &with(0, 0)));
                left = (left + 1).min(100);
            }
        }
    }

    #[test]
    fn a_burst_is_followed_by_one_anchor_in_each_interval() {
        let (mut requests, mut sent) = (Requests::new(100), Vec::new());
        for now in (0..300).chain(1_000_000..1_000_050) {
            if grants(&mut requests, now, &demand(0, 1)) {
                sent.push(now);
            }
        }
        let expected = (0..BURST).chain([100, 200]);
        assert_eq!(
            sent,
            Vec::from_iter(expected.chain(1_000_000..1_000_000 + BURST))
        );
    }

    #[test]
    fn reads_back_off_until_another_anchor_is_mined() {
        let mut requests = Requests::new(100);
        let mut reads = |from: u64, anchored| {
            Vec::from_iter((from..from + 4_000).filter(|now| requests.should_read(*now, anchored)))
        };
        assert_eq!(reads(0, 7), [500, 1_500, 3_500]);
        assert_eq!(reads(4_000, 7), [7_500]);
        assert_eq!(reads(8_000, 9), [8_500, 9_500, 11_500]);
    }
}
