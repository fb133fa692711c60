//! Timing of the detector and of elections. No timeout decides safety; they only decide how often we
//! elect, so short ones are safe.

/// All in milliseconds unless the name says otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Between two heartbeats.
    pub heartbeat_ms: u64,
    /// Silence until SUSPECTED.
    pub suspect_ms: u64,
    /// Silence until FAILED.
    pub fail_ms: u64,
    /// Before the first election: wait so long for a founder that has registered and was not heard yet.
    pub founder_wait_ms: u64,
    /// Wait for OK after ELECTION; COORDINATOR after twice that.
    pub ok_wait_ms: u64,
    /// Wait for a quorum of ballots.
    pub gather_ms: u64,
    /// Wait for our own `elect` transaction.
    pub submit_ms: u64,
    /// A new leader's time from the contract's word to its first append; five leases at least.
    pub office_grace_ms: u64,
    /// No unmuted majority for this long: the cluster starts cold.
    pub cold_start_wait_ms: u64,
    /// Between two elections that people force; at least twice the wait for OK and ballots.
    pub call_interval_ms: u64,
    /// A member with a higher id that was well for so long takes over from a healthy leader; none: nobody does, unless asked.
    pub preempt_after_ms: Option<u64>,
    /// Between two JOINs of a muted node.
    pub join_ms: u64,
    /// JOINs at boot, whatever the answers.
    pub join_copies: u32,
    /// Between two looks at what should be done.
    pub act_ms: u64,
    /// Ballots run out this many seconds of block time after the newest block known; at most 60.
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
            office_grace_ms: 2_500,
            cold_start_wait_ms: 2_000,
            call_interval_ms: 5_000,
            preempt_after_ms: Some(30_000),
            join_ms: 300,
            join_copies: 3,
            act_ms: 20,
            ballot_ttl_s: 15,
        }
    }

    /// The prototype's own figures: 2 s, 10 s, 20 s, 5 s.
    pub fn seed() -> Self {
        Self {
            heartbeat_ms: 2_000,
            suspect_ms: 10_000,
            fail_ms: 20_000,
            founder_wait_ms: 30_000,
            ok_wait_ms: 5_000,
            gather_ms: 10_000,
            submit_ms: 30_000,
            office_grace_ms: 30_000,
            cold_start_wait_ms: 30_000,
            call_interval_ms: 30_000,
            join_ms: 3_000,
            ballot_ttl_s: 60,
            ..Self::lan()
        }
    }

    /// Time between two Raft heartbeats: half of the node's interval, from 50 to 500 ms.
    pub fn engine_heartbeat_ms(&self) -> u64 {
        (self.heartbeat_ms / 2).clamp(50, 500)
    }

    /// So long after a heartbeat its leader may write, and its followers vote for nobody else: four beats, and 100 ms for a busy machine.
    pub fn lease_ms(&self) -> u64 {
        4 * self.engine_heartbeat_ms() + 100
    }

    /// A winner's time for its office, in which the lease of the one before has to end, too; if that one was sold and writes on, after two turns of two
    /// leases each (`gate/ended.rs` of `counter`).
    pub(crate) fn grace_ms(&self) -> u64 {
        self.office_grace_ms.max(5 * self.lease_ms())
    }

    /// Every contradiction, not only the first.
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

/// Two settings that contradict each other.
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
    fn the_engine_is_as_patient_as_heartbeats_are_seldom_and_a_winner_outlasts_its_lease() {
        let of = |heartbeat_ms| {
            let it = Settings {
                heartbeat_ms,
                ..Settings::lan()
            };
            (it.engine_heartbeat_ms(), it.lease_ms(), it.grace_ms())
        };
        assert_eq!([of(10), of(100)], [(50, 300, 2_500); 2]);
        assert_eq!(of(400), (200, 900, 4_500));
        assert_eq!([of(1_000), of(86_400_000)], [(500, 2_100, 10_500); 2]);
    }
}
