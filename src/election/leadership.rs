//! Leadership: whether this node leads, and when the leader counts as gone, which starts an election.

mod check_quorum;
pub(crate) mod step_down;
pub(crate) mod transfer;

use crate::view::View;
use synod_wire::{Term, Token};

/// This node's role in the highest term. It is derived from the view, so it cannot disagree with the contract or Raft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TermRole {
    /// It has not won this term.
    Follower,
    /// It has won, and still has time to win the Raft vote and commit its `TermStart`.
    LeaderElect,
    /// Its `TermStart` is committed and a quorum follows it.
    Leader,
    /// It has won but does not lead, so another election is due.
    SteppedDown,
}

#[derive(Default)]
pub(crate) struct Leadership {
    pub progress: step_down::Progress,
    pub transfer: transfer::Transfer,
    quorum: check_quorum::CheckQuorum,
    /// The last tick did not rule out that this node is Raft's leader.
    may_lead_raft: bool,
    /// The term that this node won while it was still Raft's leader from an earlier one.
    outdated_in: Option<Term>,
}

impl Leadership {
    pub(crate) fn role(&self, view: &View) -> TermRole {
        match view.won() {
            None => TermRole::Follower,
            Some(_) if view.has_started_own_term() && self.leads_raft(view) => TermRole::Leader,
            Some(_) if self.leader_gone(view) => TermRole::SteppedDown,
            Some(_) => TermRole::LeaderElect,
        }
    }

    pub(crate) fn leads_raft(&self, view: &View) -> bool {
        self.quorum.holds(view) && !self.is_outdated(view)
    }

    pub(crate) fn is_outdated(&self, view: &View) -> bool {
        self.outdated_in.is_some() && self.outdated_in == view.won()
    }

    pub(crate) fn leader_gone(&self, view: &View) -> bool {
        if view.distrusts_leader() {
            return true;
        }
        let Some(leader) = view.contract_leader() else {
            return view.chain.is_some();
        };
        let (detector, fail_ms) = (&view.peers.detector, view.fail_ms());
        if !view.is_elected(leader) || detector.has_left(leader) {
            return true;
        }
        let settled = view.now - view.term_since >= view.settings.grace_ms() && !view.was_starved();
        if leader == view.me.token {
            let has_waited = view.now < view.confirmations.waited_at + view.settings.grace_ms();
            return settled && !has_waited && !self.leads_raft(view);
        }
        // If the leader still claims its quorum, a slow link or this node's own promise keeps its appends out. Neither
        // is a reason to elect: TCP stalls for a second at 20 % packet loss.
        let lacks_appends = view.raft.append_age_ms.is_none_or(|age| age >= fail_ms);
        let is_silent =
            lacks_appends && !view.claims_quorum(leader) && !view.may_be_waiting(leader);
        let was_heard = |(token, _, age_ms)| token == leader && age_ms != u64::MAX;
        view.peers.has_failed(leader) && (settled || detector.iter(view.now).any(was_heard))
            || settled && is_silent
            || !view.was_starved() && self.progress.leader_has_stepped_down(view)
    }

    /// Overrides what Raft has just reported: a stuck node counts as stopped, and one that steps down does not lead.
    pub(crate) fn on_tick(&mut self, view: &mut View, has_promised: bool) {
        self.may_lead_raft = view.raft.leading || view.raft.stalled || view.raft.stopped;
        self.outdated_in = self.outdated_in.filter(|_| self.may_lead_raft);
        self.progress.on_tick(view, has_promised);
        view.raft.stopped |= self.progress.node_is_stuck(view);
        if self.progress.must_step_down(view) {
            (view.raft.leading, view.raft.stalled) = (false, false);
        }
        self.quorum.on_tick(view);
    }

    pub(crate) fn on_new_term(&mut self) {
        self.quorum.stalled_ms = 0;
        self.transfer.window = None;
    }

    /// A winner that is still Raft's leader needs a new Raft vote, unless it led the term just before.
    /// A restricted leader continues if its listed sessions still follow it, because the log counts only those.
    pub(crate) fn on_won(&mut self, view: &View, term: Term, is_cold: bool) {
        let continues = |(led, leader): (Term, Token)| {
            leader == view.me.token && term.0.saturating_sub(led.0) <= 1
        };
        let continues = match view.is_restricted {
            true => view.raft.leading && !is_cold,
            false => view.raft.log_term.is_some_and(continues),
        };
        let is_outdated = self.may_lead_raft && !continues;
        self.outdated_in = is_outdated.then_some(term);
    }
}
