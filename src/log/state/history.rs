//! The membership history: Genesis, and each `Members` entry that changed the membership. It survives compaction,
//! because verifying an old entry needs the keys that were valid at its index.
//!
//! The history is bounded. A dropped membership can still be read from the chain, at the block that its entry names.

use crate::format::entry::Entry;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Bytes of all rosters that are kept: of the newest 10,000 in a cluster of three, of 1,600 in one of 32.
const HISTORY_LEN_MAX: usize = 2 << 20;

/// See the module's documentation. Entries are kept as their canonical bytes, which make their leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipHistory {
    genesis: Option<(u64, Vec<u8>)>,
    rosters: VecDeque<(u64, Vec<u8>)>,
    /// Bytes of the rosters.
    len: usize,
}

impl MembershipHistory {
    /// Place and bytes of each entry, in the log's order: Genesis first.
    pub fn entries(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let entries = self.genesis.iter().chain(&self.rosters);
        entries.map(|(index, bytes)| (*index, &bytes[..]))
    }

    pub(super) fn begin(&mut self, index: u64, genesis: &Entry) {
        self.genesis = Some((index, genesis.as_bytes().to_vec()));
    }

    /// Another roster is in force.
    pub(super) fn adopt(&mut self, index: u64, members: &Entry) {
        let bytes = members.as_bytes().to_vec();
        self.len += bytes.len();
        self.rosters.push_back((index, bytes));
        // the newest one fits: no entry is that long
        while self.len > HISTORY_LEN_MAX {
            let Some((_, oldest)) = self.rosters.pop_front() else {
                return;
            };
            self.len -= oldest.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::entry::{Control, ENTRY_LEN_MAX, MemberKey};
    use synod_wire::{BlockRef, Hash, Incarnation, SessionPublic, Token};

    fn roster(members: u64) -> Entry {
        let member = |token| MemberKey {
            token: Token(token),
            incarnation: Incarnation(1),
            seated: true,
            session: SessionPublic([2; 33]),
        };
        let body = Control::Members {
            block: BlockRef::default(),
            roster_hash: Hash::ZERO,
            members: (0..members).map(member).collect(),
        };
        crate::tests::entry(1, body.into())
    }

    #[test]
    fn the_oldest_rosters_go_when_there_is_no_room_and_genesis_and_the_newest_stay() {
        let (small, large) = (roster(3), roster(1_500));
        assert!((50_000..ENTRY_LEN_MAX).contains(&large.as_bytes().len()));
        let len = small.as_bytes().len();
        let fit = HISTORY_LEN_MAX / len;
        assert!(fit > 10_000, "{fit} rosters of {len} bytes");
        let mut history = MembershipHistory::default();
        history.begin(3, &small);
        let places =
            |history: &MembershipHistory| history.entries().map(|(at, _)| at).collect::<Vec<_>>();
        let last = 3 + fit as u64;
        (4..=last).for_each(|index| history.adopt(index, &small));
        assert_eq!(places(&history), (3..=last).collect::<Vec<_>>());
        history.adopt(last + 1, &small);
        let kept: Vec<u64> = [3].into_iter().chain(5..=last + 1).collect();
        assert_eq!(places(&history), kept, "one for one");
        history.adopt(last + 2, &large);
        let (first, newest) = (places(&history)[0], places(&history).last().copied());
        assert_eq!((first, newest), (3, Some(last + 2)));
        let bytes: usize = history.entries().skip(1).map(|(_, b)| b.len()).sum();
        assert!(
            (HISTORY_LEN_MAX - len..=HISTORY_LEN_MAX).contains(&bytes),
            "{bytes}"
        );
    }
}
