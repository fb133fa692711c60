//! What a leader calls committed is not judged again: a majority judged it when it was new, and of yesterday's rosters and clocks nobody can say any more
//! what was right. But the leader alone says so, and one whose TEE is broken would say it of what it has just written: a roster with keys of its own, which
//! then sign everybody's trades, or a time in a hundred years. Rule: it is believed as far as a majority of the voters can have it.

use super::{Mute, Standing};
use std::collections::BTreeSet;
use synod_wire::Token;

impl Standing {
    /// The highest index that may be committed in each of these voter sets. Whoever is not heard, or is muted, may have more than we know: so a member that
    /// comes back late gets the log from a leader that has only its word to offer. `own`: who we are, and what is committed here.
    pub(crate) fn committed_at_most(
        &self,
        voters: &[BTreeSet<Token>],
        leader: Token,
        own: (Token, u64),
    ) -> u64 {
        let can_have = |token: &Token| match self.committed.get(token) {
            _ if *token == leader => u64::MAX,
            _ if *token == own.0 && self.mute == Mute::Unmuted => own.1,
            Some(said) => *said,
            None => u64::MAX,
        };
        let most = |set: &BTreeSet<Token>| {
            let mut all: Vec<u64> = set.iter().map(can_have).collect();
            all.sort_unstable_by(|a, b| b.cmp(a));
            // so many and one more are a majority
            all.get(set.len() / 2).copied().unwrap_or(u64::MAX)
        };
        voters.iter().map(most).min().unwrap_or(u64::MAX)
    }
}
