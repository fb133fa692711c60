//! Checks changes of Raft's voter set against this node's own view of the chain, so that a faulty leader can neither
//! add a non-member nor shrink the quorum.
//!
//! The log's own membership counts too. Raft's voters follow it, the chain may have changed since, and an entry that
//! every follower refuses for ever would block the log.

use super::{FenceState, Refusal};
use std::collections::BTreeSet;
use synod_wire::Token;

/// The most uncommitted changes of the voter set in one append. An honest leader sends one or two.
pub(super) const VOTER_SETS_MAX: usize = 8;

/// The local log's voters and members before a change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Before {
    /// This node, and every node of the previous Raft configuration.
    pub known: BTreeSet<Token>,
    /// The previous voters, or `None` if there was no voter set. In joint consensus it is the new set, because a removal
    /// that has begun must finish even if the member has returned.
    pub voted: Option<BTreeSet<Token>>,
    /// The block and the tokens of the log's newest membership.
    pub listed: Option<(u64, BTreeSet<Token>)>,
}

impl Before {
    fn lists(&self, token: &Token) -> Option<bool> {
        self.listed
            .as_ref()
            .map(|(_, tokens)| tokens.contains(token))
    }

    /// Whether leaving this member out would shrink the known quorum.
    fn counts(&self, token: &Token) -> bool {
        self.voted
            .as_ref()
            .is_none_or(|voted| voted.contains(token))
            && self.lists(token) != Some(false)
    }
}

/// A change of the voter set that is neither committed nor stored here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterSets {
    /// Its log index, counted from 1.
    pub index: u64,
    /// One voter set, or the old and the new one in joint consensus.
    pub sets: Vec<BTreeSet<Token>>,
    /// Its voters and learners.
    pub named: BTreeSet<Token>,
    /// The state before the change.
    pub before: Before,
}

impl VoterSets {
    pub(super) fn check_request(&self, standing: &FenceState) -> Result<(), Refusal> {
        let active = |token: &Token| standing.incarnations.contains_key(token);
        let refused = |token: &Token, named| {
            Err(Refusal::UnconfirmedVoters {
                index: self.index,
                token: *token,
                named,
            })
        };
        let may_stand = |token: &Token| {
            active(token)
                || self.before.known.contains(token)
                || self.before.lists(token) == Some(true)
        };
        if let Some(stranger) = self.named.iter().find(|token| !may_stand(token)) {
            return refused(stranger, true);
        }
        let expected = standing
            .seated
            .iter()
            .filter(|token| active(token) && self.before.counts(token));
        for token in expected {
            if self.sets.iter().any(|set| !set.contains(token)) {
                return refused(token, false);
            }
        }
        Ok(())
    }
}
