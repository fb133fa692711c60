//! The rules of a cold start under a rollback tolerance. `stale.rs` checks them.

use super::rules::need;
use super::search::Step;
use super::state::{Ballots, Id, Log, Node, Set, Signed, State, bit};
use super::{Broken, Synod};

impl Signed {
    pub fn add(&mut self, term: u8, candidate: Id, index: u8) {
        if self.term != term {
            *self = Self::default();
        }
        self.term = term;
        self.candidates |= bit(candidate);
        self.index = self.index.max(index);
    }
}

impl Node {
    /// The nodes without whose Raft votes it may not lead this term.
    pub fn awaited(&self, term: u8) -> Set {
        if self.awaits.0 == term && self.asked_cold == term {
            self.awaits.1
        } else {
            0
        }
    }
}

impl Synod {
    /// Whether every write quorum contains one of these signers whose log can be trusted.
    pub fn tolerates(&self, log: &Log, signers: Set, muted: Set) -> bool {
        let sets = match self.broken {
            Some(Broken::OnlySeatsCount) => [self.founders; 2],
            _ => log.voter_sets(self.founders, self.members),
        };
        let intersects_every_quorum = |set: Set| {
            let unmuted = (set & signers & !muted).count_ones();
            let disks = (set & signers & muted).count_ones();
            let quorum = set.count_ones() / 2 + 1;
            unmuted + disks.saturating_sub(self.tolerance) > set.count_ones() - quorum
        };
        self.tolerance == 0 || sets.into_iter().all(intersects_every_quorum)
    }

    /// A candidate also asks the voters of its log that have no seat.
    pub fn asks_unseated(&self, candidate: &Node, signer: Id) -> bool {
        let [old, new] = candidate.log.voter_sets(self.founders, self.members);
        let asks = self.tolerance > 0 && self.broken != Some(Broken::UnseatedNotAsked);
        asks && (old | new) & bit(signer) != 0
    }

    /// The leader of the newest term holds every acknowledged write, unless it has restarted.
    pub fn may_resume(&self, s: &State, id: Id) -> bool {
        let node = &s.nodes[id];
        let (term, leader) = node.log_term();
        let led_last = leader == bit(id);
        match self.broken {
            Some(Broken::ResumeAfterRestart) if node.is_muted() => {
                led_last && node.view.leader == 0 && node.view.term == term + 1
            }
            _ if node.is_muted() => false,
            Some(Broken::ResumeAfterLaterTerm) => led_last,
            Some(Broken::ResumeWithoutTermStart) => s.won(id).is_some(),
            _ => led_last && s.won(id) == Some(term),
        }
    }

    /// The candidate's own check of its certificate. After a cold start it also needs the Raft votes of all its
    /// signers: a bare majority could consist of a stale disk and nodes that missed what that disk forgot.
    pub fn submit(&self, candidate: &mut Node, ballots: &Ballots) -> Option<()> {
        if ballots.resumes || self.tolerance == 0 {
            return Some(());
        }
        let is_cold = ballots.term > 0 && candidate.asked_cold == ballots.term;
        need(!is_cold || self.tolerates(&candidate.log, ballots.all(), ballots.disks))?;
        // The candidate may still ask as a cold start before it hears of this election.
        let matters = is_cold || self.budget.cold_ballots > 0;
        if matters && self.broken != Some(Broken::AnyRaftMajority) {
            candidate.awaits = (ballots.term, ballots.all());
        }
        Some(())
    }

    /// A winner continues its Raft term only if no other node has led since. Otherwise a stale disk could have
    /// forgotten a later Raft term, and would acknowledge entries that a cut-off node outranks.
    pub fn keeps_raft_leadership(&self, node: &Node, id: Id, term: u8) -> bool {
        let (started, leader) = node.log_term();
        leader == bit(id) && started + 1 >= term || self.broken == Some(Broken::KeepsRaftLeadership)
    }

    /// A muted node grants Raft votes only while the contract shows the election that it signed for.
    pub fn may_vote(&self, node: &Node) -> bool {
        let (signed, view) = (&node.signed, &node.view);
        let cold = match self.broken {
            Some(Broken::VoteAfterSigning) => signed.term > 0,
            _ => signed.term == view.term && signed.candidates & view.leader != 0,
        };
        cold || !node.is_muted()
    }

    /// A muted signer has caught up once it has applied the winner's log and the TermStart. After a reorganisation
    /// the TermStart of that term may already be on a stale disk.
    pub fn ends_cold_start(&self, node: &Node) -> bool {
        let has_log =
            node.committed >= node.signed.index || self.broken == Some(Broken::UnmuteAtTermStart);
        node.is_muted() && self.may_vote(node) && node.log_term().0 >= node.signed.term && has_log
    }
}

impl State {
    /// The limit of the guarantee: a reorganisation has restored the previous leader, a rollback has erased a Raft
    /// term later than that leader's, and the muted node with that disk now follows or re-elects the leader.
    pub fn revives_replaced_leader(&self, step: Step) -> bool {
        let (erased_term, stale) = self.erased;
        let (leader, helpers) = match step {
            Step::Append { from, to } if self.nodes[to].is_muted() => (from, bit(to)),
            Step::Join { leader, id } => (leader, bit(id)),
            Step::Mine(id) if self.ballots[id].resumes => (id, self.ballots[id].disks),
            _ => return false,
        };
        let node = &self.nodes[leader];
        let restored = self.restored == bit(leader);
        restored && helpers & stale != 0 && node.log.position().0 < erased_term
    }
}
