//! A cold start of five nodes, whose winner gets no Raft votes.

use crate::{elected, identity, key, reported};
use std::collections::BTreeSet;
use synod_election::{Cluster, Effect, Event, Mute, RaftStatus, Settings};
use synod_wire::message::{Heartbeat, Role, Voice};
use synod_wire::{Anchor, ChainView, LogPosition, Message, SessionKey, Term, Token};

const ME: Token = Token(5);
const TERM: Term = Term(4);
const POSITION: LogPosition = LogPosition {
    raft_term: 1,
    index: 5,
};
const CERTIFICATE_WITHIN_MS: u64 = 30_000;

fn view(term: Term) -> ChainView {
    let all = [(1, 1), (2, 1), (3, 1), (4, 1), (5, 1)];
    elected(ME, term.0, term.0, &all)
}

fn vacancy() -> ChainView {
    let mut vacant = view(Term(TERM.0 - 1));
    vacant.leader = None;
    vacant
}

/// A restarted node whose muted peers sign every ballot.
struct Candidate {
    cluster: Cluster,
    now: u64,
    log_term: Option<(Term, Token)>,
    /// This peer registers a new session as soon as it has signed.
    restarts: Option<Token>,
}

impl Candidate {
    /// It has submitted a certificate for [`TERM`].
    fn new(log_term: Option<(Term, Token)>) -> Self {
        let mut candidate = Self::started(log_term);
        candidate.run_until_certificate(TERM, |_| {});
        candidate
    }

    fn started(log_term: Option<(Term, Token)>) -> Self {
        let mut cluster = Cluster::new(Settings::lan(), identity(ME, 1, true), 0);
        cluster.handle(0, Event::Chain(vacancy()));
        Self {
            cluster,
            now: 0,
            log_term,
            restarts: None,
        }
    }

    /// Returns the votes that it then requires.
    fn win(&mut self) -> BTreeSet<Token> {
        self.cluster.handle(self.now, Event::Chain(view(TERM)));
        self.cluster.required_votes()
    }

    fn run_until_certificate(&mut self, term: Term, check: impl Fn(&Cluster)) {
        let end = self.now + CERTIFICATE_WITHIN_MS;
        while self.now < end {
            self.tick();
            check(&self.cluster);
            while let Some(effect) = self.cluster.poll() {
                if matches!(&effect, Effect::Elect(it) if it.ballot.term == term) {
                    return check(&self.cluster);
                }
                if let Effect::Send {
                    to: Some(signer),
                    message: Message::BallotRequest { ballot, .. },
                } = effect
                {
                    let signed = identity(signer, 1, true)
                        .domain
                        .sign(&key(), signer, &ballot);
                    let answer = Message::Ballot {
                        ballot,
                        signature: signed.signature,
                        voice: Voice::Disk,
                    };
                    self.hear(signer, &answer);
                    if self.restarts.take_if(|it| *it == signer).is_some() {
                        self.register_again(signer);
                    }
                }
            }
        }
        panic!("no certificate for term {term}");
    }

    fn register_again(&mut self, token: Token) {
        let mut chain = vacancy();
        let member = chain.members.iter_mut().find(|it| it.token == token);
        let key = SessionKey::from_bytes(&[8; 32]).expect("a key");
        member.expect("a member").session = key.public();
        self.cluster.handle(self.now, Event::Chain(chain));
    }

    fn tick(&mut self) {
        self.now += 100;
        let beat = Message::Heartbeat(Heartbeat {
            role: Role::Follower,
            muted: true,
            term: self.cluster.highest_term(),
            position: POSITION,
            committed: POSITION.index,
            applied: Anchor::default(),
            http: String::new(),
            unheard: Vec::new(),
        });
        (1..=4).for_each(|peer| self.hear(Token(peer), &beat));
        let facts = RaftStatus {
            position: POSITION,
            bootstrapped: true,
            voters: vec![(1..=5).map(Token).collect()],
            log_term: self.log_term,
            ..RaftStatus::default()
        };
        self.cluster.handle(self.now, Event::Tick(facts));
    }

    fn hear(&mut self, from: Token, message: &Message) {
        self.cluster
            .handle(self.now, Event::Frame(reported(from, message)));
    }
}

/// It keeps asking for Raft votes in the term that it has won, and a stale disk would grant one.
#[test]
fn a_winner_requires_its_signers_votes_while_it_stands_for_the_next_term() {
    let mut candidate = Candidate::new(None);
    let required = candidate.win();
    assert_eq!(required.len(), 4);
    candidate.run_until_certificate(Term(TERM.0 + 1), |cluster| {
        assert_eq!(cluster.required_votes(), required);
    });
}

/// The new session may have a stale disk, so its Raft vote does not stand for the ballot of the old one.
#[test]
fn a_ballot_stops_counting_when_its_signer_restarts() {
    let mut candidate = Candidate::started(None);
    candidate.restarts = Some(Token(1));
    candidate.run_until_certificate(TERM, |_| {});
    assert_eq!(candidate.restarts, None);
    assert_eq!(candidate.win(), (2..=5).map(Token).collect());
}

#[test]
fn a_term_start_from_before_a_reorganisation_replaces_neither_election_nor_votes() {
    let mut candidate = Candidate::new(Some((TERM, ME)));
    assert_eq!(candidate.cluster.mute(), Mute::Muted { target: None });
    assert_eq!(candidate.win().len(), 4);
    assert_eq!(candidate.cluster.mute(), Mute::ColdStart { term: TERM });
}

#[test]
fn a_sole_recovering_voter_leaves_its_term_alone_once_it_has_signed_for_the_next() {
    let (me, members) = (Token(1), [(1, 1)]);
    let mut cluster = Cluster::new(Settings::lan(), identity(me, 1, true), 0);
    let mut vacant = elected(me, 1, 0, &members);
    vacant.leader = None;
    cluster.handle(0, Event::Chain(vacant));
    let mut asked_for_votes = false;
    // Raft never makes it leader, so it gives up term 2.
    for now in (100..60_000).step_by(100) {
        let facts = RaftStatus {
            bootstrapped: true,
            voters: vec![[me].into()],
            ..RaftStatus::default()
        };
        cluster.handle(now, Event::Tick(facts));
        let effects = Vec::from_iter(std::iter::from_fn(|| cluster.poll()));
        let asks = effects.contains(&Effect::Seek);
        let stands_for = effects.iter().find_map(|effect| match effect {
            Effect::Elect(certificate) => Some(certificate.ballot.term),
            _ => None,
        });
        match stands_for {
            Some(Term(2)) => cluster.handle(now, Event::Chain(elected(me, 2, 1, &members))),
            Some(_) => return assert!(asked_for_votes && !asks),
            None => asked_for_votes |= asks,
        }
    }
    panic!("it never stood for term 3");
}
