//! Intel's TCB updates: when a platform becomes out of date, and how long a policy still admits it.
//!
//! Intel publishes a new TCB level as *early* collateral, and makes it *standard* about a year later. From then on,
//! platforms below that level are `OutOfDate`. Every date here comes from Intel's signed collateral, never from the
//! moment at which a verifier first saw it. So a restart changes no deadline.

const DAY_S: u64 = 86_400;
/// From a TCB level's date until it becomes standard. Level 2025-08-13 became standard on 2026-08-13.
const ENFORCEMENT_DELAY_S: u64 = 365 * DAY_S;
/// The longest interval between two of Intel's TDX TCB recoveries was 245 days (2024-03-13 to 2024-11-13).
///
/// Intel moves the date of an up-to-date level forward at each recovery. A successor that is later than this has been
/// moved, so it no longer says when the level below it was demoted, and must not start a second grace period.
const RECOVERY_INTERVAL_MAX_S: u64 = 250 * DAY_S;

/// An out-of-date TCB level of one component: the platform, the TDX module or the quoting enclave.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outdated {
    /// Its `tcbDate`, in Unix seconds.
    pub(crate) date: u64,
    /// The earliest later `tcbDate` among the component's levels.
    pub(crate) successor: Option<u64>,
}

impl Outdated {
    /// When standard collateral demotes the level.
    pub(crate) fn demoted_at(self) -> Option<u64> {
        let next = |date: &u64| date.saturating_sub(self.date) <= RECOVERY_INTERVAL_MAX_S;
        let successor = self.successor.filter(next)?;
        Some(successor.saturating_add(ENFORCEMENT_DELAY_S))
    }

    /// The last second of the grace period. A period of a year or more outlasts Intel's delay by itself, and counts
    /// from the level's own date.
    fn grace_end(self, grace_s: u64) -> u64 {
        let short = (1..ENFORCEMENT_DELAY_S).contains(&grace_s);
        let start = self.demoted_at().filter(|_| short).unwrap_or(self.date);
        start.saturating_add(grace_s)
    }
}

/// The last second at which every outdated component is within its grace period. `None` if nothing is outdated.
pub(crate) fn grace_end(outdated: &[Outdated], grace_s: u64) -> Option<u64> {
    outdated.iter().map(|level| level.grace_end(grace_s)).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATE: u64 = 1_000 * DAY_S;

    fn end_in_days(successor_after_days: Option<u64>, grace_days: u64) -> u64 {
        let level = Outdated {
            date: DATE,
            successor: successor_after_days.map(|days| DATE + days * DAY_S),
        };
        (level.grace_end(grace_days * DAY_S) - DATE) / DAY_S
    }

    #[test]
    fn a_short_grace_period_counts_from_the_demotion() {
        assert_eq!(end_in_days(Some(91), 30), 91 + 365 + 30);
        assert_eq!(end_in_days(Some(250), 1), 250 + 365 + 1);
    }

    #[test]
    fn zero_and_a_year_or_more_count_from_the_levels_own_date() {
        assert_eq!(end_in_days(Some(91), 0), 0);
        assert_eq!(end_in_days(Some(91), 365), 365);
        assert_eq!(end_in_days(Some(91), 500), 500);
    }

    #[test]
    fn a_missing_or_redated_successor_starts_no_new_grace_period() {
        assert_eq!(end_in_days(None, 30), 30);
        assert_eq!(end_in_days(Some(251), 30), 30);
    }
}
