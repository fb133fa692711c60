//! Limits how far a leader's commit index is believed. Committed entries are not checked again, because nobody can
//! confirm an old membership or time. A compromised leader could exploit that by calling its own new entry committed,
//! such as a membership with its own keys. So the index counts only as far as a majority of the voters can have it.

use super::{FenceState, Mute};
use std::collections::BTreeSet;
use synod_wire::Token;

impl FenceState {
    /// The highest index that can be committed in all these voter sets. A silent or recovering voter may have any
    /// index, so a late member can catch up from the leader alone. `own` is this node's token and commit index.
    pub(crate) fn committed_at_most(
        &self,
        voters: &[BTreeSet<Token>],
        leader: Token,
        own: (Token, u64),
    ) -> u64 {
        let can_have = |token: &Token| match self.committed.get(token) {
            _ if *token == leader => u64::MAX,
            _ if *token == own.0 && self.mute == Mute::Unmuted => own.1,
            Some(reported) => *reported,
            None => u64::MAX,
        };
        let most = |set: &BTreeSet<Token>| {
            let mut all: Vec<u64> = set.iter().map(can_have).collect();
            all.sort_unstable_by(|a, b| b.cmp(a));
            // The highest index that a majority can have.
            all.get(set.len() / 2).copied().unwrap_or(u64::MAX)
        };
        voters.iter().map(most).min().unwrap_or(u64::MAX)
    }
}
