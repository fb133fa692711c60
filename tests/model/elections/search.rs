//! The model as the checker sees it: the steps that the budget allows, and the properties of every state.

use super::rules::need;
use super::state::{Body, Budget, Disk, Id, N, Node, Set, Signed, State, View, bit, ids};
use super::{Broken, Synod};
use stateright::{Model, Property};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Step {
    Look(Id),
    Sign {
        signer: Id,
        candidate: Id,
    },
    /// All that are needed sign at once (`coarse.rs`).
    Certify {
        candidate: Id,
        signers: Set,
    },
    Mine(Id),
    Expire(Id),
    Reorganise,
    Lie {
        to: Id,
        term: u8,
        leader: Set,
    },
    Restart {
        id: Id,
        disk: Disk,
    },
    Join {
        leader: Id,
        id: Id,
    },
    Seek {
        id: Id,
        voters: Set,
    },
    Start(Id),
    Propose(Id, Body),
    Append {
        from: Id,
        to: Id,
    },
    Commit(Id),
    Seat(Id),
    Reregister(Id),
    /// The original process registers after its clone.
    Displace(Id),
    Unseat(Id),
}

pub const ONE_LEADER: &str = "at most one leader per term";
pub const NOTHING_LOST: &str = "a leader's log contains everything that was acknowledged";
pub const ELECTED_WINS: &str = "whoever live signers elect also wins in the engine";
pub const RECOVERS: &str = "a majority, whichever is there, gets a leader into office";

impl Model for Synod {
    type State = State;
    type Action = Step;

    /// Node 0 leads term 1, and every node knows it. The prefix follows.
    fn init_states(&self) -> Vec<State> {
        let chain = View {
            term: 1,
            leader: bit(0),
            seated: self.founders,
            boots: [0; N],
        };
        let mut s = State {
            chain,
            left: self.budget,
            ..State::default()
        };
        let mut node = Node {
            view: chain,
            raft: 1,
            committed: 1,
            last_start_counts: self.broken == Some(Broken::LastTermStartCounts),
            ..Node::default()
        };
        node.log.push(super::state::Entry {
            raft: 1,
            by: bit(0),
            body: Body::Start(1),
        });
        ids(self.members).for_each(|id| s.nodes[id] = node);
        s.nodes[0].leads = true;
        ids(self.members).for_each(|id| s.nodes[0].acks[id] = 1);
        s.acked = node.log;
        s.officers[1] = bit(0);
        for step in &self.prefix {
            let taken = self.take_exactly(&mut s, *step);
            assert!(taken.is_some(), "the prefix cannot take {step:?}");
        }
        vec![s]
    }

    fn actions(&self, s: &State, steps: &mut Vec<Step>) {
        // The search does not continue after a violation.
        if s.is_broken() {
            return;
        }
        for a in ids(self.members) {
            steps.extend([
                Step::Look(a),
                Step::Mine(a),
                Step::Expire(a),
                Step::Start(a),
                Step::Commit(a),
                Step::Seat(a),
            ]);
            steps
                .extend([Body::Write, Body::Joint, Body::Grown].map(|body| Step::Propose(a, body)));
            for b in ids(self.members & !bit(a)) {
                steps.extend([
                    Step::Sign {
                        signer: b,
                        candidate: a,
                    },
                    Step::Append { from: a, to: b },
                    Step::Join { leader: a, id: b },
                ]);
            }
            self.certificates(s, a, steps);
            self.seekings(s, a, steps);
            self.faults(s, a, steps);
        }
        steps.push(Step::Reorganise);
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut s = *last;
        self.pay(&mut s, step)?;
        need(self.strict || !s.revives_replaced_leader(step))?;
        self.take(&mut s, step)?;
        self.forget_what_cannot_matter(&mut s);
        let s = if self.coarse {
            s.nameless(self.alike())
        } else {
            s
        };
        (s != *last).then_some(s)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        use super::state::Fault::{AcknowledgedEntryLost, TwoLeadersOfOneTerm};
        let mut all: Vec<Property<Self>> = vec![
            Property::always(ONE_LEADER, |_, s: &State| {
                s.fault != Some(TwoLeadersOfOneTerm)
            }),
            Property::always(NOTHING_LOST, |_, s: &State| {
                s.fault != Some(AcknowledgedEntryLost) && s.leaders_hold_what_was_acknowledged()
            }),
            Property::always(ELECTED_WINS, Synod::elected_wins),
            Property::always(RECOVERS, Synod::recovers),
        ];
        all.extend(self.sights());
        all
    }
}

impl Synod {
    fn take(&self, s: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Mine(id) if self.coarse => self.mine_and_tell(s, id),
            Step::Restart { id, disk } if self.coarse => self.restart_and_tell(s, id, disk),
            Step::Append { from, to } if self.coarse => self.append_and_commit(s, from, to),
            _ => self.take_exactly(s, step),
        }
    }

    /// Takes this step without the ones that a coarse search adds to it.
    fn take_exactly(&self, s: &mut State, step: Step) -> Option<()> {
        match step {
            Step::Look(id) => self.look(s, id),
            Step::Sign { signer, candidate } => self.sign(s, signer, candidate),
            Step::Certify { candidate, signers } => self.certify(s, candidate, signers),
            Step::Mine(id) => self.mine(s, id),
            Step::Expire(id) => self.expire(s, id),
            Step::Reorganise => self.reorganise(s),
            Step::Lie { to, term, leader } => self.lie(s, to, term, leader),
            Step::Restart { id, disk } => self.restart(s, id, disk),
            Step::Join { leader, id } => self.join(s, leader, id),
            Step::Seek { id, voters } => self.seek(s, id, voters),
            Step::Start(id) => self.start(s, id),
            Step::Propose(id, body) => self.propose(s, id, body),
            Step::Append { from, to } => self.append(s, from, to),
            Step::Commit(id) => self.commit(s, id),
            Step::Seat(id) => self.seat(s, id),
            Step::Reregister(id) => self.reregister(s, id),
            Step::Displace(id) => self.displace(s, id),
            Step::Unseat(id) => self.unseat(s, id),
        }
    }

    /// Charges the step to the budget. `None` if the budget is spent.
    fn pay(&self, s: &mut State, step: Step) -> Option<()> {
        // A muted node pays once for each term that it signs for.
        let cold = |id: Id| {
            let node = &s.nodes[id];
            u8::from(node.is_muted() && node.signed.term != node.view.term + 1)
        };
        let mut costs = Budget::default();
        match step {
            Step::Mine(_) => costs.elections = 1,
            // A coarse search includes these in other steps.
            Step::Sign { .. } | Step::Commit(_) if self.coarse => return None,
            Step::Sign { signer, candidate } if s.left.elections > 0 => {
                // Unseated voters are asked only in a cold start.
                let seated = s.nodes[signer].view.seated & s.nodes[candidate].view.seated;
                need(seated & bit(signer) != 0 || self.budget.cold_ballots > 0)?;
                costs.cold_ballots = cold(signer) + cold(candidate);
            }
            Step::Certify { candidate, signers } if s.left.elections > 0 => {
                costs.cold_ballots = ids(signers | bit(candidate)).map(cold).sum();
            }
            // Ballots that can no longer elect anyone only block their signers.
            Step::Sign { .. } | Step::Certify { .. } => return None,
            Step::Reorganise => costs.reorganisations = 1,
            Step::Lie { .. } => costs.lies = 1,
            Step::Restart { disk, .. } => {
                costs.restarts = 1;
                costs.rollbacks = u8::from(disk != Disk::Current);
            }
            Step::Propose(_, Body::Write) => costs.writes = 1,
            Step::Propose(id, body) => {
                need(self.next_voters(&s.nodes[id]) == Some(body))?;
                costs.growth = 1;
            }
            Step::Reregister(_) | Step::Displace(_) => costs.reregistrations = 1,
            Step::Unseat(_) => costs.unseatings = 1,
            Step::Seat(_) => costs.growth = 1,
            Step::Look(_)
            | Step::Expire(_)
            | Step::Join { .. }
            | Step::Seek { .. }
            | Step::Start(_)
            | Step::Append { .. }
            | Step::Commit(_) => {}
        }
        s.left = s.left.minus(costs)?;
        Some(())
    }

    /// One change at a time: the second set is written when the first, joint one is committed.
    fn next_voters(&self, node: &Node) -> Option<Body> {
        let written = |body| node.log.entries().iter().position(|e| e.body == body);
        match (written(Body::Joint), written(Body::Grown)) {
            (None, _) => Some(Body::Joint),
            (Some(at), None) if at < usize::from(node.committed) => Some(Body::Grown),
            (Some(_), _) => None,
        }
    }

    /// Only minimal quorums, because a further vote changes no winner.
    fn seekings(&self, s: &State, id: Id, steps: &mut Vec<Step>) {
        if s.nodes[id].view.leader != bit(id) {
            return;
        }
        let node = &s.nodes[id];
        let awaited = node.awaited(node.view.term) & !bit(id);
        let wins =
            |voters: Set| awaited & !voters == 0 && self.counts_as_quorum(node, voters | bit(id));
        let voters = smallest(self.members & !bit(id), wins);
        steps.extend(voters.map(|voters| Step::Seek { id, voters }));
    }

    fn faults(&self, s: &State, id: Id, steps: &mut Vec<Step>) {
        let node = &s.nodes[id];
        let restart = |disk| Step::Restart { id, disk };
        if s.left.restarts > 0 {
            steps.push(restart(Disk::Current));
        }
        if s.left.restarts > 0 && s.left.rollbacks > 0 {
            // A disk with the whole log is stale if it lacks a later vote.
            let voted_since = u8::from(node.raft > node.log.position().0);
            let lengths = 0..node.log.len() + voted_since;
            steps.extend(lengths.map(|entries| restart(Disk::Stale { entries })));
        }
        if s.left.reregistrations > 0 {
            steps.extend([Step::Reregister(id), Step::Displace(id)]);
        }
        steps.extend((s.left.unseatings > 0).then_some(Step::Unseat(id)));
        if s.left.lies > 0 {
            let leaders = self.liars_choice(s, id);
            let offices = (s.chain.term - 1..=s.chain.term + 1)
                .flat_map(|term| ids(leaders).map(move |leader| (term, bit(leader))));
            steps.extend(offices.map(|(term, leader)| Step::Lie {
                to: id,
                term,
                leader,
            }));
        }
    }

    /// Clears fields that no later step reads, so that equivalent states merge.
    fn forget_what_cannot_matter(&self, s: &mut State) {
        if s.left.reregistrations == 0 {
            s.original = Default::default();
        }
        if s.left.reorganisations == 0 {
            s.before = None;
        }
        for ballots in &mut s.ballots {
            let mined = ballots.term <= s.chain.term && s.before.is_none();
            if mined || s.left.elections == 0 {
                *ballots = Default::default();
            }
        }
        if s.left.elections == 0 {
            s.deceived = 0;
        }
        if self.coarse {
            // The next step would do this anyway.
            s.release_promises(self.members);
        }
        // A leader learns of a new session and of the current term in one read. That keeps a deposed leader away
        // from a stale disk whose node has the wrong term.
        let may = &self.budget;
        let sessions_matter = may.rollbacks > 0 && may.lies + may.reorganisations > 0;
        let terms_only_grow =
            may.lies + may.reorganisations == 0 && self.broken != Some(Broken::VoteAfterSigning);
        for node in &mut s.nodes {
            if self.coarse && !sessions_matter {
                (node.view.seated, node.view.boots) = (s.chain.seated, s.chain.boots);
            }
            if terms_only_grow && node.signed.term < node.view.term {
                node.signed = Signed::default();
            }
            if terms_only_grow && node.asked_cold < node.view.term {
                node.asked_cold = 0;
            }
            let knows_result = node.awaits.0 <= node.view.term;
            if terms_only_grow && knows_result && node.awaited(node.view.term) == 0 {
                node.awaits = (0, 0);
            }
            // Only acknowledgements of uncommitted entries matter.
            let committed = node.committed;
            let known = node.acks.iter_mut().filter(|ack| **ack <= committed);
            known.for_each(|ack| *ack = 0);
        }
    }

    /// While all signers of a winner are live, their Raft votes must suffice, because none of them is ahead of it.
    fn elected_wins(&self, s: &State) -> bool {
        let leader = ids(s.chain.leader).next();
        let wins = |id| {
            let willing = s.as_far_as(id, s.mandate);
            self.counts_as_quorum(&s.nodes[id], willing)
        };
        s.mandate == 0 || self.grows(s) || leader.is_none_or(wins)
    }

    /// Whether Raft's voters differ from the contract's, so that a majority of one need not be one of the other.
    pub fn grows(&self, s: &State) -> bool {
        let joint = |id: Id| {
            s.nodes[id]
                .log
                .entries()
                .iter()
                .any(|e| e.body == Body::Joint)
        };
        !self.strict && s.chain.seated != self.members && ids(self.members).any(joint)
    }
}

/// The minimal subsets of `whole` that are enough.
pub fn smallest(whole: Set, enough: impl Fn(Set) -> bool) -> impl Iterator<Item = Set> {
    let parts = (0..=whole).filter(move |part| part & !whole == 0);
    parts.filter(move |part| enough(*part) && ids(*part).all(|id| !enough(part & !bit(id))))
}

impl State {
    pub fn is_broken(&self) -> bool {
        self.fault.is_some() || !self.leaders_hold_what_was_acknowledged()
    }

    /// Raft's leader completeness: a leader of a later Raft term has every committed entry.
    pub fn leaders_hold_what_was_acknowledged(&self) -> bool {
        let (raft, _) = self.acked.position();
        let later = |node: &&Node| node.leads && node.raft >= raft;
        self.nodes
            .iter()
            .filter(later)
            .all(|node| node.log.contains(&self.acked))
    }
}

impl Budget {
    fn minus(self, costs: Self) -> Option<Self> {
        Some(Self {
            elections: self.elections.checked_sub(costs.elections)?,
            writes: self.writes.checked_sub(costs.writes)?,
            restarts: self.restarts.checked_sub(costs.restarts)?,
            rollbacks: self.rollbacks.checked_sub(costs.rollbacks)?,
            reorganisations: self.reorganisations.checked_sub(costs.reorganisations)?,
            lies: self.lies.checked_sub(costs.lies)?,
            cold_ballots: self.cold_ballots.checked_sub(costs.cold_ballots)?,
            growth: self.growth.checked_sub(costs.growth)?,
            reregistrations: self.reregistrations.checked_sub(costs.reregistrations)?,
            unseatings: self.unseatings.checked_sub(costs.unseatings)?,
        })
    }
}
