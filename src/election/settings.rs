//! The timing of failure detection and elections. Timeouts affect only how often elections happen, never safety.

/// All in milliseconds unless the name says otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The interval between heartbeats.
    pub heartbeat_ms: u64,
    /// Silence until SUSPECTED.
    pub suspect_ms: u64,
    /// Silence until FAILED.
    pub fail_ms: u64,
    /// How long the first election waits for a founder that has registered but sent nothing yet.
    pub founder_wait_ms: u64,
    /// How long a node waits for OK after ELECTION. The wait for COORDINATOR includes twice this time.
    pub ok_wait_ms: u64,
    /// How long a candidate waits for a quorum of ballots.
    pub gather_ms: u64,
    /// How long a candidate waits for its `elect` transaction.
    pub submit_ms: u64,
    /// The time that a winner has from its election to its first append. At least five leases are allowed.
    pub leadership_grace_ms: u64,
    /// A cold start begins after this long without an up-to-date majority.
    pub cold_start_wait_ms: u64,
    /// The least time between two elections that operators force. At least twice the wait for OK and ballots applies.
    pub call_interval_ms: u64,
    /// A higher id takes over from a healthy leader after being alive for this long. `None` disables that.
    pub preempt_after_ms: Option<u64>,
    /// The interval between a recovering node's JOINs.
    pub join_ms: u64,
    /// The number of JOINs that are sent at boot, even if one is answered.
    pub join_copies: u32,
    /// The interval at which elections and transfers take their next step.
    pub act_ms: u64,
    /// A ballot expires this many seconds after the time of the newest known block. The maximum is 60.
    pub ballot_ttl_s: u64,
}

impl Settings {
    /// For one machine or one network segment: detection in 0.8 s.
    pub fn lan() -> Self {
        Self {
            heartbeat_ms: 100,
            suspect_ms: 400,
            fail_ms: 800,
            founder_wait_ms: 5_000,
            ok_wait_ms: 200,
            gather_ms: 1_000,
            submit_ms: 5_000,
            leadership_grace_ms: 2_500,
            cold_start_wait_ms: 2_000,
            call_interval_ms: 5_000,
            preempt_after_ms: Some(30_000),
            join_ms: 300,
            join_copies: 3,
            act_ms: 20,
            ballot_ttl_s: 15,
        }
    }

    /// Slow timings: a heartbeat every 2 s, SUSPECTED after 10 s, FAILED after 20 s, and a wait of 5 s for OK.
    pub fn seed() -> Self {
        Self {
            heartbeat_ms: 2_000,
            suspect_ms: 10_000,
            fail_ms: 20_000,
            founder_wait_ms: 30_000,
            ok_wait_ms: 5_000,
            gather_ms: 10_000,
            submit_ms: 30_000,
            leadership_grace_ms: 30_000,
            cold_start_wait_ms: 30_000,
            call_interval_ms: 30_000,
            join_ms: 3_000,
            ballot_ttl_s: 60,
            ..Self::lan()
        }
    }

    /// The interval of Raft's own heartbeat timer: half of the node's interval, from 50 to 500 ms.
    pub fn raft_heartbeat_ms(&self) -> u64 {
        (self.heartbeat_ms / 2).clamp(50, 500)
    }

    /// How long a leader may write, and its followers refuse votes: four of those intervals, plus 100 ms for load.
    pub fn lease_ms(&self) -> u64 {
        4 * self.raft_heartbeat_ms() + 100
    }

    /// The time that a winner has to become leader. The previous leader's lease must expire within it, which takes two
    /// periods of two leases if that leader was removed and keeps writing (`src/log/fencing/ended.rs`).
    pub(crate) fn grace_ms(&self) -> u64 {
        self.leadership_grace_ms.max(5 * self.lease_ms())
    }

    /// Every rule that these settings break.
    pub fn faults(&self) -> Vec<SettingsFault> {
        let mut faults = Vec::new();
        let mut need = |holds: bool, rule: &'static str, found: String| {
            if !holds {
                faults.push(SettingsFault { rule, found });
            }
        };
        let Self {
            heartbeat_ms,
            suspect_ms,
            fail_ms,
            ..
        } = *self;
        need(
            heartbeat_ms >= 10,
            "the heartbeat interval must be at least 0.01 s",
            format!("{heartbeat_ms} ms"),
        );
        need(
            suspect_ms >= 2 * heartbeat_ms,
            "the heartbeat timeout must be at least twice the interval",
            format!("timeout {suspect_ms} ms, interval {heartbeat_ms} ms"),
        );
        need(
            fail_ms > suspect_ms,
            "the FAILED timeout must be longer than the SUSPECTED timeout",
            format!("{fail_ms} ms, {suspect_ms} ms"),
        );
        need(
            self.ok_wait_ms >= 10,
            "the election timeout must be at least 0.01 s",
            format!("{} ms", self.ok_wait_ms),
        );
        need(
            (1..=60).contains(&self.ballot_ttl_s),
            "a ballot must be valid for 1 to 60 s",
            format!("{} s", self.ballot_ttl_s),
        );
        faults
    }
}

/// A rule that the settings break.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SettingsFault {
    /// What must hold.
    pub rule: &'static str,
    /// What was found.
    pub found: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn raft_timings_and_the_grace_period_follow_the_heartbeat_interval() {
        let of = |heartbeat_ms| {
            let it = Settings {
                heartbeat_ms,
                ..Settings::lan()
            };
            (it.raft_heartbeat_ms(), it.lease_ms(), it.grace_ms())
        };
        assert_eq!([of(10), of(100)], [(50, 300, 2_500); 2]);
        assert_eq!(of(400), (200, 900, 4_500));
        assert_eq!([of(1_000), of(86_400_000)], [(500, 2_100, 10_500); 2]);
    }
}
