//! Applies `TermStart` entries and bounds the list of terms. The newest terms are kept, because the contract's term mark
//! names one of the last two. Older terms are kept only if they began with a recovery.
//!
//! The leader of a dropped term is still in the contract's `LeaderElected` events, and its leaf is still in the Merkle
//! tree.

use super::LogState;
use super::records::{TermRecord, Violation};
use crate::format::entry::{Control, Entry};
use crate::format::level::FeatureLevel;
use crate::format::round::RoundStart;
use synod_wire::{Anchor, Term};

/// The limit on recent terms, and on older ones with a recovery. It covers a day of elections six minutes apart.
const TERMS_LEN_MAX: usize = 256;

/// Later rounds of a term share one record, so that they cannot displace the contract's term mark.
const ROUNDS_LEN_MAX: usize = 16;

impl LogState {
    /// Gives the current term another leader. Its election and its term mark stay the same.
    pub(super) fn start_round(&mut self, start: RoundStart, time_ms: u64) -> Result<(), Violation> {
        if self.level < FeatureLevel::V3 {
            return Err(Violation::AboveLevel);
        }
        let current = self
            .term
            .take_if(|it| it.term == start.term)
            .ok_or(Violation::TermWentBack)?;
        self.term = Some(TermRecord {
            leader: start.leader,
            incarnation: start.incarnation,
            index: self.applied_index,
            voted_muted: Vec::new(),
            recovered: Vec::new(),
            let_go: None,
            time_ms,
            author: None,
            ..current
        });
        if self
            .terms
            .iter()
            .rev()
            .take_while(|it| it.term == start.term)
            .count()
            < ROUNDS_LEN_MAX
        {
            self.terms.push(current);
            self.trim_terms();
        }
        Ok(())
    }

    /// Whether the contract's term mark belongs to this log.
    pub fn has_anchor(&self, anchor: Anchor) -> bool {
        let mut terms = self.term.iter().chain(self.terms.iter().rev());
        self.let_go == Some(anchor) || terms.any(|term| term.anchor == anchor)
    }

    /// The last term that began with a recovery, or 0. Trimming the list of terms never drops that one.
    pub fn recovery_term(&self) -> Term {
        if self.recoveries == 0 {
            return Term(0);
        }
        let mut terms = self.term.iter().chain(self.terms.iter().rev());
        let last = terms.find(|term| !term.recovered.is_empty());
        last.map_or(Term(0), |record| record.term)
    }

    /// Whether this log has applied `size` entries, and is known to have had another recovery term at that size.
    /// A checkpoint with this size and recovery term then belongs to a fork.
    pub fn contradicts_recovery(&self, size: u64, recovery_term: Term) -> bool {
        if self.applied_index < size {
            return false;
        }
        let terms = self.term.iter().chain(self.terms.iter().rev());
        let mut later = 0;
        for record in terms.filter(|it| !it.recovered.is_empty()) {
            if record.index <= size {
                return record.term != recovery_term;
            }
            if record.term <= recovery_term {
                return true;
            }
            later += 1;
        }
        // The oldest recoveries may have been trimmed.
        later == self.recoveries && recovery_term != Term(0)
    }

    /// Returns whether this is the first TermStart of its term.
    pub(super) fn start_term(&mut self, entry: &Entry) -> Result<bool, Violation> {
        let Some(Control::TermStart {
            term,
            leader,
            incarnation,
            tx,
            block,
            voted_muted,
            recovery,
        }) = entry.control()
        else {
            unreachable!("apply matched TermStart");
        };
        match &self.term {
            Some(known) if *term < known.term => return Err(Violation::TermWentBack),
            Some(known) if *term == known.term => {
                let same = known.leader == *leader && known.incarnation == *incarnation;
                return same.then_some(false).ok_or(Violation::SecondLeader);
            }
            _ => {}
        }
        if !voted_muted.is_empty() {
            self.cold_starts += 1;
        }
        let let_go = recovery.as_ref().map(|r| r.let_go);
        let recovery = recovery.as_ref().filter(|r| !r.by.is_empty());
        if let Some(recovery) = recovery {
            self.recoveries += 1;
            self.let_go = Some(recovery.let_go);
        }
        let index = self.applied_index;
        let record = TermRecord {
            term: *term,
            leader: *leader,
            incarnation: *incarnation,
            tx: *tx,
            block: *block,
            index,
            anchor: Anchor {
                index: self.let_go.map_or(0, |a| a.index).saturating_add(index),
                root: self.tree.root(),
            },
            voted_muted: voted_muted.clone(),
            recovered: recovery.map_or_else(Vec::new, |r| r.by.clone()),
            let_go,
            time_ms: entry.time_ms(),
            author: None,
        };
        self.terms.extend(self.term.replace(record));
        self.trim_terms();
        Ok(true)
    }

    /// Also runs on a snapshot that predates the limit, so that the next snapshot is identical on all nodes.
    pub(crate) fn trim_terms(&mut self) {
        let mut older = self.terms.len().saturating_sub(TERMS_LEN_MAX);
        self.terms.retain(|term| {
            let is_old = older > 0;
            older = older.saturating_sub(1);
            !is_old || !term.recovered.is_empty()
        });
        let more = self.terms.len().saturating_sub(2 * TERMS_LEN_MAX);
        self.terms.drain(..more);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::entry::Recovery;
    use crate::format::types::Payload;
    use crate::tests::{entry, genesis, start};
    use synod_wire::{Hash, Token};

    const MANY: u64 = 3 * TERMS_LEN_MAX as u64;

    /// A log where each entry after the first begins a term, and its terms. `lost` selects those with a recovery.
    fn grown(terms: u64, lost: impl Fn(u64) -> bool) -> (LogState, Vec<TermRecord>) {
        let (mut state, mut all) = (LogState::default(), Vec::new());
        for index in 1..=terms + 1 {
            let mut body = match index {
                1 => genesis(8 << 20),
                _ => start(index, &[1]),
            };
            if let (Control::TermStart { recovery, .. }, true) = (&mut body, lost(index)) {
                let by = vec![Token(1)];
                let let_go = Anchor::default();
                *recovery = Some(Recovery { by, let_go });
            }
            let entry = entry(index, body.into());
            state.record(index, &Payload::Normal(entry.clone()));
            state.apply::<()>(&entry).unwrap();
            all.extend(state.term.clone());
        }
        (state, all)
    }

    fn kept(state: &LogState) -> Vec<u64> {
        state.terms.iter().map(|term| term.term.0).collect()
    }

    #[test]
    fn trimming_keeps_recent_terms_and_recoveries_with_their_marks() {
        let edge = TERMS_LEN_MAX as u64 + 1;
        let (state, _) = grown(edge, |_| false);
        assert_eq!(kept(&state), (2..=edge).collect::<Vec<_>>(), "all");
        let (state, _) = grown(MANY, |term| [5, 7].contains(&term));
        let newest = MANY + 1 - TERMS_LEN_MAX as u64..=MANY;
        let expected: Vec<u64> = [5, 7].into_iter().chain(newest).collect();
        assert_eq!(kept(&state), expected);
        assert_eq!((state.cold_starts, state.recoveries), (MANY, 2));
        for term in state.terms.iter().chain(&state.term) {
            assert!(state.has_anchor(term.anchor), "{term:?}");
            let root = Hash([6; 32]);
            assert!(!state.has_anchor(Anchor {
                root,
                ..term.anchor
            }));
        }
    }

    #[test]
    fn terms_with_recoveries_are_bounded_too() {
        let (state, _) = grown(MANY, |term| term < MANY - 1);
        let newest = MANY + 1 - 2 * TERMS_LEN_MAX as u64..=MANY;
        assert_eq!(kept(&state), newest.collect::<Vec<_>>());
    }

    #[test]
    fn the_recovery_term_outlasts_any_number_of_later_terms() {
        for last in [0, 2, TERMS_LEN_MAX as u64 + 9, MANY + 1] {
            let (state, _) = grown(MANY, |term| term <= last);
            assert_eq!(state.recovery_term(), Term(last));
        }
    }

    #[test]
    fn a_recovery_term_is_compared_at_the_checkpoints_size() {
        let possible = |state: &LogState, size| {
            Vec::from_iter((0..10).filter(|it| !state.contradicts_recovery(size, Term(*it))))
        };
        let (state, _) = grown(9, |term| [5, 8].contains(&term));
        for (size, term) in [(4, 0), (5, 5), (7, 5), (8, 8), (10, 8)] {
            assert_eq!(possible(&state, size), [term], "{size}");
        }
        assert_eq!(possible(&state, 11).len(), 10, "not applied");
        let (trimmed, _) = grown(MANY, |_| true);
        assert!(!trimmed.contradicts_recovery(5, Term(5)));
        assert!(trimmed.contradicts_recovery(5, Term(MANY)));
    }

    /// As written by a version that had no limit.
    #[test]
    fn trimming_an_unbounded_state_gives_the_bounded_one() {
        let (state, mut all) = grown(MANY, |term| term % 3 == 0);
        let newest = all.pop();
        assert_eq!(newest, state.term);
        let mut old = LogState {
            terms: all,
            ..state.clone()
        };
        assert!(old.terms.len() > state.terms.len());
        old.trim_terms();
        assert_eq!(old, state);
    }
}
