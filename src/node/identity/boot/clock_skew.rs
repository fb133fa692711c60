//! Compares this machine's clock with the chain's. Evidence, ballots and trades all expire by time.

use crate::config::DEVELOPMENT_CHAIN;

/// The most that a block may be ahead of a correct clock.
const CLOCK_BEHIND_MAX_S: u64 = 120;
/// Longer than any known chain goes without a block.
const CLOCK_AHEAD_MAX_S: u64 = 3_600;

/// Describes the skew between `now` and the time of the newest block, both in Unix seconds, if it is too large.
pub fn clock_off(block: u64, now: u64, chain_id: u64) -> Option<String> {
    if block > now.saturating_add(CLOCK_BEHIND_MAX_S) {
        return Some(format!("{} s behind", block - now));
    }
    // A development chain makes no blocks while it is idle.
    let sleeps = chain_id == DEVELOPMENT_CHAIN;
    let ahead = now.saturating_sub(block);
    (!sleeps && ahead > CLOCK_AHEAD_MAX_S).then(|| format!("{ahead} s ahead"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_contradicts_the_chain_is_named_with_the_difference() {
        let off = |block, now, chain| clock_off(block, now, chain);
        let day = 86_400;
        assert_eq!(off(10 * day, 10 * day, 1), None);
        assert_eq!(off(10 * day + CLOCK_BEHIND_MAX_S, 10 * day, 1), None);
        assert_eq!(off(10 * day, 9 * day, 1).as_deref(), Some("86400 s behind"));
        assert_eq!(off(10 * day, 11 * day, 1).as_deref(), Some("86400 s ahead"));
        let chain = DEVELOPMENT_CHAIN;
        assert_eq!(off(10 * day, 11 * day, chain), None, "it may have slept");
        assert!(off(10 * day, 9 * day, chain).is_some());
    }
}
