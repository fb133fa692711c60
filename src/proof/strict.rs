//! The two rules by which signed answers survive one compromised voter: which signers a client needs, and when a
//! voter may sign under a list of voters. `docs/design/compromised-node.md` has the argument, and
//! `tests/model/signing/` checks it with these functions.

use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The signers that a client needs: more than (n + 1) / 2, so that any two such sets share two voters.
pub fn quorum(voters: usize) -> usize {
    (voters.div_ceil(2) + 1).max(3)
}

/// As many other voters as a majority has, or all of them.
pub fn confirmations_needed(voters: usize) -> usize {
    voters.saturating_sub(1).min(voters / 2 + 1)
}

/// Why an answer would not survive a compromised voter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "to survive a compromised node it needs {needed} signers with strict-signing on different processors, and has \
     {found}"
)]
pub struct TooFewStrictSigners {
    pub needed: usize,
    pub found: usize,
}

/// Checks the signers that are among the contract's `current` voters. Each comes with its processor, and with whether
/// its measured file has `strict-signing`. `listed` is the number of voters that the checkpoint names.
pub fn check_signers<P: Ord>(
    signers: impl IntoIterator<Item = (P, bool)>,
    current: usize,
    listed: usize,
) -> Result<(), TooFewStrictSigners> {
    let strict = signers.into_iter().filter(|(_, is_strict)| *is_strict);
    let found = BTreeSet::from_iter(strict.map(|(processor, _)| processor)).len();
    let needed = quorum(current.max(listed));
    match found >= needed {
        true => Ok(()),
        false => Err(TooFewStrictSigners { needed, found }),
    }
}

/// Whether a voter can tell that its log contains every checkpoint that it has helped to sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Memory {
    /// It can, and it signs under this list of voters.
    Intact,
    /// It has restarted, and the others have not confirmed its log.
    Lost,
    /// It can, but it is confirmed only under an earlier list. Releases up to 0.5.0 ignore such an answer.
    Earlier,
}

/// What a session knows when it wants to sign under the list of voters in its newest checkpoint.
pub struct Claim<'a, V> {
    pub own: V,
    /// The sessions that the checkpoint lists.
    pub voters: &'a [V],
    pub past: Past<'a, V>,
    /// Whether its log contains the anchor, as of a view of the chain that is no older than the list.
    pub has_anchor: bool,
    /// Whether its log has counted a cold start since the list began.
    pub is_counted: bool,
}

/// What a session remembers.
pub enum Past<'a, V> {
    /// It has never been confirmed.
    Nothing,
    /// It has signed, and then installed a snapshot that it cannot relate to its earlier log.
    Forgotten {
        /// It has seen voters on the chain that replace these, and may have signed under them.
        has_seen_later_list: bool,
    },
    /// The list under which it was confirmed, and those that followed, without the newest.
    Lists(&'a [Vec<V>]),
    /// It remembers its history, but a snapshot hides some of the lists.
    History,
}

impl<V: PartialEq> Claim<'_, V> {
    /// Whether the session may sign from now on. `reports` come from the other voters that have the same checkpoint.
    pub fn is_confirmed(&self, reports: &[(V, Memory)]) -> bool {
        self.closes_earlier_lists(reports)
            || self.has_witnesses(reports)
            || self.is_counted && self.could_start_cold(reports)
    }

    /// Whether counting a cold start would confirm the session. The anchor then keeps the count from repeating.
    pub fn could_start_cold(&self, reports: &[(V, Memory)]) -> bool {
        // A session that has forgotten may have signed anchors under this list, and its view of the chain may lack them.
        let has_forgotten = matches!(self.past, Past::Forgotten { .. });
        self.has_anchor && !has_forgotten && 2 * (reports.len() + 1) > self.voters.len()
    }

    /// A majority of each earlier list has moved on, so the rest of that list can never satisfy a client again.
    fn closes_earlier_lists(&self, reports: &[(V, Memory)]) -> bool {
        let Past::Lists(lists) = self.past else {
            return false;
        };
        let remembers = |voter: &&V| {
            let is_reporter = |it: &(V, Memory)| it.0 == **voter && it.1 != Memory::Lost;
            **voter == self.own || reports.iter().any(is_reporter)
        };
        let is_closed = |list: &Vec<V>| {
            list.iter().filter(remembers).count() >= confirmations_needed(list.len())
        };
        self.has_anchor && lists.iter().all(is_closed)
    }

    /// Two voters, and so an honest one, sign under this list already, and a majority remembers this history.
    fn has_witnesses(&self, reports: &[(V, Memory)]) -> bool {
        let count = |memory| reports.iter().filter(|it| it.1 == memory).count();
        let (intact, others) = (count(Memory::Intact), self.voters.len().saturating_sub(1));
        let needed = match self.past {
            Past::Nothing => confirmations_needed(self.voters.len()),
            Past::Forgotten {
                has_seen_later_list: true,
            } => return false,
            // It may have been part of the majority that closed this list.
            Past::Forgotten { .. } => quorum(self.voters.len()).min(others),
            Past::Lists(_) | Past::History => self.voters.len() / 2,
        };
        intact >= others.min(2) && intact + count(Memory::Earlier) >= needed
    }
}
