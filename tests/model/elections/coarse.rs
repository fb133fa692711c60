//! Fewer states, for four nodes with faults. Three nodes are searched without this, so what it leaves out is not left out everywhere.
//!
//! | what | left out |
//! |---|---|
//! | a certificate's ballots are signed in one step | whoever signs earlier takes less until then, and its log stays as it is; only a muted node could vote by its disk before the others sign |
//! | no more certificates are under way than elections are left | one that elects nobody; it can still be signed and expire earlier |
//! | whoever signed hears at once that it counted, unless it leads or its promise is over | nothing: until then it takes nothing from anybody |
//! | whoever followed a leader that restarts hears of it at once | nothing, for the same reason |
//! | everybody hears of seats and new sessions at once, unless a stale disk meets a lie or a reorganisation | whoever does not has no link, or signs for nobody new: as if it were asked later |
//! | a leader commits what a quorum holds at once, and whoever has all of its log hears so | a leader or a follower that hears of it later, or never |
//! | followers that differ by name only are one state | nothing: no rule here looks at names |
//! | a lie names the first leader, the deceived node, or a candidate that it signed for while muted | another stranger, to whom the node would be as deaf |
//!
//! So the names in a printed history may change from step to step.

use super::Synod;
use super::rules::need;
use super::search::{Step, smallest};
use super::state::{Ballots, Disk, Id, N, Node, Set, Signed, State, View, bit, ids, is_majority};

/// Every permutation of nodes 1 to 3.
const NAMINGS: [[Id; N]; 6] = [
    [0, 1, 2, 3, 4],
    [0, 1, 3, 2, 4],
    [0, 2, 1, 3, 4],
    [0, 2, 3, 1, 4],
    [0, 3, 1, 2, 4],
    [0, 3, 2, 1, 4],
];

impl Synod {
    /// The interchangeable nodes. Node 0 is not one, because the log records that it led first.
    pub fn alike(&self) -> Set {
        self.founders & !bit(0)
    }

    /// The nodes that a lying endpoint may name as leader.
    pub fn liars_choice(&self, s: &State, id: Id) -> Set {
        if self.coarse {
            bit(0) | bit(id) | s.nodes[id].signed.candidates
        } else {
            self.members
        }
    }

    /// Only smallest majorities, because a further ballot only binds one more node. A cold start may need them all.
    pub fn certificates(&self, s: &State, candidate: Id, steps: &mut Vec<Step>) {
        if !self.coarse || s.certificates_under_way() >= usize::from(s.left.elections) {
            return;
        }
        let enough = |signers: Set| is_majority(signers | bit(candidate), s.chain.seated);
        let others = self.members & !bit(candidate);
        let certify = |signers| Step::Certify { candidate, signers };
        if s.left.cold_ballots > 0 && s.nodes.iter().any(Node::is_muted) {
            let subsets = (0..=others).filter(|set| set & !others == 0 && enough(*set));
            steps.extend(subsets.map(certify));
        } else {
            steps.extend(smallest(others, enough).map(certify));
        }
    }

    pub fn certify(&self, s: &mut State, candidate: Id, signers: Set) -> Option<()> {
        let next = s.nodes[candidate].view.term + 1;
        need(s.ballots[candidate].term != next)?;
        for signer in ids(signers) {
            self.sign(s, signer, candidate)?;
        }
        Some(())
    }

    pub fn mine_and_tell(&self, s: &mut State, candidate: Id) -> Option<()> {
        let signers = s.ballots[candidate].all() | bit(candidate);
        self.mine(s, candidate)?;
        let term = s.chain.term;
        self.tell(s, signers, |node| node.promise == term);
        Some(())
    }

    pub fn restart_and_tell(&self, s: &mut State, id: Id, disk: Disk) -> Option<()> {
        let followers = ids(self.members & !bit(id)).filter(|f| s.nodes[*f].leader() == bit(id));
        let followers = followers.fold(0, |set, f| set | bit(f));
        self.restart(s, id, disk)?;
        self.tell(s, followers, |_| true);
        Some(())
    }

    /// Makes those of these nodes that do not lead read the contract.
    fn tell(&self, s: &mut State, whom: Set, waits: impl Fn(&Node) -> bool) {
        for id in ids(whom) {
            if waits(&s.nodes[id]) && !s.nodes[id].leads {
                // `None` means that it already knows.
                let _ = self.look(s, id);
            }
        }
    }

    pub fn append_and_commit(&self, s: &mut State, from: Id, to: Id) -> Option<()> {
        self.append(s, from, to)?;
        if self.commit(s, from).is_none() {
            // No new entry has a quorum.
            return Some(());
        }
        for other in ids(self.members & !bit(from)) {
            let (leader, node) = (&s.nodes[from], &s.nodes[other]);
            if node.log == leader.log && node.committed < leader.committed {
                // `None` means that it follows another leader by now.
                let _ = self.append(s, from, other);
            }
        }
        Some(())
    }
}

impl State {
    /// The number of certificates that the chain may still accept.
    fn certificates_under_way(&self) -> usize {
        let counts = |(candidate, ballots): &(Id, &Ballots)| {
            let mined = self.chain.leader == bit(*candidate) && self.chain.term == ballots.term;
            ballots.term > 0 && !mined
        };
        self.ballots.iter().enumerate().filter(counts).count()
    }

    /// The least of the states that differ only by a permutation of these nodes.
    pub fn nameless(&self, alike: Set) -> Self {
        let fits = |names: &&[Id; N]| (0..N).all(|id| names[id] == id || alike & bit(id) != 0);
        let others = NAMINGS.iter().skip(1).filter(fits);
        others.fold(*self, |least, names| least.min(self.renamed(names)))
    }

    fn renamed(&self, names: &[Id; N]) -> Self {
        let sets: [Set; 1 << N] = std::array::from_fn(|old| {
            let members = (0..N).filter(|id| old >> *id & 1 == 1);
            members.fold(0, |new, id| new | bit(names[id]))
        });
        let set = |old: Set| sets[usize::from(old)];
        let each = |old: [u8; N]| {
            let mut new = old;
            (0..N).for_each(|id| new[names[id]] = old[id]);
            new
        };
        let view = |old: View| View {
            leader: set(old.leader),
            seated: set(old.seated),
            boots: each(old.boots),
            ..old
        };
        let mut new = Self {
            chain: view(self.chain),
            before: self.before.map(|(term, leader)| (term, set(leader))),
            mandate: set(self.mandate),
            deceived: set(self.deceived),
            original: (set(self.original.0), self.original.1),
            restored: set(self.restored),
            erased: (self.erased.0, set(self.erased.1)),
            acked: self.acked.renamed(set),
            officers: self.officers.map(set),
            ..*self
        };
        for (id, name) in names.iter().enumerate() {
            let (node, ballots) = (self.nodes[id], self.ballots[id]);
            new.nodes[*name] = Node {
                view: view(node.view),
                log: node.log.renamed(set),
                signed: Signed {
                    candidates: set(node.signed.candidates),
                    ..node.signed
                },
                awaits: (node.awaits.0, set(node.awaits.1)),
                acks: each(node.acks),
                ..node
            };
            new.ballots[*name] = Ballots {
                signers: set(ballots.signers),
                unseated: set(ballots.unseated),
                disks: set(ballots.disks),
                ..ballots
            };
        }
        new
    }
}
