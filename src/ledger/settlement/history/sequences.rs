//! The sequence numbers of one incarnation that can never be decided again, as a bitmap with a floor.
//!
//! Answers use up sequence numbers too, so the set has holes for ever. A session numbers its offers in the order in
//! which it makes them. Once a higher number was decided longer ago than any offer lives, every lower offer has
//! expired,
//! and the floor replaces their bits. The set only grows, so no trade id is decided twice.

use crate::OFFER_TTL_MAX_MS;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const PAGE_WORDS: usize = 16;
const PAGE_BITS: u64 = 64 * PAGE_WORDS as u64;
/// Twice the longest life of an offer, which leaves the leader time to record its expiry.
const KEEP_MS: u64 = 2 * OFFER_TTL_MAX_MS;
/// Beyond this the floor voids a member's own offers that are over eight million numbers old.
const PAGES_MAX: usize = 8_192;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sequences {
    /// Every lower number is in the set.
    floor: u64,
    pages: BTreeMap<u64, Page>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Page {
    /// Log time of its first bit.
    since_ms: u64,
    words: [u64; PAGE_WORDS],
}

/// The page, the word in it, and the bit in that.
fn locate(sequence: u64) -> (u64, usize, u64) {
    let word = sequence % PAGE_BITS / 64;
    let word = usize::try_from(word).unwrap_or_default();
    (sequence / PAGE_BITS, word, 1 << (sequence % 64))
}

impl Sequences {
    pub(super) fn contains(&self, sequence: u64) -> bool {
        let (page, word, bit) = locate(sequence);
        let page = self.pages.get(&page);
        sequence < self.floor || page.is_some_and(|page| page.words[word] & bit != 0)
    }

    pub(super) fn insert(&mut self, sequence: u64, now_ms: u64) {
        // A history from before archiving can hold numbers below the floor.
        if sequence < self.floor {
            return;
        }
        let (page, word, bit) = locate(sequence);
        let page = self.pages.entry(page).or_insert(Page {
            since_ms: now_ms,
            words: [0; PAGE_WORDS],
        });
        page.words[word] |= bit;
        self.prune(now_ms);
    }

    pub(super) fn prune(&mut self, now_ms: u64) {
        while let Some((number, next)) = self.pages.iter().nth(1) {
            let is_recent = now_ms.saturating_sub(next.since_ms) <= KEEP_MS;
            if is_recent && self.pages.len() <= PAGES_MAX {
                return;
            }
            self.floor = number * PAGE_BITS;
            self.pages.pop_first();
        }
    }

    pub(super) fn size_bytes(&self) -> u64 {
        (self.pages.len() * size_of::<Page>()) as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_stays_undecided_for_as_long_as_its_offer_can_live() {
        let mut set = Sequences::default();
        set.insert(3, 0);
        // A quiet session may make offer 4 at any later time.
        set.prune(10 * KEEP_MS);
        assert!(set.contains(3) && !set.contains(4));
        set.insert(5 * PAGE_BITS + 1, 10 * KEEP_MS);
        set.prune(11 * KEEP_MS);
        assert!(set.contains(3) && !set.contains(4));
        set.prune(11 * KEEP_MS + 1);
        assert!(set.contains(3) && set.contains(4) && set.contains(5 * PAGE_BITS + 1));
        assert!(!set.contains(5 * PAGE_BITS));
    }

    #[test]
    fn steady_trading_and_skipped_numbers_take_bounded_space() {
        let mut steady = Sequences::default();
        for second in 0..100_000 {
            steady.insert(second * 100, second * 1_000);
        }
        assert!(steady.pages.len() as u64 <= KEEP_MS / 10 / PAGE_BITS + 3);
        let mut sparse = Sequences::default();
        let numbers = || (0..2 * PAGES_MAX as u64).map(|n| n << 40).chain([u64::MAX]);
        numbers().for_each(|number| sparse.insert(number, 0));
        assert_eq!(sparse.pages.len(), PAGES_MAX);
        assert!(numbers().all(|number| sparse.contains(number)));
    }
}
