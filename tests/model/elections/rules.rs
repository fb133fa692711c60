//! The model's steps, each with the rule in the code that it represents. A step returns `None` if a rule refuses it.
//! Steps ignore the budget, so that `recovery.rs` can use them too.

use super::state::{Ballots, Body, Entry, Fault, Id, Log, Mute, Node, Set, Signed, State, View};
use super::state::{Disk, bit, ids, is_majority};
use super::{Broken, Synod};

pub fn need(holds: bool) -> Option<()> {
    holds.then_some(())
}

impl State {
    /// `won` in `view.rs`: the contract names this node for a term that the log has not given to another.
    pub fn won(&self, id: Id) -> Option<u8> {
        let (node, (term, leader)) = (&self.nodes[id], self.nodes[id].log_term());
        let view = &node.view;
        let mine = view.leader == bit(id) && view.boots[id] == node.boot;
        let log_agrees =
            term < view.term || term == view.term && (leader == bit(id) || node.last_start_counts);
        (mine && log_agrees).then_some(view.term)
    }

    /// `role` in `leadership.rs`. The lease is left out, so a node may consider itself leader for ever.
    pub fn is_leading(&self, id: Id) -> bool {
        let node = &self.nodes[id];
        self.won(id)
            .is_some_and(|term| node.log_term() == (term, bit(id)))
            && node.leads
    }

    /// `src/support/net/links.rs`: both ends know each other's newest registration.
    fn linked(&self, a: Id, b: Id) -> bool {
        let knows = |a: Id, b: Id| self.nodes[a].view.boots[b] == self.nodes[b].boot;
        a != b && knows(a, b) && knows(b, a)
    }

    /// `on_chain` in `lib.rs`: a node reads a true or forged view of the contract.
    fn see(&mut self, synod: &Synod, id: Id, view: View) {
        let node = &mut self.nodes[id];
        let is_news = (node.view.term, node.view.leader) != (view.term, view.leader);
        if is_news && view.leader == bit(id) && !synod.keeps_raft_leadership(node, id, view.term) {
            node.step_down(node.raft);
        }
        node.view = view;
        if node.promise <= view.term {
            node.promise = 0;
        }
    }

    /// Applies the automatic consequences of a step.
    fn settle(&mut self, synod: &Synod) {
        let members = synod.members;
        for id in ids(members) {
            let applied = self.nodes[id].log_term().0;
            let highest = self.nodes[id].highest_term();
            let node = &mut self.nodes[id];
            // voting_after_restart.rs, restore_if_caught_up
            node.mute = match node.mute {
                Mute::Target {
                    term, registered, ..
                } if term < highest => Mute::Muted(registered),
                Mute::Target { index, term, .. } if node.committed >= index && applied >= term => {
                    Mute::Unmuted
                }
                same => same,
            };
            if synod.ends_cold_start(node) {
                node.mute = Mute::Unmuted;
            }
            if !node.is_muted() {
                node.signed = Signed::default();
            }
            if self.is_leading(id) {
                let officer = &mut self.officers[usize::from(highest)];
                if *officer != 0 && *officer != bit(id) {
                    self.fault = Some(Fault::TwoLeadersOfOneTerm);
                }
                *officer = bit(id);
            }
        }
        self.release_promises(members);
    }

    /// Ends promises as early as the code could, because a longer promise only allows less. A promise outlives its
    /// ballots, and a signer learns of a mined election before it ends (`PROMISE_SLACK_MS` in `voter.rs`).
    pub fn release_promises(&mut self, members: Set) {
        for id in ids(members) {
            let promise = self.nodes[id].promise;
            let counts = |b: &Ballots| b.term == promise && b.all() & bit(id) != 0;
            let elected = self.chain.term == promise && self.mandate & bit(id) != 0;
            if !self.ballots.iter().any(counts) && !elected {
                self.nodes[id].promise = 0;
            }
        }
    }

    /// `register` in the contract.
    pub fn register(&mut self, id: Id) {
        self.chain.boots[id] += 1;
        if self.chain.leader == bit(id) {
            self.chain.leader = 0;
            self.chain.term += 1;
            self.before = None;
        }
        self.ballots[id] = Ballots::default();
        // The contract never sees the ballots of unseated voters, so those outlive a restart.
        for ballots in &mut self.ballots {
            ballots.signers &= !bit(id);
            ballots.disks &= ballots.all();
        }
        self.spoil_mandate(id);
    }

    /// A signer that restarts or is lied to is no longer live, so its election need not win the Raft vote.
    fn spoil_mandate(&mut self, id: Id) {
        if self.mandate & bit(id) != 0 {
            self.mandate = 0;
        }
    }

    /// Whether the node is Raft's leader and has written this term's TermStart.
    fn has_started(&self, id: Id, term: u8) -> bool {
        let (node, body) = (&self.nodes[id], Body::Start(term));
        let ours = |e: &Entry| e.by == bit(id) && e.body == body;
        node.leads && node.log.entries().iter().any(ours)
    }

    /// `candidate.rs`: the nodes among `others` whose last log id is not ahead of this node's.
    pub fn as_far_as(&self, id: Id, others: Set) -> Set {
        let position = self.nodes[id].log.position();
        let behind = ids(others).filter(|o| position >= self.nodes[*o].log.position());
        behind.fold(0, |set, o| set | bit(o))
    }
}

impl Synod {
    /// Whether these voters are a quorum of the newest voter set in this log.
    pub fn decide(&self, log: &Log, part: Set) -> bool {
        let sets = log.voter_sets(self.founders, self.members);
        sets.into_iter().all(|set| is_majority(part, set))
    }

    /// Whether this node's Raft considers them a quorum.
    pub fn counts_as_quorum(&self, node: &Node, part: Set) -> bool {
        if self.broken == Some(Broken::VotersWaitForCommit) {
            self.decide(&node.log.first(node.committed), part)
        } else {
            self.decide(&node.log, part)
        }
    }

    pub fn look(&self, s: &mut State, id: Id) -> Option<()> {
        need(s.nodes[id].view != s.chain)?;
        s.see(self, id, s.chain);
        s.settle(self);
        Some(())
    }

    /// `voter.rs`, `decide`, and `candidate.rs`, `stand`. That the leader is gone may be believed at any time.
    pub fn sign(&self, s: &mut State, signer: Id, candidate: Id) -> Option<()> {
        let (voter, stands) = (&s.nodes[signer], &s.nodes[candidate]);
        let term = stands.view.term + 1;
        need(s.linked(signer, candidate) && voter.view.term + 1 == term)?;
        let seated = voter.view.seated & stands.view.seated;
        let has_seat = seated & bit(signer) != 0;
        need(seated & bit(candidate) != 0 && (has_seat || self.asks_unseated(stands, signer)))?;
        need(stands.log.position() >= voter.log.position())?;
        let (index, may_resume) = (stands.log.len(), self.may_resume(s, candidate));
        let ballots = &mut s.ballots[candidate];
        if ballots.term != term {
            *ballots = Ballots {
                term,
                signers: bit(candidate),
                ..Ballots::default()
            };
        }
        need(ballots.all() & bit(signer) == 0)?;
        if has_seat {
            ballots.signers |= bit(signer);
        } else {
            ballots.unseated |= bit(signer);
        }
        // In the code, the candidate's own ballot binds it only once it submits the certificate.
        for id in [signer, candidate] {
            let node = &mut s.nodes[id];
            node.promise = node.promise.max(term);
            if node.is_muted() {
                ballots.disks |= bit(id);
                node.signed.add(term, candidate, index);
            }
        }
        ballots.resumes = may_resume;
        if ballots.disks != 0 {
            s.nodes[candidate].asked_cold = term;
        }
        s.settle(self);
        Some(())
    }

    /// `elect` in `DstackMembershipNFT.sol`; anyone may send it.
    pub fn mine(&self, s: &mut State, candidate: Id) -> Option<()> {
        let ballots = s.ballots[candidate];
        let (term, mut signers) = (ballots.term, ballots.signers);
        if self.broken == Some(Broken::ElectionWithoutQuorum) {
            signers |= bit(candidate);
        } else {
            need(term == s.chain.term + 1)?;
            need(is_majority(signers, s.chain.seated))?;
        }
        need(s.chain.seated & bit(candidate) != 0)?;
        self.submit(&mut s.nodes[candidate], &ballots)?;
        s.before = (s.left.reorganisations > 0).then_some((s.chain.term, s.chain.leader));
        s.chain.term += 1;
        s.chain.leader = bit(candidate);
        let honest = self.strict || signers & s.deceived == 0;
        s.mandate = if honest { signers } else { 0 };
        s.settle(self);
        Some(())
    }

    /// The deadline of these ballots passes.
    pub fn expire(&self, s: &mut State, candidate: Id) -> Option<()> {
        need(s.ballots[candidate].term > 0)?;
        s.ballots[candidate] = Ballots::default();
        s.settle(self);
        Some(())
    }

    /// Undoes the last election. Its transaction may be mined again.
    pub fn reorganise(&self, s: &mut State) -> Option<()> {
        (s.chain.term, s.chain.leader) = s.before.take()?;
        if self.budget.rollbacks > 0 {
            s.restored = s.chain.leader;
        }
        s.mandate = 0;
        s.deceived = self.members;
        s.settle(self);
        Some(())
    }

    /// One endpoint shows a false leader until the next read.
    pub fn lie(&self, s: &mut State, id: Id, term: u8, leader: Set) -> Option<()> {
        let view = View {
            term,
            leader,
            ..s.chain
        };
        need(view != s.chain)?;
        s.see(self, id, view);
        s.spoil_mandate(id);
        s.deceived |= bit(id);
        s.settle(self);
        Some(())
    }

    /// `register` in the contract ends the node's leadership and voids its ballots. The node starts as recovering
    /// (`voting_after_restart.rs`), with a disk of any age.
    pub fn restart(&self, s: &mut State, id: Id, disk: Disk) -> Option<()> {
        let (kept, rolled_back) = match disk {
            Disk::Current => (s.nodes[id].log.len(), false),
            Disk::Stale { entries } => (entries, true),
        };
        need(kept <= s.nodes[id].log.len())?;
        s.register(id);
        let old = &s.nodes[id];
        if s.left.reregistrations > 0 && !old.is_muted() {
            s.original = (bit(id), [old.boot, old.raft, old.log.len()]);
        }
        let log = old.log.first(kept);
        if rolled_back && old.raft > log.position().0 && self.budget.reorganisations > 0 {
            s.erased = (old.raft, bit(id));
        }
        let mute = if self.broken == Some(Broken::NoMuting) {
            Mute::Unmuted
        } else {
            Mute::Muted(s.chain.term)
        };
        s.nodes[id] = Node {
            boot: s.chain.boots[id],
            view: s.chain,
            mute,
            raft: if rolled_back {
                log.position().0
            } else {
                old.raft
            },
            log,
            committed: old.committed.min(kept),
            last_start_counts: old.last_start_counts,
            ..Node::default()
        };
        s.settle(self);
        Some(())
    }

    /// `join.rs`: the leader tells a recovering node how far to catch up.
    pub fn join(&self, s: &mut State, leader: Id, id: Id) -> Option<()> {
        let Mute::Muted(registered) = s.nodes[id].mute else {
            return None;
        };
        let term = s.nodes[leader].highest_term();
        need(s.linked(leader, id) && s.is_leading(leader) && term >= registered)?;
        need(s.nodes[id].leader() == bit(leader) && s.nodes[id].highest_term() == term)?;
        let index = s.nodes[leader].log.len();
        s.nodes[id].mute = Mute::Target {
            index,
            term,
            registered,
        };
        s.settle(self);
        Some(())
    }

    /// `check_request` in `src/log/fencing.rs`: the fence in front of Raft.
    fn passes(&self, s: &State, from: Id, to: Id, term: u8) -> bool {
        let node = &s.nodes[to];
        let deposed = term < node.highest_term();
        let blind = self.broken == Some(Broken::NoTermComparison) && deposed;
        let named = term == node.highest_term() && node.leader() == bit(from);
        let resting = node.promise > term && self.broken != Some(Broken::NoPromise);
        s.linked(from, to) && (blind || named) && !resting
    }

    /// The winner gets exactly these Raft votes (`Effect::Seek`). Its first entry is its TermStart.
    pub fn seek(&self, s: &mut State, id: Id, voters: Set) -> Option<()> {
        let term = s.won(id)?;
        need(self.may_vote(&s.nodes[id]) && !s.has_started(id, term))?;
        need(s.nodes[id].awaited(term) & !(voters | bit(id)) == 0)?;
        need(self.is_free(s, id, term))?;
        need(self.counts_as_quorum(&s.nodes[id], voters | bit(id)))?;
        for voter in ids(voters) {
            let fresh = s.nodes[id].log.position() >= s.nodes[voter].log.position();
            let votes = fresh && self.may_vote(&s.nodes[voter]);
            need(votes && self.passes(s, id, voter, term))?;
        }
        let all = voters | bit(id);
        let raft = 1 + ids(all).map(|v| s.nodes[v].raft).max().unwrap_or(0);
        for voter in ids(all) {
            s.nodes[voter].step_down(raft);
        }
        s.nodes[id].leads = true;
        s.nodes[id].awaits = (0, 0);
        self.start(s, id)
    }

    /// `start_term` in `winner.rs`: a node that is still Raft's leader from an earlier term only writes the TermStart.
    pub fn start(&self, s: &mut State, id: Id) -> Option<()> {
        let term = s.won(id)?;
        need(s.nodes[id].leads && self.may_vote(&s.nodes[id]) && !s.has_started(id, term))?;
        need(self.is_free(s, id, term))?;
        if s.chain.leader == bit(id) {
            s.mandate = 0;
        }
        Self::write(s, id, Body::Start(term));
        s.settle(self);
        Some(())
    }

    /// A winner that has signed for the next term must not lead, or it would get ahead of that candidate.
    fn is_free(&self, s: &State, id: Id, term: u8) -> bool {
        s.nodes[id].promise <= term || self.broken == Some(Broken::WinnerIgnoresItsPromise)
    }

    fn write(s: &mut State, id: Id, body: Body) {
        let node = &mut s.nodes[id];
        let raft = node.raft;
        let by = bit(id);
        node.log.push(Entry { raft, by, body });
        node.acks[id] = node.log.len();
    }

    /// A client's write, or a change of the voters. A leader that is bound by its ballot writes nothing (`pen_down`).
    pub fn propose(&self, s: &mut State, id: Id, body: Body) -> Option<()> {
        need(s.is_leading(id) && s.nodes[id].promise == 0)?;
        Self::write(s, id, body);
        s.settle(self);
        Some(())
    }

    /// A follower receives the leader's entries and commit index, and the leader receives its response.
    pub fn append(&self, s: &mut State, from: Id, to: Id) -> Option<()> {
        let term = s.won(from)?;
        let leader = s.nodes[from];
        need(leader.leads && self.may_vote(&leader) && self.passes(s, from, to, term))?;
        if leader.raft < s.nodes[to].raft {
            // The follower has voted since, and reports that.
            s.nodes[from].step_down(s.nodes[to].raft);
            s.settle(self);
            return Some(());
        }
        let has_all = |id: Id| id != from && leader.acks[id] == leader.log.len();
        let is_seated = s.chain.seated & bit(to) != 0;
        need(!self.delays_unseated || is_seated || ids(s.chain.seated).any(has_all))?;
        let node = &mut s.nodes[to];
        // Different content under one id, or a truncation of committed entries, stops the follower.
        let (ours, theirs) = (node.log.entries(), leader.log.entries());
        let same = ours.iter().zip(theirs).take_while(|(a, b)| a == b).count();
        need(same >= usize::from(node.committed))?;
        if let (Some(a), Some(b)) = (ours.get(same), theirs.get(same)) {
            need(a.raft != b.raft)?;
        }
        if same < theirs.len() {
            node.log = leader.log;
        }
        node.committed = node.committed.max(leader.committed);
        node.step_down(leader.raft);
        s.nodes[from].acks[to] = leader.log.len();
        s.settle(self);
        Some(())
    }

    /// A quorum has acknowledged an entry of this Raft term, so the client gets its response.
    pub fn commit(&self, s: &mut State, id: Id) -> Option<()> {
        let node = s.nodes[id];
        need(node.leads)?;
        let held = |index: u8| {
            let holders = ids(self.members).filter(|f| node.acks[*f] >= index);
            holders.fold(0, |set, f| set | bit(f))
        };
        let current = |index: &u8| node.log.entries()[usize::from(*index) - 1].raft == node.raft;
        let index = (node.committed + 1..=node.log.len())
            .rev()
            .filter(current)
            .find(|index| self.counts_as_quorum(&node, held(*index)))?;
        s.nodes[id].committed = index;
        let committed = node.log.first(index);
        if committed.contains(&s.acked) {
            s.acked = committed;
        } else if !s.acked.contains(&committed) {
            s.fault = Some(Fault::AcknowledgedEntryLost);
        }
        s.settle(self);
        Some(())
    }

    /// `seat` in the contract: the log has made it a voter.
    pub fn seat(&self, s: &mut State, id: Id) -> Option<()> {
        let node = &s.nodes[id];
        let committed = node.log.first(node.committed);
        let grown = committed.entries().iter().any(|e| e.body == Body::Grown);
        need(s.is_leading(id) && s.chain.leader == bit(id) && grown)?;
        need(s.chain.seated != self.members)?;
        s.chain.seated = self.members;
        if !self.strict {
            // The leader was elected by a smaller voter set.
            s.mandate = 0;
        }
        s.settle(self);
        Some(())
    }
}
