//! What stays of the log when its entries go: Genesis, and each roster from the place where it came into force. Whoever verifies a receipt needs the keys that counted
//! at its place, however long ago that was. (What `TermStart` entries said is in [`super::State::terms`], for a while.)
//!
//! Rosters change when somebody pays for it on the chain, which keeps them for ever: so the oldest may go here, and are then read there, at the block that they name.

use crate::entry::Entry;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Bytes of all rosters that are kept: of the newest 10,000 in a cluster of three, of 1,600 in one of 32.
const CHARTER_LEN_MAX: usize = 2 << 20;

/// See the head of this file. Entries are kept as their canonical bytes, which make their leaves.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Charter {
    genesis: Option<(u64, Vec<u8>)>,
    rosters: VecDeque<(u64, Vec<u8>)>,
    /// Bytes of the rosters.
    len: usize,
}

impl Charter {
    /// Place and bytes of each entry, in the log's order: Genesis first.
    pub fn entries(&self) -> impl Iterator<Item = (u64, &[u8])> {
        let entries = self.genesis.iter().chain(&self.rosters);
        entries.map(|(index, bytes)| (*index, &bytes[..]))
    }

    pub(super) fn begin(&mut self, index: u64, genesis: &Entry) {
        self.genesis = Some((index, genesis.encode()));
    }

    /// Another roster is in force.
    pub(super) fn adopt(&mut self, index: u64, members: &Entry) {
        let bytes = members.encode();
        self.len += bytes.len();
        self.rosters.push_back((index, bytes));
        // the newest one fits: no entry is that long
        while self.len > CHARTER_LEN_MAX {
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
    use crate::entry::{Body, ENTRY_LEN_MAX, MemberKey};
    use synod_wire::{BlockRef, Hash, Incarnation, SessionPublic, Token};

    fn roster(members: u64) -> Entry {
        let member = |token| MemberKey {
            token: Token(token),
            incarnation: Incarnation(1),
            seated: true,
            session: SessionPublic([2; 33]),
        };
        let body = Body::Members {
            block: BlockRef::default(),
            roster_hash: Hash::ZERO,
            members: (0..members).map(member).collect(),
        };
        Entry { time_ms: 1, body }
    }

    #[test]
    fn the_oldest_rosters_go_when_there_is_no_room_and_genesis_and_the_newest_stay() {
        let (small, large) = (roster(3), roster(1_500));
        assert!((50_000..ENTRY_LEN_MAX).contains(&large.encode().len()));
        let len = small.encode().len();
        let fit = CHARTER_LEN_MAX / len;
        assert!(fit > 10_000, "{fit} rosters of {len} bytes");
        let mut charter = Charter::default();
        charter.begin(3, &small);
        let places = |charter: &Charter| charter.entries().map(|(at, _)| at).collect::<Vec<_>>();
        let last = 3 + fit as u64;
        (4..=last).for_each(|index| charter.adopt(index, &small));
        assert_eq!(places(&charter), (3..=last).collect::<Vec<_>>());
        charter.adopt(last + 1, &small);
        let kept: Vec<u64> = [3].into_iter().chain(5..=last + 1).collect();
        assert_eq!(places(&charter), kept, "one for one");
        charter.adopt(last + 2, &large);
        let (first, newest) = (places(&charter)[0], places(&charter).last().copied());
        assert_eq!((first, newest), (3, Some(last + 2)));
        let bytes: usize = charter.entries().skip(1).map(|(_, b)| b.len()).sum();
        assert!(
            (CHARTER_LEN_MAX - len..=CHARTER_LEN_MAX).contains(&bytes),
            "{bytes}"
        );
    }
}
