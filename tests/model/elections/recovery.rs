//! Liveness. stateright's `eventually` ignores cycles, which a model with arbitrary delays is full of. So each
//! reachable state is checked for a way forward: with any minority absent, the others take fault-free steps until one
//! leads and a quorum has acknowledged its whole log. If there is no such way, the search stops and shows the state.

use super::state::{Body, Entry, Id, Set, State, bit, ids, is_majority};
use super::{Broken, Synod};

/// After a reorganisation the contract may need two elections to get past the log's term.
const ELECTIONS_MAX: usize = 4;
/// A cold start begins after this many failed terms. The code only waits longer (`FAILED_TERMS` in `cold_start.rs`).
const EMPTY_OFFICES: usize = 2;

impl State {
    /// The node must be able to resume. A lie or a reorganisation can leave the TermStart of a later term in its
    /// log; once that is applied, it needs a cold start like any other node.
    fn is_last_leader(&self, id: Id) -> bool {
        let node = &self.nodes[id];
        let later = |e: &Entry| matches!(e.body, Body::Start(term) if term > self.chain.term);
        let started = node.log_term() == (self.chain.term, bit(id));
        let leads = self.chain.leader == bit(id) && !node.is_muted();
        leads && started && !node.log.entries().iter().any(later)
    }
}

impl Synod {
    pub fn recovers(&self, s: &State) -> bool {
        let minorities = (0..=self.members).filter(|away| {
            let present = self.members & !away;
            away & !self.members == 0
                && is_majority(present, s.chain.seated)
                && self.counts(s, present)
        });
        s.is_broken()
            || minorities
                .into_iter()
                .all(|away| self.recovers_without(s, away))
    }

    /// Whether these nodes must be enough. They need a majority of every voter set. While a voter is added without
    /// `delays_unseated`, they also need a seated candidate that a majority may follow.
    fn counts(&self, s: &State, present: Set) -> bool {
        let decides = |id: Id, part: Set| self.decide(&s.nodes[id].log, part);
        if !ids(self.members).all(|id| decides(id, present)) {
            return false;
        }
        let muted = ids(present).filter(|id| s.nodes[*id].is_muted());
        let muted = muted.fold(0, |set, id| set | bit(id));
        // At tolerance 0 the winner asks unseated voters after the election, which the model omits.
        let willing = match self.tolerance {
            0 => present & (s.chain.seated | !muted),
            _ => present,
        };
        let can_win = |id: Id| {
            let (node, signers) = (&s.nodes[id], s.as_far_as(id, willing));
            let trusted = self.tolerates(&node.log, signers, muted) || s.is_last_leader(id);
            decides(id, signers) && is_majority(signers, s.chain.seated) && trusted
        };
        // Without a change of the voters, these cases hold whatever the logs contain.
        let plain = self.tolerance == 0
            || muted == 0
            || present == self.members && self.members.count_ones() > 2;
        plain && (!self.grows(s) || self.delays_unseated && muted == 0)
            || ids(present & s.chain.seated).any(can_win)
    }

    pub fn recovers_without(&self, s: &State, away: Set) -> bool {
        let (mut s, present) = (*s, self.members & !away);
        let disks_ever_vote = self.broken != Some(Broken::EmptyOfficesChangeNothing);
        for in_vain in 0..ELECTIONS_MAX {
            if self.becomes_leader(&mut s, present) {
                return true;
            }
            let disks_vote = (self.tolerance > 0 || in_vain >= EMPTY_OFFICES) && disks_ever_vote;
            if !self.elects(&mut s, present, disks_vote) {
                return false;
            }
        }
        self.becomes_leader(&mut s, present)
    }

    /// Lets every node read the chain and all ballots expire. The winner then starts its term.
    fn becomes_leader(&self, s: &mut State, present: Set) -> bool {
        for id in ids(self.members) {
            self.attempt(s, |s| self.expire(s, id));
        }
        for id in ids(present) {
            self.attempt(s, |s| self.look(s, id));
        }
        let Some(leader) = ids(s.chain.leader & present).next() else {
            return false;
        };
        let voters = s.as_far_as(leader, present) & !bit(leader);
        let willing = ids(voters).filter(|v| self.may_vote(&s.nodes[*v]));
        let willing = willing.fold(0, |set, v| set | bit(v));
        if !s.is_leading(leader) {
            self.attempt(s, |s| self.start(s, leader));
            self.attempt(s, |s| self.seek(s, leader, willing));
        }
        for _ in 0..2 {
            for id in ids(present) {
                self.attempt(s, |s| self.append(s, leader, id));
            }
            self.attempt(s, |s| self.commit(s, leader));
        }
        let log = s.nodes[leader].log;
        let followers = ids(present).filter(|id| s.nodes[*id].log == log);
        let followers = followers.fold(0, |set, id| set | bit(id));
        s.is_leading(leader) && self.decide(&log, followers)
    }

    /// Bully: the highest rank stands first, and every present node signs if it may.
    fn elects(&self, s: &mut State, present: Set, disks_vote: bool) -> bool {
        let mut ranked: Vec<Id> = ids(present).collect();
        ranked.sort_by_key(|id| std::cmp::Reverse((s.nodes[*id].log.position(), *id)));
        // Otherwise recovering nodes stand and sign only if the others are too few (`on_tick` in `cold_start.rs`).
        [disks_vote, true].into_iter().any(|cold| {
            let speaks = |id: &Id| cold || !s.nodes[*id].is_muted();
            let voters: Vec<Id> = ranked.iter().copied().filter(speaks).collect();
            voters.iter().any(|candidate| {
                let mut elected = *s;
                for signer in &voters {
                    self.attempt(&mut elected, |s| self.sign(s, *signer, *candidate));
                }
                let mined = self.attempt(&mut elected, |s| self.mine(s, *candidate));
                if mined {
                    *s = elected;
                }
                mined
            })
        })
    }

    /// A step that is refused leaves everything as it was.
    fn attempt(&self, s: &mut State, step: impl FnOnce(&mut State) -> Option<()>) -> bool {
        let mut next = *s;
        let taken = step(&mut next).is_some();
        if taken {
            *s = next;
        }
        taken
    }
}
