//! What surrounds a node has to fit together before it says anything: its clock and the chain's, and the text that is measured.

use crate::config::simulator;

/// A block is never later than this beyond a clock that is right.
const CLOCK_BEHIND_MAX_S: u64 = 120;
/// No chain that we know rests so long.
const CLOCK_AHEAD_MAX_S: u64 = 3_600;

/// By how much this machine's clock (`now`) contradicts the chain's newest block, both in unix seconds. Evidence, ballots and trades are judged by time.
pub fn clock_off(block: u64, now: u64, chain_id: u64) -> Option<String> {
    if block > now.saturating_add(CLOCK_BEHIND_MAX_S) {
        return Some(format!("{} s behind", block - now));
    }
    // a development chain may have slept
    let sleeps = chain_id == simulator::DEVELOPMENT_CHAIN;
    let ahead = now.saturating_sub(block);
    (!sleeps && ahead > CLOCK_AHEAD_MAX_S).then(|| format!("{ahead} s ahead"))
}

/// The compose text inside `tcb_info`; what the evidence shows, and what its hash is compared with.
pub(super) fn app_compose(tcb_info: &str) -> Option<String> {
    let json: serde_json::Value = serde_json::from_str(tcb_info).ok()?;
    json.get("app_compose")?.as_str().map(str::to_owned)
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
        let chain = simulator::DEVELOPMENT_CHAIN;
        assert_eq!(off(10 * day, 11 * day, chain), None, "it may have slept");
        assert!(off(10 * day, 9 * day, chain).is_some());
    }
}
