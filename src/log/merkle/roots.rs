//! Detects divergence. Each member's heartbeats carry its applied index and Merkle root. Different roots at one index
//! mean a faulty disk, memory or program, and the majority is taken to be right.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use synod_wire::{Hash, Token};

/// The number of own roots that are kept, and so the largest lag at which a member can still be compared.
const RECENT_LEN_MAX: usize = 4_096;

/// Which node's log differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Difference {
    /// This member's root differs at this index. It is reported again only after some thousand entries.
    Theirs(Token, u64),
    /// A majority of the voters differs from this node at this index.
    Ours(u64),
}

/// This node's newest roots, and the members whose roots differ.
#[derive(Default)]
pub(crate) struct Roots {
    recent: VecDeque<(u64, Hash)>,
    differ: BTreeSet<Token>,
    /// A root from each member at an index that this node has not applied yet.
    ahead: BTreeMap<Token, (u64, Hash)>,
    /// The index at which each member was last reported, so that one which alternates is not reported every time.
    named: BTreeMap<Token, u64>,
}

impl Roots {
    /// Records the root of an installed snapshot.
    pub(crate) fn installed(&mut self, index: u64, root: Hash) {
        self.recent.clear();
        self.recent.push_back((index, root));
    }

    /// Records the root after an applied entry.
    pub(crate) fn applied(&mut self, index: u64, root: Hash) {
        if self.recent.len() == RECENT_LEN_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((index, root));
    }

    /// This node's root at a recent index.
    pub(crate) fn at(&self, index: u64) -> Option<Hash> {
        let place = self
            .recent
            .binary_search_by_key(&index, |(index, _)| *index);
        Some(self.recent.get(place.ok()?)?.1)
    }

    /// Compares a voter's root at `index` with this node's. `voters` includes this node.
    pub(crate) fn hear(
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

    /// The member's newest root at an index that this node has applied. Under load the others are always ahead, so one
    /// root of each is kept until this node reaches it.
    fn reached(&mut self, from: Token, reported: (u64, Hash)) -> Option<(u64, Hash)> {
        let (applied, _) = *self.recent.back()?;
        let earlier = self.ahead.remove(&from).unwrap_or(reported);
        if reported.0 <= applied {
            return Some(reported);
        }
        let is_reached = earlier.0 <= applied;
        let waits = if is_reached {
            reported
        } else {
            earlier.min(reported)
        };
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
    fn a_differing_peer_is_reported_and_a_differing_majority_wins() {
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
    fn a_lagging_node_compares_roots_once_it_reaches_their_index() {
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
    fn a_removed_voter_no_longer_counts() {
        let mut roots = ours();
        assert!(roots.hear(THREE, 5_000, OTHER, &ALL).is_some());
        let (four, now) = (Token(4), [Token(1), TWO, Token(4)]);
        let named = Some(Difference::Theirs(four, 5_000));
        assert_eq!(roots.hear(four, 5_000, OTHER, &now), named, "one of three");
    }

    #[test]
    fn unapplied_and_forgotten_indexes_are_not_compared() {
        let mut roots = ours();
        for index in [0, 904, 5_001, u64::MAX] {
            assert_eq!(roots.hear(TWO, index, OTHER, &ALL), None, "{index}");
        }
        assert!(roots.hear(TWO, 905, OTHER, &ALL).is_some());
    }
}
