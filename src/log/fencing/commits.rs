//! Limits how far a leader's commit index is believed. Committed entries are not checked again, because nobody can
//! confirm an old membership or time. A compromised leader could exploit that by calling its own new entry committed,
//! such as a membership with its own keys. So the index counts only as far as a majority of the voters can have it.

use super::{FenceState, Mute};
use std::collections::BTreeSet;
use synod_wire::Token;

impl FenceState {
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
