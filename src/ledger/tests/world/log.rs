//! A model of the log: the leader writes entries, and each node applies them at its own pace. Log time never falls.

use std::collections::BTreeMap;
use synod_ledger::{Accounts, Session, Settlement, Window};
use synod_wire::batch::Batch;
use synod_wire::{Incarnation, Token};

#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "most entries are settlements")]
pub enum Entry {
    /// A new leader's term begins.
    Term,
    Members(BTreeMap<Token, Session>),
    Settle(Settlement),
    Batches(Vec<Batch>),
    Close(Token, Incarnation, u64),
    /// Feature level 2 begins.
    Raise(Window),
    /// Feature level 3 begins.
    PrecisePrices,
}

#[derive(Default)]
pub struct Log {
    pub entries: Vec<(u64, Entry)>,
}

impl Log {
    pub fn write(&mut self, wall_ms: u64, entry: Entry) {
        let last = self.entries.last().map_or(0, |(time, _)| *time);
        self.entries.push((last.max(wall_ms), entry));
    }

    pub fn time(&self, applied: usize) -> u64 {
        applied
            .checked_sub(1)
            .map_or(0, |last| self.entries[last].0)
    }

    pub fn is_raised(&self) -> bool {
        (self.entries.iter()).any(|(_, entry)| matches!(entry, Entry::Raise(_)))
    }

    /// Applies the entry at this position.
    pub fn apply(&self, place: usize, accounts: &mut Accounts) {
        let (time, entry) = &self.entries[place];
        match entry {
            Entry::Term => {}
            Entry::PrecisePrices => accounts.allow_precise_prices(),
            Entry::Raise(window) => accounts.start_archiving(*window),
            Entry::Members(sessions) => {
                assert!(accounts.members(sessions.iter().map(|(t, s)| (*t, *s))));
            }
            Entry::Settle(settlement) => {
                let judged = accounts.settle(place as u64 + 1, *time, settlement);
                let wrong = matches!(judged, synod_ledger::Judgement::Wrong(_));
                assert!(!wrong, "an honest leader wrote {settlement:?}: {judged:?}");
            }
            Entry::Batches(batches) => {
                let settled = accounts.settle_batches(place as u64 + 1, *time, batches);
                assert_eq!(settled, Ok(()), "an honest leader wrote {batches:?}");
            }
            Entry::Close(token, incarnation, last) => accounts.close(*token, *incarnation, *last),
        }
    }
}
