//! What must hold after every event. Tests and simulations check it; release builds do not.

use crate::{Cluster, Effect, Mute};
use synod_wire::Message;

impl Cluster {
    /// Takes the recovery state and the number of queued effects from before the event.
    pub(crate) fn check_invariants(&self, (mute, effects): (Mute, usize)) {
        if !cfg!(debug_assertions) {
            return;
        }
        if mute.may_speak() {
            assert!(self.mute.may_speak(), "only a restart begins a recovery");
        } else if self.mute.may_speak() {
            assert!(
                self.engine.log_term.is_some(),
                "a recovery ends only in a leader's term"
            );
        }
        if let Mute::ColdStart { term } = self.mute {
            assert!(
                term <= self.disk_votes.0,
                "a recovering node votes only after it has signed"
            );
        }
        self.effects
            .range(effects..)
            .for_each(|effect| self.check_effect(effect));
    }

    fn check_effect(&self, effect: &Effect) {
        match effect {
            Effect::Birth(_) | Effect::Seek | Effect::StartTerm { .. } => {
                assert!(
                    self.won().is_some(),
                    "only the contract's leader acts in Raft"
                );
                assert!(
                    self.mute.may_vote(),
                    "a recovering node does not vote for itself"
                );
                assert!(
                    !self.anchor_is_unread(),
                    "no term starts before the anchor is read"
                );
                assert_eq!(
                    matches!(effect, Effect::Birth(_)),
                    !self.engine.born,
                    "a log is created once, before its first term"
                );
            }
            Effect::Send {
                to,
                message: Message::Ballot { ballot, .. },
            } => {
                assert_eq!(
                    *to,
                    Some(ballot.candidate),
                    "a ballot goes only to its candidate"
                );
            }
            Effect::Send { .. }
            | Effect::Elect(_)
            | Effect::Baseline { .. }
            | Effect::LookAtChain
            | Effect::Notice(_) => {}
        }
    }
}
