//! Makes the winner of a cold start wait for more than a majority.
//!
//! openraft counts any majority, but a voter with a stale disk may have forgotten a vote or an entry. So the positive
//! answers of all peers are held back until each required voter has accepted this Raft term. That applies to appends
//! too, because the winner may still be Raft's leader from an earlier term and need no vote.

use super::Log;
use crate::format::rpc::{AppendResponse, Response, Rpc};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_wire::{Term, Token};
use tokio::sync::watch;

#[derive(Default)]
pub(super) struct Barrier(watch::Sender<State>);

#[derive(Default)]
struct State {
    term: Term,
    required: BTreeSet<Token>,
    raft_term: u64,
    accepted: BTreeSet<Token>,
}

impl Log {
    /// This node leads only once each of `voters` has accepted it, even if a majority has. Call it before
    /// [`Log::claim`] for `term`, and with an empty set once the term has begun.
    pub fn require_votes(&self, term: Term, mut voters: BTreeSet<Token>) {
        voters.remove(&self.0.token);
        self.0.out.barrier.require(term, voters);
    }
}

impl Barrier {
    fn require(&self, term: Term, required: BTreeSet<Token>) {
        self.0.send_if_modified(|state| {
            let is_new = (state.term, &state.required) != (term, &required);
            if is_new {
                *state = State {
                    term,
                    required,
                    ..State::default()
                };
            }
            is_new
        });
    }

    /// The Raft term for which this request seeks acceptance, if it does.
    pub(super) fn raft_term_of(rpc: &Rpc) -> Option<u64> {
        match rpc {
            Rpc::Vote(request) => Some(request.vote.term),
            Rpc::Append(request) => Some(request.vote.term),
            _ => None,
        }
    }

    /// A refusal is never held back, because it carries the Raft term that the next attempt has to exceed.
    pub(super) fn is_acceptance(answer: &Response) -> bool {
        match answer {
            Response::Vote(response) => response.vote_granted,
            Response::Append(response) => !matches!(response, AppendResponse::HigherVote(_)),
            _ => false,
        }
    }

    /// Records that `from` accepted `raft_term` in answer to a request for `term`, and waits for the other required
    /// voters. False if they do not follow in time.
    pub(super) async fn pass(
        &self,
        from: Token,
        term: Term,
        raft_term: u64,
        timeout: Duration,
    ) -> bool {
        if self.0.borrow().required.is_empty() {
            return true;
        }
        self.0.send_modify(|state| {
            if state.term == term && state.raft_term < raft_term {
                (state.raft_term, state.accepted) = (raft_term, BTreeSet::new());
            }
            if (state.term, state.raft_term) == (term, raft_term) {
                state.accepted.insert(from);
            }
        });
        let mut changes = self.0.subscribe();
        let is_complete = changes.wait_for(|state| {
            (state.term, state.raft_term) == (term, raft_term)
                && state.required.is_subset(&state.accepted)
        });
        matches!(tokio::time::timeout(timeout, is_complete).await, Ok(Ok(_)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn answers_pass_only_when_every_required_voter_has_accepted_the_same_terms() {
        let barrier = Barrier::default();
        let pass = |from, term, raft_term| {
            barrier.pass(Token(from), Term(term), raft_term, Duration::from_secs(1))
        };
        assert!(pass(2, 5, 1).await, "nothing is required");

        barrier.require(Term(5), [2, 3, 4].map(Token).into());
        assert_eq!(tokio::join!(pass(2, 5, 2), pass(3, 5, 2)), (false, false));
        assert!(!pass(4, 4, 2).await, "an earlier term of the contract");
        assert!(!pass(4, 5, 3).await, "another Raft term");
        assert!(!pass(2, 5, 2).await, "a late answer");
        assert_eq!(tokio::join!(pass(2, 5, 3), pass(3, 5, 3)), (true, true));
    }
}
