//! Restarts a node that has been shown a term or a winner which the chain does not have.
//!
//! A node never takes back a term that it has seen, because a reorganisation may have removed a real election. So a
//! faulty RPC endpoint can keep it from joining, from voting, or out of every window. A new session starts without that
//! memory, and is as safe as any restart.

use crate::Cluster;
use crate::repair::Progress;
use crate::view::elected_term;
use synod_wire::Term;

/// A recovering node waits this long for the term to return. Its restart costs the cluster no vote.
const RECOVERING_WAIT_MS: u64 = 10_000;
/// Any other node waits longer, because a recording may reach its term.
const VOTER_WAIT_MS: u64 = 30_000;
/// The pause between hand-overs doubles up to this. Each may cost an election, and the successor may be unable to win.
const HAND_OVER_PAUSE_MAX_MS: u64 = 600_000;

#[derive(Default)]
pub(crate) struct FalseView {
    /// Since when the chain has contradicted what this node remembers.
    since: Option<u64>,
    /// Since when the others have been a quorum.
    spare: Option<Progress>,
    hand_over_due: u64,
    hand_over_pause_ms: u64,
}

impl Cluster {
    /// The term of this node's registration, if the node cannot join because the chain has an earlier one now.
    pub(crate) fn false_registered_term(&self) -> Option<Term> {
        let term = self.view.me.registered_term;
        (self.context().is_recovering() && term > self.view.seen_term()).then_some(term)
    }

    fn is_kept_out_of_windows(&self) -> bool {
        let (view, window) = (&self.view, &self.rounds.window);
        let deferred = view.deferred.as_ref().map(elected_term);
        let term = view.elected_term().max(deferred.unwrap_or_default());
        self.rounds.own.is_some() && (window.term() > term || window.has_seen_two_winners())
    }

    /// Returns whether this node should start a new session now. A leader first hands over, and a voter waits until the
    /// others can do without it. Call this after each tick.
    pub fn must_forget_false_view(&mut self, affords_restart: impl FnOnce() -> bool) -> bool {
        let (view, cannot_join) = (&self.view, self.false_registered_term().is_some());
        let cannot_vote = view
            .next_term()
            .is_some_and(|it| it < view.confirmations.facts.bound_to);
        let is_misled = (cannot_join || cannot_vote || self.is_kept_out_of_windows())
            && !view.chain_silent
            && !self.departure.is_departing()
            && view.member(view.me.token).is_some_and(|it| it.active);
        let since = is_misled.then_some(self.false_view.since.unwrap_or(view.now));
        self.false_view.since = since;
        let has_lasted = |ms| since.is_some_and(|at| view.now - at >= ms);
        if cannot_join {
            // A leader in the chain's term shows that the present view is the right one.
            let is_led = view.leader().is_some_and(|it| view.claims_quorum(it));
            return has_lasted(RECOVERING_WAIT_MS) && is_led && affords_restart();
        }
        let mut spare = self.false_view.spare.take();
        if !has_lasted(VOTER_WAIT_MS) || !affords_restart() {
            return false;
        }
        // Its vote would help no election, so nobody is waiting for it.
        if cannot_vote && !self.is_leading() && view.working_leader().is_none() {
            return true;
        }
        self.hand_over_misled();
        let is_spare = self.is_spare(&mut spare, |_| true);
        self.false_view.spare = spare;
        is_spare
    }

    /// The successor must not be misled too, so the leader goes last if all are.
    fn hand_over_misled(&mut self) {
        let view = &self.view;
        if !self.is_leading() || view.deferred.is_some() || view.now < self.false_view.hand_over_due
        {
            return;
        }
        let successor = self.rounds.reports.all(view).find(|(token, it)| {
            it.term == view.elected_term()
                && !it.has_followed
                && view.may_lead(*token)
                && self.leadership.transfer.keeps_up(view, *token)
        });
        if let Some(decision) = view.next_term().zip(successor.map(|(token, _)| token)) {
            let it = &mut self.false_view;
            it.hand_over_pause_ms =
                (2 * it.hand_over_pause_ms).clamp(VOTER_WAIT_MS, HAND_OVER_PAUSE_MAX_MS);
            it.hand_over_due = view.now + it.hand_over_pause_ms;
            self.hand_over(Some(decision));
        }
    }
}
