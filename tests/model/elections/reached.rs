//! The situations that a search must reach to prove anything: a later leader, and each fault that its budget allows.
//! The properties in `search.rs`, including liveness, are checked in these states as in all others.

use super::Synod;
use super::state::{Body, Entry, Mute, Node, State, bit, ids};
use stateright::Property;

type Condition = fn(&Synod, &State) -> bool;

impl Synod {
    pub fn sights(&self) -> Vec<Property<Self>> {
        let may = &self.budget;
        let sights: [(bool, &'static str, Condition); 9] = [
            (true, "a later leader is in office", |_, s| {
                s.officers.iter().skip(2).any(|officer| *officer != 0)
            }),
            (may.restarts > 0, "who restarted speaks again", |_, s| {
                s.nodes.iter().any(Node::is_back)
            }),
            (
                may.restarts > 0,
                "the leader restarts before anybody misses it",
                |_, s| s.chain.leader == 0 && s.nodes.iter().all(|node| node.promise == 0),
            ),
            (
                may.rollbacks > 0,
                "who came back with an older disk speaks again",
                |synod, s| {
                    let older = s.left.rollbacks < synod.budget.rollbacks;
                    older && s.nodes.iter().any(Node::is_back)
                },
            ),
            (
                may.reorganisations > 0,
                "the chain takes back an election whose winner is in office",
                |synod, s| {
                    let turned = s.left.reorganisations < synod.budget.reorganisations;
                    let mut later = s.officers.iter().skip(usize::from(s.chain.term) + 1);
                    turned && later.any(|officer| *officer != 0)
                },
            ),
            (
                may.lies > 0,
                "a node believes in an office that the contract does not know",
                |synod, s| {
                    let believes = |node: &Node| {
                        let (view, chain) = (&node.view, &s.chain);
                        (view.term == chain.term && view.leader != chain.leader)
                            || view.term > chain.term
                    };
                    s.left.lies < synod.budget.lies && s.nodes.iter().any(believes)
                },
            ),
            (may.cold_ballots > 0, "a disk votes", |synod, s| {
                let cold = |node: &Node| node.is_muted() && synod.may_vote(node);
                s.nodes.iter().any(cold)
            }),
            (
                may.growth > 0 && may.restarts > 0,
                "the leader restarts while its change of the voters is not committed",
                |_, s| s.chain.leader == 0 && s.nodes.iter().any(Node::left_a_change),
            ),
            (may.growth > 2, "the new voter has its seat", |synod, s| {
                s.chain.seated == synod.members
            }),
        ];
        let all = sights.into_iter().chain(self.cold_start_sights());
        let met = all.filter(|(allowed, ..)| *allowed);
        met.map(|(_, name, condition)| Property::sometimes(name, condition))
            .collect()
    }

    fn cold_start_sights(&self) -> [(bool, &'static str, Condition); 3] {
        let may = &self.budget;
        let tolerant = self.tolerance > 0 && may.cold_ballots > 0;
        let founders = self.founders.count_ones();
        [
            (tolerant, "the last leader resumes", |_, s| {
                // Node 0 is in its second term, by the ballot of a muted node, and has needed no Raft vote.
                let signed =
                    |node: &Node| (node.signed.term, node.signed.candidates) == (2, bit(0));
                s.officers[2] == bit(0) && s.nodes[0].raft == 1 && s.nodes.iter().any(signed)
            }),
            (
                tolerant && u32::from(may.restarts.min(may.cold_ballots)) >= founders,
                "a node becomes leader after every node has restarted",
                |synod, s| {
                    let all_back = ids(synod.founders).all(|id| s.nodes[id].is_back());
                    all_back && ids(synod.founders).any(|id| s.is_leading(id))
                },
            ),
            (
                tolerant && may.growth > 0,
                "a muted voter without a seat votes",
                |synod, s| {
                    let mut unseated = ids(synod.members & !s.chain.seated).map(|id| &s.nodes[id]);
                    unseated.any(|node| node.is_muted() && synod.may_vote(node))
                },
            ),
        ]
    }
}

impl Node {
    fn is_back(&self) -> bool {
        self.boot > 0 && self.mute == Mute::Unmuted
    }

    /// The node has restarted with a new voter set that it does not know to be committed.
    fn left_a_change(&self) -> bool {
        let open = &self.log.entries()[usize::from(self.committed)..];
        let changes = |e: &Entry| matches!(e.body, Body::Joint | Body::Grown);
        self.boot > 0 && open.iter().any(changes)
    }
}
