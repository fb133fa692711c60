//! The invariants that are checked after every step: one leader per term, no committed entry is lost, and a recovering
//! node signs only in a cold start. It also detects a winner whose signers got ahead of it, which costs an election.

use crate::contract::UNIX;
use crate::engine::{Body, Entry};
use crate::network::PROBE_DEADLINE_MS;
use crate::world::World;
use std::collections::{BTreeMap, BTreeSet};
use synod_election::{Effect, Mute};
use synod_wire::message::{Cold, Voice};
use synod_wire::{Certificate, Incarnation, LogPosition, Message, Term, Token};

/// How stale a recovering node's view of its peers may be.
const PICTURE_MS: u64 = 1_500;

/// An election whose winner must also win the Raft vote, as long as its signers are live.
struct Mandate {
    term: Term,
    leader: Token,
    signers: Vec<(Token, Incarnation)>,
    /// The ballots' deadline, in the world's time: their promises last longer.
    until: u64,
}

#[derive(Default)]
pub struct Checker {
    /// What was ever committed anywhere, in order.
    pub truth: Vec<Entry>,
    /// The leader of each term.
    office: BTreeMap<Term, Token>,
    /// When each node last lacked an up-to-date majority.
    lacked: BTreeMap<Token, u64>,
    elected: BTreeMap<Term, (Token, u64)>,
    /// Elections that a reorganisation undid. Their TermStart may still be in the log.
    taken_back: BTreeSet<(Term, Token)>,
    /// The leader that answered each incarnation's JOIN.
    pub baselines: BTreeMap<(Token, Incarnation), Token>,
    pub synchronized: BTreeSet<(Token, Incarnation)>,
    pub violations: Vec<String>,
    /// Whom each node signed for last: the term, and how far its log was.
    signed: BTreeMap<Token, (Term, LogPosition)>,
    mandate: Option<Mandate>,
    /// Terms whose winner could not lead, because a signer had got ahead of it.
    pub outvoted: Vec<Term>,
}

impl Checker {
    pub fn elected(&mut self, term: Term, candidate: Token, now: u64) {
        if self.elected.insert(term, (candidate, now)).is_some() {
            self.violations
                .push(format!("two elections of term {term}"));
        }
    }

    pub fn take_back(&mut self, term: Term) {
        if let Some((leader, _)) = self.elected.remove(&term) {
            self.taken_back.insert((term, leader));
        }
    }

    /// This node's promises have ended too early.
    pub fn released(&mut self, token: Token) {
        self.signed.remove(&token);
        self.mandate
            .take_if(|m| m.signers.iter().any(|(t, _)| *t == token));
    }

    /// Elections whose winner never got its TermStart committed.
    pub fn lost_elections(&self) -> Vec<Term> {
        let started = |term: &Term| {
            let is_start = |e: &Entry| matches!(&e.body, Body::TermStart(t, ..) if t == term);
            self.truth.iter().any(is_start)
        };
        self.elected
            .keys()
            .copied()
            .filter(|term| !started(term))
            .collect()
    }
}

impl World {
    pub fn violation(&mut self, what: String) {
        self.note(format!("VIOLATION: {what}"));
        self.judge.violations.push(what);
    }

    pub fn check_now(&mut self) {
        for token in self.tokens() {
            self.check_commits(token);
            self.check_leadership(token);
            self.watch_majority(token);
        }
        self.check_mandate();
    }

    pub fn see_ballot(&mut self, token: Token, message: &Message) {
        let Message::Ballot { ballot, .. } = message else {
            return;
        };
        self.signed_at = Some(self.now);
        let position = self.nodes[&token].engine.disk.position();
        let signed = self.judge.signed.entry(token).or_default();
        // A repeated request gets the same ballot, so the log position of the first promise counts.
        if signed.0 != ballot.term {
            *signed = (ballot.term, position);
        }
    }

    /// Upon an election.
    pub fn give_mandate(&mut self, certificate: &Certificate) {
        let ballot = &certificate.ballot;
        let position = self.nodes[&ballot.candidate].engine.disk.position();
        // A node knows its log only as of its last tick, so it may sign for a candidate that it has just got ahead of.
        let is_fair = |token: &Token| {
            let signed = self.judge.signed.get(token);
            *token == ballot.candidate
                || signed.is_some_and(|(term, at)| *term == ballot.term && *at <= position)
        };
        let signers: Vec<Token> = certificate.signatures.iter().map(|s| s.token).collect();
        let boot = |token: &Token| (*token, self.nodes[token].incarnation);
        let mandate = signers.iter().all(is_fair).then(|| Mandate {
            term: ballot.term,
            leader: ballot.candidate,
            signers: signers.iter().map(boot).collect(),
            until: ballot.deadline.saturating_sub(UNIX) * 1_000,
        });
        self.judge.mandate = mandate;
    }

    /// A candidate elected by live signers also wins the Raft vote (`tests/model/elections` has the same claim).
    fn check_mandate(&mut self) {
        let Some(mandate) = self.judge.mandate.take() else {
            return;
        };
        let lives = |(token, boot): &(Token, Incarnation)| {
            let node = &self.nodes[token];
            node.cluster.is_some() && node.incarnation == *boot
        };
        let disk = &self.nodes[&mandate.leader].engine.disk;
        let start = |e: &Entry| matches!(&e.body, Body::TermStart(t, ..) if *t == mandate.term);
        let (voters, _) = disk.voters();
        // While a voter is added, a majority of the seats need not be a majority of Raft's voters.
        let same = voters.len() as u64 == self.contract.view.seated_count
            && voters.iter().all(|token| self.contract.is_seated(*token));
        let counts = self.contract.view.term == mandate.term
            && self.now < mandate.until
            && same
            && mandate.signers.iter().all(lives)
            && !disk.log.iter().rev().any(start);
        if !counts {
            return;
        }
        let behind = |(token, _): &&(Token, Incarnation)| {
            self.nodes[token].engine.disk.position() <= disk.position()
        };
        if 2 * mandate.signers.iter().filter(behind).count() > voters.len() {
            self.judge.mandate = Some(mandate);
        } else {
            self.judge.outvoted.push(mandate.term);
        }
    }

    fn check_commits(&mut self, token: Token) {
        let disk = &self.nodes[&token].engine.disk;
        let truth = &self.judge.truth;
        let known = disk.committed.min(truth.len());
        let agrees = known == 0 || disk.log[known - 1] == truth[known - 1];
        let news: Vec<Entry> = disk.log[known..disk.committed].to_vec();
        if !agrees {
            return self.violation(format!("{token} committed something else at {known}"));
        }
        for entry in news {
            if let Body::TermStart(term, leader, ..) = &entry.body
                && self.judge.elected.get(term).map(|(who, _)| who) != Some(leader)
                && !self.judge.taken_back.contains(&(*term, *leader))
            {
                self.violation(format!("{leader} leads term {term} without an election"));
            }
            self.judge.truth.push(entry);
        }
    }

    fn check_leadership(&mut self, token: Token) {
        let node = &self.nodes[&token];
        let Some(term) = node
            .cluster
            .as_ref()
            .filter(|c| c.is_leading())
            .map(|c| c.highest_term())
        else {
            return;
        };
        // A later winner commits before its TermStart does. The earlier leader is deposed then, but cannot know it yet.
        let newest = self.judge.elected.keys().next_back().copied();
        let holder = *self.judge.office.entry(term).or_insert(token);
        let len = self.judge.truth.len();
        let holds = len == 0 || node.engine.disk.log.get(len - 1) == self.judge.truth.last();
        if holder != token {
            self.violation(format!("{holder} and {token} in office in term {term}"));
        }
        if newest.is_none_or(|newest| term >= newest) && !holds {
            self.violation(format!(
                "{token} is in office without entry {len} that was committed"
            ));
        }
    }

    fn watch_majority(&mut self, token: Token) {
        let is_muted = |c: &synod_election::Cluster| !c.mute().may_speak();
        let has_cuts = !self.network.links_cut.is_empty() || !self.network.one_way.is_empty();
        // A node that starts after a cut has healed may still be asked by a candidate whose last probe has failed.
        if !(self.nodes[&token].cluster.as_ref()).map_or(has_cuts, is_muted) {
            return;
        }
        let unmuted = |other: &Token| {
            let node = &self.nodes[other];
            let near = *other == token || self.network.passes_datagrams(*other, token);
            let healthy = !node.paused && !node.engine.has_backlog();
            near && healthy && node.cluster.as_ref().is_some_and(|c| c.mute().may_speak())
        };
        let seated: Vec<Token> = self
            .tokens()
            .into_iter()
            .filter(|t| self.contract.is_seated(*t))
            .collect();
        let few = seated.iter().filter(|t| unmuted(t)).count() * 2 <= seated.len();
        if few || !self.can_elect_without_cold_start() || self.offices_in_vain() >= 4 {
            // A failed probe counts until the next one has ended.
            let until = self.now + u64::from(has_cuts) * PROBE_DEADLINE_MS;
            let lacked = self.judge.lacked.entry(token).or_default();
            *lacked = until.max(*lacked);
        }
    }

    /// The number of elections since the last one whose winner became leader.
    fn offices_in_vain(&self) -> usize {
        let start = |entry: &Entry| match &entry.body {
            Body::TermStart(term, ..) => Some(*term),
            _ => None,
        };
        let last = self.judge.truth.iter().rev().find_map(start);
        let later = |term: &&Term| last.is_some_and(|last| **term > last);
        self.contract.elections.keys().filter(later).count()
    }

    /// `was` is the node's recovery state before the event that caused this effect.
    pub fn check_muted_signer(&mut self, token: Token, was: Mute, effect: &Effect) {
        let signs = match effect {
            Effect::Send {
                message: Message::Ballot { voice, .. },
                ..
            } => Some(*voice != Voice::Full),
            Effect::Send {
                message: Message::BallotRequest { cold_start, .. },
                ..
            } => Some(*cold_start != Cold::No),
            _ => None,
        };
        let (Some(says_so), Mute::Muted { .. }) = (signs, was) else {
            return;
        };
        let unmuted_since = |c: &synod_election::Cluster| c.mute().may_speak();
        if self.nodes[&token]
            .cluster
            .as_ref()
            .is_some_and(unmuted_since)
        {
            return;
        }
        let lacked = self.judge.lacked.get(&token).copied().unwrap_or(0);
        if !says_so || self.now > lacked + PICTURE_MS {
            self.violation(format!("{token} signs although it is muted"));
        }
    }
}
