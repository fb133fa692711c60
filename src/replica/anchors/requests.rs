//! Limits the anchors and the reads of the chain that applications can cause. It has no clock and does no I/O.
//!
//! Any application can use the first half of the allowance, in anchors and in gas. The second half is divided equally,
//! so that one application's crash loop does not delay another's failover.

use std::collections::BTreeMap;
use synod_wire::Address;

/// So many requested anchors can follow each other without a pause.
const BURST: u64 = 16;
/// The pause between two reads of the chain doubles between these, while a requested anchor is missing.
const READ_PAUSE_MIN_MS: u64 = 500;
const READ_PAUSE_MAX_MS: u64 = 30_000;

/// The applications that a requested anchor would serve.
pub(super) struct Demand {
    /// The number of applications that have a share.
    shares: u64,
    /// Those of them that wait.
    waiting: Vec<Address>,
}

impl Demand {
    /// `requests` has each application's last requested index.
    pub(super) fn new(requests: &[(Address, u64)], anchored: u64) -> Self {
        let waiting = requests.iter().filter(|(_, index)| *index > anchored);
        Self {
            shares: requests.len() as u64,
            waiting: waiting.map(|(app, _)| *app).collect(),
        }
    }

    /// Whether there is nobody else to reserve anything for.
    fn is_alone(&self) -> bool {
        self.shares <= 1 && self.waiting.len() as u64 == self.shares
    }
}

/// Times are monotonic milliseconds.
#[derive(Default)]
pub(super) struct Requests {
    interval_ms: u64,
    /// When the whole burst is available again.
    refilled_at: u64,
    /// The same for each share that has been used.
    shares_refilled_at: BTreeMap<Address, u64>,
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

    /// `gas_percent` is what is left of the gas for requested anchors.
    pub(super) fn allows(&self, now: u64, demand: &Demand, gas_percent: u64) -> bool {
        let (share_burst, share_interval_ms) = self.share(demand);
        let has_share = |app| {
            let refilled_at = self.shares_refilled_at.get(app);
            refilled_at.is_none_or(|at| *at <= now + (share_burst - 1) * share_interval_ms)
        };
        let (burst, kept_percent) = match demand.is_alone() || demand.waiting.iter().any(has_share)
        {
            true => (BURST, 0),
            false => (BURST / 2, 50),
        };
        self.refilled_at <= now + (burst - 1) * self.interval_ms && gas_percent > kept_percent
    }

    /// Counts a mined anchor. An empty share runs up no debt, so it refills once a crash loop has ended.
    pub(super) fn charge(&mut self, now: u64, demand: &Demand) {
        self.refilled_at = self.refilled_at.max(now) + self.interval_ms;
        self.shares_refilled_at.retain(|_, at| *at > now);
        let (burst, interval_ms) = self.share(demand);
        for app in &demand.waiting {
            let at = self.shares_refilled_at.entry(*app).or_insert(now);
            *at = (*at + interval_ms).min(now + burst * interval_ms);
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
        Demand::new(&Vec::from_iter(requests), 0)
    }

    fn grants(requests: &mut Requests, now: u64, demand: &Demand, gas_percent: u64) -> bool {
        let is_allowed = requests.allows(now, demand, gas_percent);
        if is_allowed {
            requests.charge(now, demand);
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
                    while grants(&mut requests, now, &demand(app, shares), 100) {
                        sent += 1;
                    }
                }
                let own = match now {
                    0 => 8 / shares,
                    _ => u8::from(now % (20 * u64::from(shares)) == 0),
                };
                for _ in 0..own {
                    assert!(
                        grants(&mut requests, now, &demand(0, shares), 100),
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
        let (mut requests, mut gas_percent) = (Requests::new(10), 100);
        while grants(&mut requests, 0, &demand(1, 4), gas_percent) {
            gas_percent -= 20;
        }
        assert_eq!(gas_percent, 40);
        assert!(requests.allows(0, &demand(0, 4), 1) && !requests.allows(0, &demand(0, 4), 0));
    }

    #[test]
    fn a_burst_is_followed_by_one_anchor_in_each_interval() {
        let (mut requests, mut sent) = (Requests::new(100), Vec::new());
        for now in (0..300).chain(1_000_000..1_000_050) {
            if grants(&mut requests, now, &demand(0, 1), 100) {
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
