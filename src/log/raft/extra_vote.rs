//! Makes a winner wait for one vote more than a majority while a reorganisation can remove its election. See
//! docs/design/reorganisations.md.
//!
//! openraft counts any majority, so granted votes are held back until there are enough. Pre-votes are held back too, so
//! that a winner which has to wait raises no Raft term.
//!
//! The extra voter only has to remember the Raft term. So it may be a *witness*: a recovering voter, whose vote
//! openraft never sees.

use super::{Inner, Log};
use crate::fencing::Refusal;
use crate::format::rpc::{Response, VoteRequest};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use synod_wire::{Term, Token};
use tokio::sync::watch;

/// The votes that the winner of a term needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExtraVote {
    /// The contract's term.
    pub term: Term,
    /// The node that the contract has elected for it.
    pub winner: Token,
    /// Each of these voter sets has to give one vote more than a majority.
    pub voter_sets: Vec<BTreeSet<Token>>,
    /// With this voter, any majority is enough.
    pub previous_leader: Option<Token>,
    /// The extra vote may be a witness's.
    pub counts_witnesses: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Phase {
    PreVote,
    Vote,
}

#[derive(Default)]
pub(super) struct Votes {
    state: watch::Sender<State>,
    /// This node does not lead in a Raft term below this one.
    raft_term_min: AtomicU64,
    /// The last unconfirmed term in which this node has taken part in a Raft vote, or has taken entries.
    bound_to: AtomicU64,
}

#[derive(Default)]
struct State {
    needed: Option<ExtraVote>,
    /// For each phase.
    granted: [Granted; 2],
}

/// The peers that have granted the newest Raft term.
#[derive(Default)]
struct Granted {
    raft_term: u64,
    voters: BTreeSet<Token>,
    witnesses: BTreeSet<Token>,
}

impl ExtraVote {
    fn has_majority_plus(&self, extra: usize, peers: &BTreeSet<Token>) -> bool {
        let votes = |it: &&Token| **it == self.winner || peers.contains(it);
        (self.voter_sets.iter()).all(|set| set.iter().filter(votes).count() > set.len() / 2 + extra)
    }

    fn is_met(&self, granted: &Granted) -> bool {
        self.previous_leader
            .is_some_and(|it| it == self.winner || granted.voters.contains(&it))
            || self.has_majority_plus(1, &(&granted.voters | &granted.witnesses))
    }
}

impl Inner {
    /// Votes whatever this node's log holds, because the majority has compared the logs.
    pub(super) async fn witness(
        &self,
        mut request: VoteRequest,
        is_pre_vote: bool,
    ) -> Result<Response, Refusal> {
        request.last_log_id = request.last_log_id.max(self.out.store.last());
        let response = match is_pre_vote {
            true => self.pre_vote(request.into()).await?,
            false => self.vote(request.into()).await?,
        };
        Ok(Response::Vote(response.into()))
    }
}

impl Log {
    /// Call this before [`Log::claim`]. With `None`, any majority is enough.
    pub fn require_extra_vote(&self, needed: Option<ExtraVote>) {
        self.0.out.votes.require(needed);
    }

    /// Whether a majority would vote for this node, and only the extra vote is missing.
    pub fn lacks_extra_vote(&self) -> bool {
        self.0.out.votes.lacks_extra()
    }

    /// The term before which this node gives no vote.
    pub fn bound_to(&self) -> Term {
        Term(self.0.out.votes.bound_to.load(Ordering::SeqCst))
    }

    /// Stops all requests for the present Raft term at once, and makes a leader resign.
    pub fn abandon_raft_term(&self) {
        // A vote is stored before its requests leave.
        let next = self
            .0
            .out
            .store
            .vote()
            .map_or(0, |it| it.term.saturating_add(1));
        self.0.out.votes.raft_term_min.store(next, Ordering::SeqCst);
        // The task that sends the heartbeats resigns instead.
        self.send_heartbeat();
    }
}

impl Votes {
    fn require(&self, needed: Option<ExtraVote>) {
        if self.state.borrow().needed != needed {
            self.state.send_replace(State {
                needed,
                ..State::default()
            });
        }
    }

    fn lacks_extra(&self) -> bool {
        let State {
            needed,
            granted: [granted, _],
        } = &*self.state.borrow();
        needed
            .as_ref()
            .is_some_and(|it| it.has_majority_plus(0, &granted.voters) && !it.is_met(granted))
    }

    pub(super) fn counts_witnesses(&self) -> bool {
        let state = self.state.borrow();
        state.needed.as_ref().is_some_and(|it| it.counts_witnesses)
    }

    /// Records that `from` has granted `raft_term` to the winner of `term` as a witness.
    pub(super) fn add_witness(&self, phase: Phase, from: Token, terms: (Term, u64)) {
        self.add(phase, terms, |it| it.witnesses.insert(from));
    }

    fn add(
        &self,
        phase: Phase,
        (term, raft_term): (Term, u64),
        insert: impl FnOnce(&mut Granted) -> bool,
    ) {
        self.state.send_if_modified(|state| {
            let granted = &mut state.granted[phase as usize];
            if state.needed.as_ref().is_none_or(|it| it.term != term)
                || raft_term < granted.raft_term
            {
                return false;
            }
            if granted.raft_term < raft_term {
                *granted = Granted {
                    raft_term,
                    ..Granted::default()
                };
            }
            insert(granted)
        });
    }

    /// Call this before this node asks for a vote or gives one. A leader that a reorganisation has restored must not
    /// outvote its successor, whose election may be mined again.
    pub(super) fn take_part(&self, phase: Phase, term: Term) -> Result<(), String> {
        if matches!(phase, Phase::Vote) {
            self.bind_to(term);
        }
        match self.bound_to.load(Ordering::SeqCst) {
            later if later > term.0 => {
                Err(format!("this node has acted in the later term {later}"))
            }
            _ => Ok(()),
        }
    }

    /// Call this before this node takes entries. A round's leader starts its recorded term without a Raft vote.
    pub(super) fn bind_to(&self, term: Term) {
        if self.state.borrow().needed.is_some() {
            self.bound_to.fetch_max(term.0, Ordering::SeqCst);
        }
    }

    pub(super) fn has_abandoned(&self, raft_term: u64) -> bool {
        raft_term < self.raft_term_min.load(Ordering::SeqCst)
    }

    /// Records that `from` has granted `raft_term` to the winner of `term`, and waits for enough others. Returns false
    /// if they do not follow in time.
    pub(super) async fn pass(
        &self,
        phase: Phase,
        from: Token,
        (term, raft_term): (Term, u64),
        timeout: Duration,
    ) -> bool {
        self.add(phase, (term, raft_term), |it| it.voters.insert(from));
        let mut changes = self.state.subscribe();
        let are_enough = changes.wait_for(|state| {
            let granted = &state.granted[phase as usize];
            (state.needed.as_ref()).is_none_or(|it| {
                (it.term, granted.raft_term) == (term, raft_term) && it.is_met(granted)
            })
        });
        matches!(tokio::time::timeout(timeout, are_enough).await, Ok(Ok(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::Phase::{PreVote, Vote};
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn votes_pass_with_four_of_five_or_the_previous_leader_or_when_the_rule_ends() {
        let votes = Votes::default();
        let pass = |phase, from, term, raft_term| {
            votes.pass(
                phase,
                Token(from),
                (Term(term), raft_term),
                Duration::from_secs(1),
            )
        };
        votes.require(Some(ExtraVote {
            term: Term(7),
            winner: Token(1),
            voter_sets: vec![(1..=5).map(Token).collect()],
            previous_leader: Some(Token(5)),
            counts_witnesses: true,
        }));
        assert!(!pass(PreVote, 2, 7, 2).await && !votes.lacks_extra());
        assert!(!pass(PreVote, 3, 7, 2).await && votes.lacks_extra());
        assert!(!pass(PreVote, 6, 7, 2).await, "no voter");
        assert!(!pass(PreVote, 4, 6, 2).await, "an earlier term");
        assert!(pass(PreVote, 4, 7, 2).await && !votes.lacks_extra());
        assert!(!pass(Vote, 2, 7, 2).await && !pass(Vote, 3, 7, 2).await);
        assert!(!pass(Vote, 4, 7, 3).await, "another Raft term");
        assert!(!pass(Vote, 5, 7, 2).await, "a late vote");
        assert_eq!(
            tokio::join!(pass(Vote, 2, 7, 3), pass(Vote, 3, 7, 3)),
            (true, true)
        );
        assert!(pass(Vote, 5, 7, 4).await);
        votes.add_witness(Vote, Token(5), (Term(7), 5));
        assert!(!pass(Vote, 2, 7, 5).await, "a witness waives nothing");
        assert!(pass(Vote, 3, 7, 5).await);
        let takes_part = [(PreVote, 8), (Vote, 7), (Vote, 7), (PreVote, 6), (Vote, 6)]
            .map(|(phase, term)| votes.take_part(phase, Term(term)).is_ok());
        assert_eq!(takes_part, [true, true, true, false, false]);
        assert!(tokio::join!(pass(Vote, 2, 7, 6), async { votes.require(None) }).0);
    }
}
