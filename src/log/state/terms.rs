//! How many terms stay in the state. The newest do, since the contract names one of the last two as the log's anchor; and of those before them the ones that owners let
//! begin although something was lost.
//!
//! Of the others falls away what only their `TermStart` said: when it was written, and who voted muted. Their leaders and transactions stand in the contract's history
//! for ever (`LeaderElected`), their leaves in the tree; whoever wants to prove such an entry later keeps its bytes. The counts of cold starts and recoveries stay.

use super::{State, TermRecord};
use synod_wire::Anchor;

/// Of the newest terms, and of older ones with a loss: each at most so many. An election every six minutes fills a day.
const TERMS_LEN_MAX: usize = 256;

impl State {
    /// Is this place, which the contract keeps, one of this log?
    pub fn has_anchor(&self, anchor: Anchor) -> bool {
        let mut terms = self.term.iter().chain(self.terms.iter().rev());
        self.let_go == Some(anchor) || terms.any(|term| term.anchor == anchor)
    }

    pub(super) fn begin_term(&mut self, record: TermRecord) {
        self.terms.extend(self.term.replace(record));
        self.let_terms_go();
    }

    /// Also upon a state that was written before there was a limit: the next one has to have the same bytes everywhere.
    pub(crate) fn let_terms_go(&mut self) {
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
    use crate::entry::{Body, Entry, Recovery};
    use crate::state::tests::{genesis, start};
    use synod_wire::{Hash, Token};

    const MANY: u64 = 3 * TERMS_LEN_MAX as u64;

    /// A log in which a term begins at each entry from the second one on, and all of them. `lost`: in these something was.
    fn grown(terms: u64, lost: impl Fn(u64) -> bool) -> (State, Vec<TermRecord>) {
        let (mut state, mut all) = (State::default(), Vec::new());
        for index in 1..=terms + 1 {
            let mut body = match index {
                1 => genesis(),
                _ => start(index, 1, &[1]),
            };
            if let (Body::TermStart { recovery, .. }, true) = (&mut body, lost(index)) {
                let by = vec![Token(1)];
                let let_go = Anchor::default();
                *recovery = Some(Recovery { by, let_go });
            }
            let time_ms = index;
            state.apply(index, &Entry { time_ms, body });
            all.extend(state.term.clone());
        }
        (state, all)
    }

    fn kept(state: &State) -> Vec<u64> {
        state.terms.iter().map(|term| term.term.0).collect()
    }

    #[test]
    fn the_newest_terms_stay_and_each_with_a_loss_and_their_anchors_are_known() {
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
    fn losses_without_end_have_one_here_and_the_newest_terms_stay_all_the_same() {
        let (state, _) = grown(MANY, |term| term < MANY - 1);
        let newest = MANY + 1 - 2 * TERMS_LEN_MAX as u64..=MANY;
        assert_eq!(kept(&state), newest.collect::<Vec<_>>());
    }

    /// As written by a version that had no limit.
    #[test]
    fn a_state_with_more_becomes_the_one_that_never_had_more() {
        let (state, mut all) = grown(MANY, |term| term % 3 == 0);
        let newest = all.pop();
        assert_eq!(newest, state.term);
        let mut old = State {
            terms: all,
            ..state.clone()
        };
        assert!(old.terms.len() > state.terms.len());
        old.let_terms_go();
        assert_eq!(old, state);
    }
}
