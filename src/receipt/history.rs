//! Who the contract's voters were at the time of a checkpoint.

use std::ops::Range;
use synod_proof::Voter;

/// How far log time may be from another clock. It also covers the delay between a change in the log and on chain.
pub const CLOCK_SKEW_S: u64 = 600;

/// The time for which one boot of a node was a voter of the contract.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoterPeriod {
    voter: Voter,
    seconds: Range<u64>,
}

impl VoterPeriod {
    /// Both are block times in Unix seconds. A current voter has no `until`.
    pub fn new(voter: Voter, from: u64, until: Option<u64>) -> Self {
        let seconds = from..until.unwrap_or(u64::MAX);
        Self { voter, seconds }
    }
}

/// Each set of voters that the contract had around this time.
pub(crate) fn voters_around(
    periods: &[VoterPeriod],
    time_s: u64,
) -> impl Iterator<Item = Vec<Voter>> {
    let first = time_s.saturating_sub(CLOCK_SKEW_S);
    let window = first..=time_s.saturating_add(CLOCK_SKEW_S);
    let changes = periods
        .iter()
        .flat_map(|it| [it.seconds.start, it.seconds.end]);
    let moments = changes.filter(move |at| window.contains(at)).chain([first]);
    moments.map(|at| {
        let seated = periods.iter().filter(|it| it.seconds.contains(&at));
        seated.map(|it| it.voter).collect()
    })
}
