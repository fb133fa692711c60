//! Predicts from heartbeats which elections could succeed, with and without the votes of recovering nodes.

use super::rollback_tolerance::{RollbackTolerance, Votes};
use crate::view::{View, majority};
use synod_wire::{LogPosition, Token, message::Voice};

#[derive(Clone, Copy)]
pub(crate) struct Forecast<'a> {
    pub(super) view: &'a View,
    pub(super) is_recovering: bool,
    pub(super) tolerance: RollbackTolerance,
}

impl Forecast<'_> {
    /// Whether a node, which may be this one, is neither recovering nor stopped.
    pub(crate) fn is_up_to_date(self, token: Token) -> bool {
        match token == self.view.me.token {
            true => !self.is_recovering && !self.view.raft.stopped,
            false => self.view.peers.is_up_to_date(token),
        }
    }

    pub(crate) fn is_ready(self, token: Token) -> bool {
        self.view.is_present(token) && self.is_up_to_date(token)
    }

    /// A voter that the contract no longer lists cannot restart, so it is assumed to be as it was last seen.
    pub(crate) fn has_raft_vote(self, token: Token) -> bool {
        self.is_up_to_date(token)
            || !self.view.is_member(token)
                && !self.view.peers.was_removed_recovering(self.view.now, token)
    }

    pub(crate) fn could_vote_for(self, token: Token, log: LogPosition) -> bool {
        self.view.is_reachable(token) && self.view.position_of(token) <= log
    }

    /// Whether this peer acts in a later term than a majority of the seats, as after a false view of the chain. It signs
    /// no ballot of theirs, and rejects their winner.
    fn is_ahead_of_majority(self, token: Token) -> bool {
        let view = self.view;
        let term_of = |it| view.peers.heartbeat(it).map(|beat| beat.term);
        let is_ahead = |it| term_of(it) > Some(view.seen_term());
        is_ahead(token) && majority(&view.seats(), |it| view.is_present(it) && !is_ahead(it))
    }

    /// Whether a quorum needs a recovering node: that of the seats, or Raft's, which may count unseated voters.
    pub(crate) fn needs_recovering_voters(self) -> bool {
        let signs = |token| self.is_ready(token) && !self.is_ahead_of_majority(token);
        let best = self.best_log(signs);
        let votes = |it| {
            self.has_raft_vote(it)
                && self.could_vote_for(it, best)
                && !self.is_ahead_of_majority(it)
        };
        !majority(&self.view.seats(), signs)
            || self.anyone_could_win() && !self.view.raft_majority(votes)
    }

    /// Whether waiting could make a cold start unnecessary or safer: an absent voter may return, a voter in a later
    /// term may agree with the others again, or the contract's leader may go on.
    pub(crate) fn could_improve(self) -> bool {
        let view = self.view;
        let may_return = |it| {
            !view.is_present(it) && !view.peers.has_exited(it) || self.is_ahead_of_majority(it)
        };
        let may_lead = |it| view.is_elected(it) && self.is_ready(it);
        view.all_voters().into_iter().any(may_return)
            || view.leader().is_some_and(may_lead)
            || self.trusts_every_disk() && !view.all_voters().iter().all(|it| view.is_present(*it))
    }

    /// Whether some seated node could win the Raft vote if recovering nodes vote too.
    pub(crate) fn anyone_could_win(self) -> bool {
        let best = self.best_log(|token| self.view.is_present(token));
        self.view.raft_majority(|it| self.could_vote_for(it, best))
    }

    fn best_log(self, is_eligible: impl Fn(Token) -> bool) -> LogPosition {
        let candidates = self.view.seats().into_iter().filter(|it| is_eligible(*it));
        let logs = candidates.map(|token| self.view.position_of(token));
        logs.max().unwrap_or_default()
    }

    pub(crate) fn trusts_every_disk(self) -> bool {
        self.tolerance.in_force(self.view) == RollbackTolerance::NONE
    }

    /// The votes of the voters that are present and sign, if no owner steps in.
    pub(crate) fn possible_votes(self, signs: impl Fn(Token) -> bool) -> Votes {
        let voters = self.view.all_voters().into_iter();
        let signers = voters.filter(|token| self.view.is_present(*token) && signs(*token));
        let vote = |token| match self.is_up_to_date(token) {
            true => (token, Voice::Full),
            false => (token, Voice::Disk),
        };
        signers.map(vote).collect()
    }

    /// A ballot for a hopeless candidate would only make its signer reject a leader that returns.
    pub(crate) fn cold_start_could_elect(self, log: LogPosition) -> bool {
        self.could_suffice(&self.possible_votes(|token| self.view.position_of(token) <= log))
    }

    /// The voter sets in this node's log may be stale, so the seats are an alternative.
    pub(crate) fn could_suffice(self, votes: &Votes) -> bool {
        match self.tolerance.in_force(self.view) {
            RollbackTolerance::NONE => true,
            RollbackTolerance::All => false,
            it @ (RollbackTolerance::Default | RollbackTolerance::Disks(_)) => {
                it.covers(&self.view.seats(), votes) || it.covers_raft_voters(self.view, votes)
            }
        }
    }

    /// Whether a cold start could finish with the ballots of these voters alone.
    pub(crate) fn cold_start_could_finish_with(self, signs: impl Fn(Token) -> bool) -> bool {
        let (view, votes) = (self.view, self.possible_votes(&signs));
        view.raft_majority(|token| signs(token) || self.is_up_to_date(token))
            && (self.trusts_every_disk() || self.tolerance.covers_raft_voters(view, &votes))
    }
}
