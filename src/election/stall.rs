//! The one measure of whether writes can commit, and the cause if they cannot. Status reports derive from it.

use crate::leadership::step_down::{lagging_voters, stuck_after_ms};
use crate::{Cluster, view::majority};
use synod_wire::{LogPosition, Term, Token, message::Voice};

/// Why this node does not see the cluster commit writes. All lists are ascending.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Stall {
    /// This node's disk does not finish writing.
    Disk,
    /// This node does not apply committed entries.
    Apply,
    /// There is a leader, but too few voters store its entries.
    #[non_exhaustive]
    NoCommit {
        /// Voters that lack committed entries.
        behind: Vec<Token>,
        /// Voters that are unreachable.
        absent: Vec<Token>,
    },
    /// There is a leader, but its appends do not reach this node.
    LeaderUnreachable,
    /// No candidate could win the Raft vote, so no election is paid for.
    #[non_exhaustive]
    NoLogQuorum {
        /// Voters that are unreachable.
        absent: Vec<Token>,
    },
    /// A cold start lacks the votes that rule out a lost write.
    #[non_exhaustive]
    ColdStart {
        /// Voters that are unreachable.
        absent: Vec<Token>,
        /// Voters whose disks are known to be stale or empty.
        stale: Vec<Token>,
        /// Voters that have restarted. Their owners can run `synod recover`.
        restarted: Vec<Token>,
    },
    /// This node has won elections without becoming leader, and waits before it pays for another.
    Backoff,
    /// An election is due or in progress.
    NoLeader,
    /// This peer leads a majority, but in a term or a round that this node cannot follow.
    OtherTerm(Token),
    /// The winner has a bare majority, and waits for one more vote or for the confirmations of its election.
    Confirmations,
    /// The chain showed this term at the registration, and has an earlier one now. The node will register again.
    FalseTerm(Term),
}

impl Cluster {
    /// `None` while this node sees the cluster commit.
    pub fn stall(&self) -> Option<Stall> {
        let (view, progress) = (&self.view, &self.leadership.progress);
        if progress.disk.is_stuck(view) {
            return Some(Stall::Disk);
        }
        if progress.apply.is_stuck(view) {
            return Some(Stall::Apply);
        }
        if progress.commit.is_stuck(view) {
            let (behind, absent) = (lagging_voters(view), self.absent_voters());
            return Some(Stall::NoCommit { behind, absent });
        }
        if self.is_leading() {
            return None;
        }
        if self.leader_gone() {
            let other = view.working_leader().map(Stall::OtherTerm);
            return Some(other.unwrap_or_else(|| self.why_no_leader()));
        }
        if let Some(term) = self.false_registered_term() {
            return Some(Stall::FalseTerm(term));
        }
        if self.awaits_confirmations() {
            return Some(Stall::Confirmations);
        }
        if self.leader() == Some(view.me.token) || view.unstarted_term().is_some() {
            return Some(Stall::NoLeader);
        }
        let silence_ms = view.raft.append_age_ms.unwrap_or(u64::MAX);
        let is_silent = silence_ms.min(view.now - view.term_since) >= stuck_after_ms(view);
        (is_silent && !view.was_starved()).then_some(Stall::LeaderUnreachable)
    }

    fn why_no_leader(&self) -> Stall {
        if !self.context().forecast.anyone_could_win() {
            let absent = self.absent_voters();
            return Stall::NoLogQuorum { absent };
        }
        match self.blocked_cold_start() {
            Some(stall) => stall,
            None if self.election.candidate.backoff.is_waiting(&self.view) => Stall::Backoff,
            None => Stall::NoLeader,
        }
    }

    /// `None` for a cold start that can finish by itself, because the report invites owners to accept a loss.
    fn blocked_cold_start(&self) -> Option<Stall> {
        let (view, cx) = (&self.view, self.context());
        let is_stale = |token| view.is_present(token) && cx.has_stale_disk(token);
        // A leader resumes with any majority, but not with the ballot of a disk that is known to be stale.
        let could_resume = self.leader().is_some_and(|it| cx.forecast.is_ready(it))
            && view.unstarted_term().is_none()
            && !view.is_restricted
            && !self
                .rounds
                .reports
                .of_leader(view)
                .is_some_and(|it| it.is_restricted)
            && !view.all_voters().into_iter().any(is_stale);
        if !cx.is_cold_start() || could_resume {
            return None;
        }
        let mut votes = cx.forecast.possible_votes(|_| true);
        let restarted = votes.iter().filter(|(_, voice)| **voice == Voice::Disk);
        let restarted: Vec<Token> = restarted.map(|(token, _)| *token).collect();
        let is_empty = |token| view.position_of(token) == LogPosition::default();
        let has_log = !votes.keys().copied().all(is_empty);
        let is_stale = |token: &Token| match *token == view.me.token {
            // Whether the other ballots make up for a damaged disk shows only once they have had their time.
            true if view.stale_by_damage.is_some() => cx.recovery.cold_start.is_overdue(cx),
            true => view.me.lost,
            false => cx.has_stale_disk(*token) || has_log && is_empty(*token),
        };
        let stale: Vec<Token> = restarted.iter().copied().filter(is_stale).collect();
        votes.retain(|token, _| !stale.contains(token));
        let counts = |token| votes.contains_key(&token);
        let has_majority =
            majority(&view.seats(), counts) && (stale.is_empty() || view.raft_majority(counts));
        // The node with the longest log knows which voter sets count.
        let knows_voters = !cx.is_recovering() && view.is_longest(view.raft.position);
        let suffice = cx.forecast.could_suffice(&votes)
            && (!knows_voters || cx.forecast.cold_start_could_finish_with(counts));
        (!has_majority || !suffice).then(|| Stall::ColdStart {
            absent: self.absent_voters(),
            stale,
            restarted,
        })
    }

    fn absent_voters(&self) -> Vec<Token> {
        let voters = self.view.all_voters().into_iter();
        voters.filter(|it| !self.view.is_reachable(*it)).collect()
    }
}
