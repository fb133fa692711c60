//! Elections. The Bully algorithm picks a [`candidate`], each [`voter`] signs a ballot, the [`tally`] becomes a
//! certificate for the contract, and the [`winner`] starts its term in Raft.

mod backoff;
mod bootstrap;
mod candidate;
mod certificate_relay;
pub(crate) mod pre_vote;
mod slow_vote;
mod tally;
pub(crate) mod unseated_voters;
pub(crate) mod voter;
mod winner;

use crate::{events::Outbox, leadership::TermRole, recovery::Context, view::View};
use synod_wire::{Certificate, Token};

#[derive(Default)]
pub(crate) struct Election {
    pub candidate: candidate::Candidate,
    pub voter: voter::Voter,
    pub winner: winner::Winner,
    pub relay: certificate_relay::Relay,
    pub slow_vote: slow_vote::SlowVote,
}

impl Election {
    /// Takes the next step as a winner and as a candidate. Returns this node's certificate once it is complete.
    pub(crate) fn act(&mut self, cx: Context, out: &mut Outbox) -> Option<Certificate> {
        self.relay.broadcast_own(cx.view, out);
        self.relay.pay_if_due(cx.view, out);
        let mut unstarted = None;
        if let Some(term) = cx.view.won().filter(|_| cx.view.round.is_none()) {
            // A recovering winner would vote for itself in Raft with a disk that may be stale. It was elected by others
            // or with a ballot of its former session, and they elect again after the grace period.
            if cx.recovery.voting.state().may_vote() && !cx.view.raft.stopped {
                if cx.leadership.role(cx.view) == TermRole::Leader {
                    self.candidate.backoff.reset();
                    self.winner.announce(cx.view, term, out);
                } else if !self.voter.has_promised(cx.view) {
                    // A promise binds the winner too, or the candidate that it signed for would lose the Raft vote.
                    unstarted = Some(term);
                }
            }
        }
        let certificate = self.stand(cx, out);
        // The certificate for the next term is such a promise.
        if let Some(term) = unstarted.filter(|_| certificate.is_none()) {
            self.winner.start_term(cx, term, out);
        }
        certificate
    }

    fn stand(&mut self, cx: Context, out: &mut Outbox) -> Option<Certificate> {
        let tally = self.candidate.advance(cx, out)?;
        let has_asked = tally.request_ballots(cx, &mut self.winner, out);
        has_asked.then(|| tally.certify(cx, &mut self.winner))?
    }

    /// Stops counting on this member's earlier session, because the new one may have a stale disk.
    pub(crate) fn on_new_session(&mut self, view: &View, token: Token) {
        self.winner.on_new_session(view, token);
        let tally = self.candidate.tally();
        if tally.is_some_and(|it| it.has_vote_of(token)) {
            self.candidate.reset(view);
        }
    }

    /// Returns this node's certificate if the ballot completes it.
    pub(crate) fn on_ballot(&mut self, cx: Context, vote: tally::Vote) -> Option<Certificate> {
        let tally = self.candidate.tally()?;
        let counts = tally.add(cx, &self.winner, vote);
        counts.then(|| tally.certify(cx, &mut self.winner))?
    }
}
