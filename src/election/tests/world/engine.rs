//! A model of the log: Raft without its own elections, behind the fence. Requests are atomic, but a request or its
//! response may be lost. As in production, the fence consults the node's cluster state machine.

use crate::storage::Hang;
use crate::world::{Node, World};
use std::collections::{BTreeMap, BTreeSet};
use synod_election::{Cluster, Lifecycle, Mute, RaftStatus};
use synod_wire::{Anchor, Hash, Incarnation, LogPosition, Term, Token};

/// A follower that hears its leader votes for nobody else.
const LEASE_MS: u64 = 300;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Body {
    /// The first voters. Raft's first entry holds nothing else, whichever node bootstraps.
    Genesis(Vec<Token>),
    /// The voters from here on; counts as soon as it is written, as in Raft.
    Voters(Vec<Token>),
    /// A new Raft leader's empty entry.
    Blank(Token),
    /// It includes the recovering voters, and the term mark that owners gave up.
    TermStart(Term, Token, Vec<Token>, Option<Anchor>),
    Write(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub raft_term: u64,
    /// Its author's wall clock. Raft's own entries have no time.
    pub time_ms: u64,
    pub body: Body,
}

/// What survives a crash, unless the host gives back an older one.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub raft_term: u64,
    pub voted_for: Option<Token>,
    pub log: Vec<Entry>,
    pub committed: usize,
    /// A follower that lacks any of the first `compacted` entries needs a snapshot.
    pub compacted: usize,
    /// Its node was here before the first election.
    pub founding: bool,
    /// It lost a log, and has not caught up since.
    pub refilling: bool,
}

#[derive(Default)]
pub struct Engine {
    pub disk: Disk,
    pub leads: bool,
    pub beat_due: u64,
    /// Follower: length known to match, time of its last acknowledgement.
    pub acks: BTreeMap<Token, (usize, u64)>,
    /// When the fence admitted the last append.
    pub admitted: Option<u64>,
    pub hang: Option<Hang>,
}

impl Disk {
    pub fn is_founders(&self) -> bool {
        self.founding && self.log.is_empty()
    }

    pub fn position(&self) -> LogPosition {
        self.position_at(self.log.len())
    }

    fn position_at(&self, len: usize) -> LogPosition {
        self.log[..len]
            .last()
            .map_or(LogPosition::default(), |e| LogPosition {
                raft_term: e.raft_term,
                index: len as u64,
            })
    }

    /// Whose acknowledgements and votes count, and the length of the log that says so.
    pub fn voters(&self) -> (&[Token], usize) {
        let named = |(at, entry): (usize, &'_ Entry)| match &entry.body {
            Body::Genesis(..) | Body::Voters(_) => Some(at),
            Body::Blank(_) | Body::TermStart(..) | Body::Write(_) => None,
        };
        match self.log.iter().enumerate().rev().find_map(named) {
            None => (&[], 0),
            Some(at) => match &self.log[at].body {
                Body::Genesis(voters) | Body::Voters(voters) => (voters, at + 1),
                Body::Blank(_) | Body::TermStart(..) | Body::Write(_) => (&[], 0),
            },
        }
    }

    /// The first TermStart of a term counts, and terms only grow.
    fn log_term(&self, applied: usize) -> Option<(Term, Token)> {
        let starts = self.log[..applied].iter().filter_map(|e| match &e.body {
            Body::TermStart(term, leader, ..) => Some((*term, *leader)),
            Body::Genesis(..) | Body::Voters(_) | Body::Blank(_) | Body::Write(_) => None,
        });
        starts.fold(None, |now, start| match now {
            Some((term, _)) if start.0 <= term => now,
            _ => Some(start),
        })
    }
}

impl Disk {
    /// The index and term mark of each term's start. After a recovery, marks count on from the one that was given up.
    fn term_marks(&self, applied: usize) -> Vec<(u64, Anchor)> {
        let (mut newest, mut base, mut term_marks) = (Term(0), 0, Vec::new());
        for (at, entry) in self.log[..applied].iter().enumerate() {
            if let Body::TermStart(term, _, _, let_go) = &entry.body
                && *term > newest
            {
                newest = *term;
                base = let_go.map_or(base, |mark| mark.index);
                let mut root = Hash([7; 32]);
                root.0[..8].copy_from_slice(&entry.raft_term.to_be_bytes());
                let index = at as u64 + 1;
                let mark = Anchor {
                    index: base + index,
                    root,
                };
                term_marks.push((index, mark));
            }
        }
        term_marks
    }

    pub fn log_time_ms(&self) -> u64 {
        let committed = self.log[..self.committed].iter();
        committed.map(|entry| entry.time_ms).max().unwrap_or(0)
    }

    fn held_mark(&self, mark: Anchor, applied: usize) -> Option<Anchor> {
        let committed = self.log[..applied].iter();
        let gone = |e: &Entry| matches!(&e.body, Body::TermStart(.., Some(gone)) if *gone == mark);
        let has =
            self.term_marks(applied).iter().any(|(_, a)| *a == mark) || { committed }.any(gone);
        has.then_some(mark)
    }
}

impl Engine {
    pub fn facts(&self, now: u64, me: Token, fail_ms: u64, mark: Anchor) -> RaftStatus {
        let applied = self.applied();
        RaftStatus {
            position: self.disk.position_at(self.durable()),
            appended: self.disk.position().index,
            committed: self.disk.committed as u64,
            applied: applied as u64,
            bootstrapped: !self.disk.log.is_empty(),
            leading: self.has_quorum(now, me, fail_ms),
            stalled: self.leads && !self.has_quorum(now, me, fail_ms),
            stopped: false,
            is_saving_vote: false,
            append_age_ms: self.admitted.map(|at| now - at),
            voters: match self.disk.voters().0 {
                [] => Vec::new(),
                voters => vec![voters.iter().copied().collect()],
            },
            log_term: self.disk.log_term(applied),
            begun: self.disk.term_marks(applied).last().copied(),
            held_anchor: self.disk.held_mark(mark, applied),
        }
    }

    /// Leads, and a majority acknowledged it within this time.
    fn has_quorum(&self, now: u64, me: Token, within_ms: u64) -> bool {
        let (voters, _) = self.disk.voters();
        let fresh =
            |t: &&Token| **t == me || self.acks.get(t).is_some_and(|ack| now - ack.1 < within_ms);
        self.leads && voters.iter().filter(fresh).count() > voters.len() / 2
    }

    /// Raft's own entries have no time.
    pub fn append_own(&mut self, body: Body) {
        self.push(0, body);
    }

    /// The entry's time is never before log time (`Stamp` in `src/log/raft/propose.rs`).
    pub fn append_at(&mut self, clock_ms: u64, body: Body) {
        self.push(clock_ms.max(self.disk.log_time_ms()), body);
    }

    fn push(&mut self, time_ms: u64, body: Body) {
        let raft_term = self.disk.raft_term;
        self.disk.log.push(Entry {
            raft_term,
            time_ms,
            body,
        });
    }

    fn saw(&mut self, raft_term: u64) {
        if raft_term > self.disk.raft_term {
            self.disk.raft_term = raft_term;
            self.disk.voted_for = None;
            self.leads = false;
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ask {
    Vote,
    Append,
}

impl World {
    /// The fence of `to`. A refusal may make it read the chain.
    fn gate(&mut self, from: Token, to: Token, term: Term, ask: Ask) -> bool {
        let (now, clock) = (self.now, self.monotonic_ms(to));
        let blind = self.bugs.gate_ignores_promise;
        let incarnation = self.nodes[&from].incarnation;
        let Some(node) = self.nodes.get_mut(&to) else {
            return false;
        };
        let Some(cluster) = &node.cluster else {
            return false;
        };
        if known_incarnation(node, from) != Some(incarnation) {
            return false;
        }
        let known = cluster.highest_term();
        if term > known {
            node.look_due = now;
        }
        let resting = cluster
            .promise()
            .is_some_and(|p| clock < p.until_ms && term < p.term);
        let muted = matches!(cluster.mute(), Mute::Muted { .. });
        let forgets = self.bugs.terms_are_not_compared;
        let passes = (forgets || term == known && cluster.leader() == Some(from))
            && (blind || !resting)
            && !(muted && ask == Ask::Vote);
        if term < known {
            self.look_now(from);
        }
        passes
    }

    /// `Effect::Seek`: pre-vote, then vote. It never interrupts a leader that is heard.
    pub fn seek(&mut self, from: Token) {
        if self.has_outdated_leadership(from) {
            self.node(from).engine.leads = false;
            return;
        }
        let Some(term) = self.claim(from) else { return };
        let engine = &self.nodes[&from].engine;
        // A vote needs an fsync.
        if engine.leads || !engine.can_sync() {
            return;
        }
        let willing = |w: &Self, to: Token| {
            let (mine, theirs) = (&w.nodes[&from].engine, &w.nodes[&to].engine);
            let leased = theirs.has_quorum(w.now, to, LEASE_MS)
                || theirs.admitted.is_some_and(|at| w.now - at < LEASE_MS);
            !leased && theirs.can_sync() && mine.disk.position() >= theirs.disk.position()
        };
        let voters = self.nodes[&from].engine.disk.voters().0.to_vec();
        if !voters.contains(&from) {
            return;
        }
        let quorum = voters.len() / 2 + 1;
        let others: Vec<Token> = voters.into_iter().filter(|t| *t != from).collect();
        let pre = others.iter().copied().filter(|to| {
            self.request(from, *to)
                && self.gate(from, *to, term, Ask::Vote)
                && willing(self, *to)
                && self.answer()
        });
        if pre.count() + 1 < quorum {
            return;
        }
        let engine = &mut self.node(from).engine;
        engine.disk.raft_term += 1;
        engine.disk.voted_for = Some(from);
        let raft_term = engine.disk.raft_term;
        let mut votes = BTreeSet::from([from]);
        for to in others {
            if !self.request(from, to)
                || !self.gate(from, to, term, Ask::Vote)
                || !willing(self, to)
            {
                continue;
            }
            let peer = &mut self.node(to).engine;
            peer.saw(raft_term);
            let free = peer.disk.voted_for.is_none_or(|other| other == from);
            let theirs = peer.disk.raft_term;
            if theirs == raft_term && free {
                peer.disk.voted_for = Some(from);
                votes.extend(self.answer().then_some(to));
            } else if self.answer() {
                self.node(from).engine.saw(theirs);
            }
        }
        let (now, required) = (self.now, self.required_votes(from));
        let engine = &mut self.node(from).engine;
        if votes.len() >= quorum && required.is_subset(&votes) && engine.disk.raft_term == raft_term
        {
            engine.leads = true;
            engine.acks.clear();
            engine.beat_due = now;
            engine.append_own(Body::Blank(from));
        }
    }

    /// Raft's heartbeat, which carries every entry that a follower lacks.
    pub fn append_to_all(&mut self, from: Token) {
        let Some(term) = self.claim(from) else { return };
        for to in self.all_but(from) {
            if self.nodes[&from].engine.leads
                && self.request(from, to)
                && self.gate(from, to, term, Ask::Append)
            {
                self.append(from, to);
            }
        }
        self.commit(from);
    }

    fn append(&mut self, from: Token, to: Token) {
        let (raft_term, committed, log) = {
            let disk = &self.nodes[&from].engine.disk;
            (disk.raft_term, disk.committed, disk.log.clone())
        };
        if self.is_ahead(to, &log, committed) {
            return;
        }
        let (now, refuses_snapshot) = (self.now, self.refuses_snapshot(from, to));
        let peer = &mut self.node(to).engine;
        peer.admitted = Some(now);
        if raft_term < peer.disk.raft_term {
            let theirs = peer.disk.raft_term;
            if self.answer() {
                self.node(from).engine.saw(theirs);
            }
            return;
        }
        if raft_term > peer.disk.raft_term && !peer.can_sync() {
            peer.leads = false;
            return;
        }
        peer.saw(raft_term);
        if peer.leads {
            self.violation(format!("{from} and {to} both lead raft term {raft_term}"));
            return;
        }
        if refuses_snapshot {
            // It still answers heartbeats.
            self.node(from).engine.acks.insert(to, (0, now));
            return;
        }
        let can_sync = peer.can_sync();
        let disk = &mut peer.disk;
        let same = disk
            .log
            .iter()
            .zip(&log)
            .take_while(|(a, b)| a == b)
            .count();
        if let (Some(a), Some(b)) = (disk.log.get(same), log.get(same)) {
            if a.raft_term == b.raft_term {
                self.diverged += 1;
                return;
            }
            if same < disk.committed {
                self.violation(format!(
                    "{from} would cut what {to} has committed at {same}"
                ));
                return;
            }
            if !can_sync {
                return;
            }
            disk.log.truncate(same);
        }
        disk.log
            .extend_from_slice(&log[disk.log.len().min(log.len())..]);
        disk.committed = disk.committed.max(committed.min(disk.log.len()));
        if peer.durable() >= log.len() && self.answer() {
            self.node(from).engine.acks.insert(to, (log.len(), now));
        }
    }

    /// The winner of a cold start needs each of these voters, as in `src/log/raft/barrier.rs`.
    fn required_votes(&self, token: Token) -> BTreeSet<Token> {
        let cluster = self.nodes[&token].cluster.iter();
        cluster.flat_map(Cluster::required_votes).collect()
    }

    fn commit(&mut self, from: Token) {
        let (now, required) = (self.now, self.required_votes(from));
        let engine = &mut self.node(from).engine;
        let accepts = |token: &Token| {
            let ack = engine.acks.get(token);
            *token == from || ack.is_some_and(|(_, at)| now - at < LEASE_MS)
        };
        if !engine.leads || !required.iter().all(accepts) {
            return;
        }
        let own = engine.durable();
        let held = |t: &Token| match engine.acks.get(t) {
            _ if *t == from => own,
            Some((len, _)) => *len,
            None => 0,
        };
        let mut held: Vec<usize> = engine.disk.voters().0.iter().map(held).collect();
        held.sort_unstable_by(|a, b| b.cmp(a));
        let majority = held[held.len() / 2];
        let current = majority > engine.disk.committed
            && engine.disk.log[majority - 1].raft_term == engine.disk.raft_term;
        if current {
            engine.disk.committed = majority;
        }
    }

    fn has_outdated_leadership(&self, token: Token) -> bool {
        let cluster = self.nodes[&token].cluster.as_ref();
        cluster.is_some_and(Cluster::has_outdated_raft_leadership)
    }

    /// The term in which this node may send Raft requests.
    fn claim(&self, token: Token) -> Option<Term> {
        let node = &self.nodes[&token];
        let cluster = node.cluster.as_ref()?;
        let leads_on = self.bugs.terms_are_not_compared
            && node.engine.leads
            && !self.has_outdated_leadership(token);
        // No simulated node rests, and only dead nodes are removed from the contract.
        let claimed = Lifecycle::default().claimed_term(self.monotonic_ms(token), cluster);
        claimed.or(leads_on.then(|| cluster.highest_term()))
    }
}

fn known_incarnation(node: &Node, token: Token) -> Option<Incarnation> {
    node.view.as_ref()?.member(token).map(|m| m.incarnation)
}
