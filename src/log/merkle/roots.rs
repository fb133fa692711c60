//! Detects divergence. Each member's heartbeats carry its applied index and Merkle root. Different roots at one index
//! mean a faulty disk, memory or program, and the majority is taken to be right.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use synod_wire::{Hash, Token};

/// Own roots that are remembered: members may be so many entries apart and be compared all the same.
const RECENT_LEN_MAX: usize = 4_096;

/// Who differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// This member's log is not ours at this index; said again after some thousand entries.
    Theirs(Token, u64),
    /// So many of the voters differ from us that we are wrong.
    Ours(u64),
}

/// Our newest roots, and who differs.
#[derive(Default)]
pub struct Roots {
    recent: VecDeque<(u64, Hash)>,
    differ: BTreeSet<Token>,
    /// What each has said of a place that we had not reached.
    ahead: BTreeMap<Token, (u64, Hash)>,
    /// Where each was named last: whoever is right and wrong in turns is not named each time.
    named: BTreeMap<Token, u64>,
}

impl Roots {
    /// A whole state is in force, up to `index`.
    pub fn installed(&mut self, index: u64, root: Hash) {
        self.recent.clear();
        self.recent.push_back((index, root));
    }

    /// We have applied up to `index`.
    pub fn applied(&mut self, index: u64, root: Hash) {
        if self.recent.len() == RECENT_LEN_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((index, root));
    }

    /// This node's root at a recent index.
    pub fn at(&self, index: u64) -> Option<Hash> {
        let place = self
            .recent
            .binary_search_by_key(&index, |(index, _)| *index);
        Some(self.recent.get(place.ok()?)?.1)
    }

    /// One of the `voters`, of whom we are one too, says what its root at `index` is.
    pub fn hear(
        &mut self,
        from: Token,
        index: u64,
        root: Hash,
        voters: &[Token],
    ) -> Option<Difference> {
        self.differ.retain(|token| voters.contains(token));
        self.named.retain(|token, _| voters.contains(token));
        self.ahead.retain(|token, _| voters.contains(token));
        let (index, root) = self.reached(from, (index, root))?;
        if self.at(index)? == root {
            self.differ.remove(&from);
            return None;
        }
        self.differ.insert(from);
        if 2 * self.differ.len() > voters.len() {
            return Some(Difference::Ours(index));
        }
        let named = self.named.get(&from);
        if named.is_some_and(|named| index < named.saturating_add(RECENT_LEN_MAX as u64)) {
            return None;
        }
        self.named.insert(from, index);
        Some(Difference::Theirs(from, index))
    }

    /// Its newest word about a place that we have reached. Under load others are always ahead, so one word of each waits for us.
    fn reached(&mut self, from: Token, said: (u64, Hash)) -> Option<(u64, Hash)> {
        let (applied, _) = *self.recent.back()?;
        let earlier = self.ahead.remove(&from).unwrap_or(said);
        if said.0 <= applied {
            return Some(said);
        }
        let is_reached = earlier.0 <= applied;
        let waits = if is_reached { said } else { earlier.min(said) };
        self.ahead.insert(from, waits);
        is_reached.then_some(earlier)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TWO: Token = Token(2);
    const THREE: Token = Token(3);
    const ALL: [Token; 3] = [Token(1), TWO, THREE];
    const SAME: Hash = Hash([1; 32]);
    const OTHER: Hash = Hash([2; 32]);

    fn ours() -> Roots {
        let mut roots = Roots::default();
        (1..=5_000).for_each(|index| roots.applied(index, SAME));
        roots
    }

    #[test]
    fn one_that_differs_is_named_and_a_majority_that_does_is_right() {
        let mut roots = ours();
        assert_eq!(roots.hear(TWO, 4_999, SAME, &ALL), None);
        let named = Some(Difference::Theirs(THREE, 4_998));
        assert_eq!(roots.hear(THREE, 4_998, OTHER, &ALL), named);
        for root in [OTHER, SAME, OTHER] {
            assert_eq!(roots.hear(THREE, 5_000, root, &ALL), None, "it was named");
        }
        let wrong = Some(Difference::Ours(5_000));
        assert_eq!(roots.hear(TWO, 5_000, OTHER, &ALL), wrong);
    }

    #[test]
    fn whoever_always_lags_compares_when_he_has_come_so_far() {
        let mut roots = ours();
        for (from, index) in [(TWO, 5_001), (THREE, 5_001), (TWO, 5_002)] {
            assert_eq!(roots.hear(from, index, OTHER, &ALL), None);
        }
        roots.applied(5_001, SAME);
        let named = Some(Difference::Theirs(TWO, 5_001));
        assert_eq!(roots.hear(TWO, 5_003, OTHER, &ALL), named);
        let wrong = Some(Difference::Ours(5_001));
        assert_eq!(roots.hear(THREE, 5_003, OTHER, &ALL), wrong);
    }

    #[test]
    fn whoever_votes_no_more_counts_no_more() {
        let mut roots = ours();
        assert!(roots.hear(THREE, 5_000, OTHER, &ALL).is_some());
        let (four, now) = (Token(4), [Token(1), TWO, Token(4)]);
        let named = Some(Difference::Theirs(four, 5_000));
        assert_eq!(roots.hear(four, 5_000, OTHER, &now), named, "one of three");
    }

    #[test]
    fn what_we_have_not_applied_or_not_any_more_at_hand_is_not_compared() {
        let mut roots = ours();
        for index in [0, 904, 5_001, u64::MAX] {
            assert_eq!(roots.hear(TWO, index, OTHER, &ALL), None, "{index}");
        }
        assert!(roots.hear(TWO, 905, OTHER, &ALL).is_some());
    }
}
