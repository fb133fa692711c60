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
            assert!(self.mute().may_speak(), "only a restart begins a recovery");
        } else if self.mute().may_speak() {
            let started = self.view.raft.log_term.is_some();
            assert!(started, "a recovery ends only in a leader's term");
        }
        if let Mute::ColdStart { term } = self.mute() {
            let signed = term <= self.recovery.voting.signed_term();
            assert!(signed, "a recovering node votes only after it has signed");
        }
        let added = self.out.effects.range(effects..);
        added.for_each(|effect| self.check_effect(effect));
    }

    fn check_effect(&self, effect: &Effect) {
        match effect {
            Effect::Bootstrap(_) | Effect::Seek | Effect::StartTerm { .. } => {
                let has_won = self.won().is_some();
                assert!(has_won, "only the contract's leader acts in Raft");
                let may_vote = self.mute().may_vote();
                assert!(may_vote, "a recovering node does not vote for itself");
                let is_read = self.round() > 0 || !self.recovery.anchor.is_unread();
                assert!(is_read, "no term starts before the anchor is read");
                assert_eq!(
                    matches!(effect, Effect::Bootstrap(_)),
                    !self.view.raft.bootstrapped,
                    "a log is created once, before its first term"
                );
            }
            Effect::Send {
                to,
                message: Message::Ballot { ballot, .. },
            } => {
                assert!(
                    *to == Some(ballot.candidate)
                        || self.is_recording(ballot, synod_wire::message::Cold::No),
                    "a ballot goes only to its candidate, or records the leader"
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
