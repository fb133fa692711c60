//! Reports committed entries that were invalid, such as a forged trade. They have no effect, but their leader may be
//! compromised. `GET /proofs` returns the entries.

use std::collections::BTreeMap;
use synod_counter::CounterState;
use synod_wire::Token;

#[derive(Default)]
pub(crate) struct Alarms {
    /// `None` before the first call. An earlier incarnation reported what was in the log then.
    known: Option<u64>,
    counted: BTreeMap<&'static str, u64>,
}

impl Alarms {
    /// The newest alarm since the last call, and its leader. A compromised leader may cause thousands.
    pub(crate) fn look(&mut self, state: &CounterState) -> Option<(Option<Token>, String)> {
        let newest = state.alarms.back();
        let before = self.known.unwrap_or_default();
        let notification = state.alarms.iter().rev();
        for alarm in notification.take_while(|alarm| alarm.index > before) {
            *self.counted.entry(alarm.kind.name()).or_default() += 1;
        }
        let known = self.known.replace(newest.map_or(0, |alarm| alarm.index))?;
        let alarm = newest.filter(|alarm| alarm.index > known)?;
        let mut terms = state.log.terms.iter().chain(&state.log.term);
        let leader = terms
            .rfind(|term| term.index < alarm.index)
            .map(|term| term.leader);
        let led = leader.map_or("An unknown node".to_owned(), |leader| {
            format!("Node {leader}")
        });
        let text = format!(
            "{alarm}. {led} was the leader when the entry was written; GET /proofs returns the entry"
        );
        Some((leader, text))
    }

    /// Counts by kind. The log keeps the newest 256, so more than that between two calls are undercounted.
    pub(crate) fn counted(&self) -> &BTreeMap<&'static str, u64> {
        &self.counted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::testing::empty_state;
    use synod_counter::{Command, Counter};
    use synod_log::{Control, Proposal, State};
    use synod_wire::{BlockRef, ClusterId, Hash, Incarnation, Term, Wh};

    fn apply(state: &mut State, proposal: impl Into<Proposal<Command>>) {
        let payload = proposal.into().stamp::<Counter>(0).unwrap();
        state.apply(state.log.applied_index + 1, &payload).unwrap();
    }

    #[test]
    fn invalid_entry_is_reported_once_with_its_leader() {
        let (mut state, mut alarms) = (empty_state(), Alarms::default());
        // of somebody whom the log does not know
        let wrong = || {
            Proposal::Command(Command::Close {
                token: Token(9),
                incarnation: Incarnation(1),
                last: 0,
            })
        };
        apply(&mut state, wrong());
        assert_eq!(alarms.look(&state.get()), None, "an earlier boot told it");
        let genesis = Control::Genesis {
            cluster: ClusterId(Hash::ZERO),
            block: BlockRef::default(),
            members: vec![Token(3)],
            initial_credit: Wh(1),
            snapshot_after_bytes: 8 << 20,
        };
        let start = Control::TermStart {
            term: Term(1),
            leader: Token(3),
            incarnation: Incarnation(1),
            tx: Hash::ZERO,
            block: 1,
            voted_muted: Vec::new(),
            recovery: None,
        };
        for body in [genesis, start] {
            apply(&mut state, body);
        }
        assert_eq!(alarms.look(&state.get()), None, "those are well");
        apply(&mut state, wrong());
        apply(&mut state, wrong());
        let (leader, text) = alarms.look(&state.get()).expect("news");
        assert_eq!(leader, Some(Token(3)));
        let told = text.starts_with("entry 5 (Close) is a no-op")
            && text.contains("Node 3 was the leader");
        assert!(told, "{text}");
        assert_eq!(alarms.look(&state.get()), None, "once");
        let counted = [("before_genesis", 1), ("foreign_close", 2)];
        assert_eq!(*alarms.counted(), BTreeMap::from(counted));
    }
}
