//! The membership history: Genesis, and each `Members` entry that changed the membership. It survives compaction,
//! because verifying an old entry needs the keys that were valid at its index.
//!
//! The history is bounded. A dropped membership can still be read from the chain, at the block that its entry names.

use crate::format::entry::Entry;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// The most bytes of memberships that are kept: about 10,000 of a cluster of three, or 1,600 of a cluster of 32.
const HISTORY_LEN_MAX: usize = 2 << 20;

/// Genesis and the recent `Members` entries. They are kept as canonical bytes, from which their leaves are computed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembershipHistory {
    genesis: Option<(u64, Vec<u8>)>,
    member_lists: VecDeque<(u64, Vec<u8>)>,
    /// The total bytes in `member_lists`.
    len: usize,
}

impl MembershipHistory {
    /// The index and bytes of each entry in log order, starting with Genesis.
    pub fn entries(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let entries = self.genesis.iter().chain(&self.member_lists);
        entries.map(|(index, bytes)| (*index, &bytes[..]))
    }

    pub(super) fn begin(&mut self, index: u64, genesis: &Entry) {
        self.genesis = Some((index, genesis.as_bytes().to_vec()));
    }

    /// Adds a new membership.
    pub(super) fn adopt(&mut self, index: u64, members: &Entry) {
        let bytes = members.as_bytes().to_vec();
        self.len += bytes.len();
        self.member_lists.push_back((index, bytes));
        // The newest entry always stays, because no entry exceeds the limit.
        while self.len > HISTORY_LEN_MAX {
            let Some((_, oldest)) = self.member_lists.pop_front() else {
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

    fn member_list(members: u64) -> Entry {
        let member = |token| MemberKey {
            token: Token(token),
            incarnation: Incarnation(1),
            seated: true,
            session: SessionPublic([2; 33]),
        };
        let body = Control::Members {
            block: BlockRef::default(),
            member_list_hash: Hash::ZERO,
            members: (0..members).map(member).collect(),
        };
        crate::tests::entry(1, body.into())
    }

    #[test]
    fn a_full_history_drops_the_oldest_memberships_and_keeps_genesis() {
        let (small, large) = (member_list(3), member_list(1_500));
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
