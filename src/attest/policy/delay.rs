//! Admission by the contract: a compose or image hash that the policy does not list counts if the membership contract
//! allows it, and it was added at least the policy's delay ago.
//!
//! All times here are block times. The caller reads the chain, and `verdict::contract` applies the result to a verdict.

use std::collections::BTreeMap;

/// The policy's `contract_delay_s`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ContractRule {
    /// Seconds of block time from the addition of a hash until it counts.
    pub delay_s: u64,
}

impl ContractRule {
    /// The longest delay. A node reads this much of the contract's past at each start.
    pub const DELAY_MAX_S: u64 = 30 * 86_400;

    /// `None` if the delay exceeds [`Self::DELAY_MAX_S`].
    pub fn new(delay_s: u64) -> Option<Self> {
        (delay_s <= Self::DELAY_MAX_S).then_some(Self { delay_s })
    }
}

/// An entry of one of the contract's two lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ListedHash {
    /// SHA-256 of a compose file.
    Compose([u8; 32]),
    /// SHA-256 of an OS image's checksum file.
    Image([u8; 32]),
}

impl std::fmt::Display for ListedHash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Compose(hash) => write!(f, "compose hash {}", hex::encode(hash)),
            Self::Image(hash) => write!(f, "image hash {}", hex::encode(hash)),
        }
    }
}

/// An entry of any of the contract's lists. Only a client that follows the cluster delays devices.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Listed {
    /// A compose file or an image.
    Hash(ListedHash),
    /// SHA-256 of a processor's PPID.
    Device([u8; 32]),
}

/// What the contract's events prove about a hash. Whether it is on the list is a separate question.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HashAge {
    /// It is inside its delay.
    Pending {
        /// When it was added.
        added_at: u64,
        /// When it starts to count.
        effective_at: u64,
    },
    /// Its delay has ended.
    Matured {
        /// When it was added.
        added_at: u64,
        /// Since when it counts.
        effective_at: u64,
    },
    /// No event names it, and the events that were read span the delay.
    Old,
    /// Its latest event removed it.
    Removed,
    /// No event names it, although all events since the chain's first block were read.
    NeverAdded,
    /// No event names it, but the events that were read do not span the delay.
    Unknown,
}

/// The latest event of each hash, up to one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HashHistory {
    rule: ContractRule,
    block_time: u64,
    unread_until: Option<u64>,
    /// The times of the addition and of the end of its delay. `None` is a removal.
    latest: BTreeMap<Listed, Option<(u64, u64)>>,
}

impl HashHistory {
    /// A history without events, at a block with this time. The caller adds every event that is later than
    /// `unread_until`, or all events if that is `None`, in the chain's order.
    pub fn new(rule: ContractRule, block_time: u64, unread_until: Option<u64>) -> Self {
        Self {
            rule,
            block_time,
            unread_until,
            latest: BTreeMap::new(),
        }
    }

    /// Records an addition. The contract's own delay for it ends at `contract_from`, which may be 0.
    ///
    /// A repeated addition restarts the delay. A node that started later could not tell it from a first one, and all
    /// nodes should decide alike.
    pub fn added(&mut self, hash: ListedHash, time: u64, contract_from: u64) {
        let effective_at = time.saturating_add(self.rule.delay_s).max(contract_from);
        self.set(Listed::Hash(hash), Some((time, effective_at)));
    }

    /// Records a removal.
    pub fn removed(&mut self, hash: ListedHash) {
        self.set(Listed::Hash(hash), None);
    }

    pub(super) fn set(&mut self, entry: Listed, times: Option<(u64, u64)>) {
        self.latest.insert(entry, times);
    }

    /// What is known about this hash.
    pub fn age(&self, hash: ListedHash) -> HashAge {
        self.age_of(Listed::Hash(hash))
    }

    /// What is known about this entry.
    pub fn age_of(&self, entry: Listed) -> HashAge {
        match (self.latest.get(&entry), self.unread_until) {
            (Some(&Some((added_at, effective_at))), _) if effective_at <= self.block_time => {
                HashAge::Matured {
                    added_at,
                    effective_at,
                }
            }
            (Some(&Some((added_at, effective_at))), _) => HashAge::Pending {
                added_at,
                effective_at,
            },
            (Some(None), _) => HashAge::Removed,
            (None, None) => HashAge::NeverAdded,
            (None, Some(time)) if time.saturating_add(self.rule.delay_s) <= self.block_time => {
                HashAge::Old
            }
            (None, Some(_)) => HashAge::Unknown,
        }
    }

    /// Every hash that has an event.
    pub fn hashes(&self) -> impl Iterator<Item = ListedHash> {
        self.latest.keys().filter_map(|entry| match entry {
            Listed::Hash(hash) => Some(*hash),
            Listed::Device(_) => None,
        })
    }

    /// The earliest block time at which the age of some hash changes without a new event.
    pub fn next_change(&self) -> Option<u64> {
        let delays = self.latest.values().flatten().map(|(_, end)| *end);
        let unread = self.unread_until;
        let unread = unread.map(|time| time.saturating_add(self.rule.delay_s));
        let ends = delays.chain(unread);
        ends.filter(|end| *end > self.block_time).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULE: ContractRule = ContractRule { delay_s: 100 };
    const HASH: ListedHash = ListedHash::Compose([1; 32]);

    fn at(block_time: u64) -> HashHistory {
        HashHistory::new(RULE, block_time, Some(0))
    }

    fn pending(added_at: u64, effective_at: u64) -> HashAge {
        HashAge::Pending {
            added_at,
            effective_at,
        }
    }

    #[test]
    fn hash_is_allowed_from_the_second_its_delay_ends() {
        let [mut before, mut after] = [1_099, 1_100].map(at);
        before.added(HASH, 1_000, 0);
        after.added(HASH, 1_000, 0);
        assert_eq!(before.age(HASH), pending(1_000, 1_100));
        assert_eq!(before.next_change(), Some(1_100));
        assert!(matches!(after.age(HASH), HashAge::Matured { .. }));
        assert_eq!(after.next_change(), None);
    }

    #[test]
    fn the_latest_event_decides() {
        let mut history = at(1_000);
        history.added(HASH, 500, 0);
        history.removed(HASH);
        assert_eq!(history.age(HASH), HashAge::Removed);
        history.added(HASH, 950, 0);
        assert_eq!(history.age(HASH), pending(950, 1_050));
        history.added(HASH, 990, 0);
        assert_eq!(history.age(HASH), pending(990, 1_090));
    }

    #[test]
    fn the_contracts_delay_can_only_lengthen_the_wait() {
        let mut history = at(1_000);
        history.added(HASH, 950, 960);
        assert_eq!(history.age(HASH), pending(950, 1_050));
        history.added(HASH, 500, 2_000);
        assert_eq!(history.age(HASH), pending(500, 2_000));
    }

    #[test]
    fn a_missing_event_proves_age_only_if_the_whole_delay_was_read() {
        let history = |unread_until| HashHistory::new(RULE, 1_000, unread_until);
        assert_eq!(history(Some(900)).age(HASH), HashAge::Old);
        assert_eq!(history(Some(901)).age(HASH), HashAge::Unknown);
        assert_eq!(history(Some(901)).next_change(), Some(1_001));
        assert_eq!(history(Some(u64::MAX)).age(HASH), HashAge::Unknown);
        assert_eq!(history(None).age(HASH), HashAge::NeverAdded);
    }

    #[test]
    fn the_two_lists_are_separate() {
        let mut history = at(1_000);
        history.added(ListedHash::Image([1; 32]), 999, 0);
        assert_eq!(history.age(HASH), HashAge::Old);
    }
}
