//! Predicts whether the winner of an election could also win the Raft vote, so that nobody pays for one that cannot.
//!
//! The log's voters differ from the contract's seats while the membership changes. A voter that the contract no longer
//! lists sends no heartbeats, so the node probes its link.

use crate::Cluster;
use crate::mute::most;
use crate::rollback::{RollbackTolerance, Votes};
use std::collections::BTreeSet;
use synod_wire::{LogPosition, Token};

/// A candidate waits this long for the results of its probes. The node gives up on a probe sooner.
const PROBE_WAIT_MS: u64 = 3_500;

/// The result of a link probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Link {
    /// The peer answered.
    Up,
    /// It did not answer.
    Down,
}

impl Cluster {
    /// The Raft voters whose links the node should probe, again and again. Empty in a healthy cluster whose leader has
    /// the highest id.
    ///
    /// Members that send heartbeats are not probed just after the leader has crashed, so an ordinary failover waits for
    /// no probe.
    pub fn links_to_probe(&self) -> Vec<Token> {
        let is_long = |since| self.now - since >= self.settings.gather_ms;
        let is_late = self.elected_in_vain().is_some() && is_long(self.term_since)
            || self.unled_since.is_some_and(is_long);
        let doubts_members = is_late || self.leader_is_gone_but_heard() || self.is_next_leader();
        if !doubts_members && !self.leader_gone() {
            return Vec::new();
        }
        let mut voters = self.log_voters();
        voters.remove(&self.me.token);
        voters.retain(|token| !self.is_member(*token) || doubts_members && self.is_present(*token));
        voters.into_iter().collect()
    }

    /// Records the result of a probe.
    pub fn link_probed(&mut self, token: Token, link: Link) {
        self.links.insert(token, link);
        self.forget_old_probes();
    }

    pub(crate) fn forget_old_probes(&mut self) {
        let wanted = self.links_to_probe();
        self.links.retain(|token, _| wanted.contains(token));
        let since = self.probing_since.unwrap_or(self.now);
        self.probing_since = (!wanted.is_empty()).then_some(since);
    }

    /// Whether too few links are confirmed yet for this node to stand.
    pub(crate) fn awaits_probes(&self) -> bool {
        let could_vote = |token| self.is_unmuted(token) || self.starts_cold();
        self.needs_confirmed_links()
            && !self.log_majority(|token| self.link_counts(token) && could_vote(token))
    }

    /// Links can fail while heartbeats pass. So a candidate checks its own before it replaces a leader that it hears.
    fn needs_confirmed_links(&self) -> bool {
        let is_recent = |since| self.now - since < PROBE_WAIT_MS;
        self.probing_since.is_some_and(is_recent)
            && (self.leader_is_gone_but_heard() || self.is_named())
    }

    /// Whether a candidate may rely on its link to this voter.
    pub(crate) fn link_counts(&self, token: Token) -> bool {
        match self.links.get(&token) {
            Some(link) => *link == Link::Up,
            None => token == self.me.token || !self.needs_confirmed_links(),
        }
    }

    /// Whether a majority of the seats and of the log's voters can be reached. Otherwise a ballot for this node would
    /// only make its signer reject the leader's appends.
    pub(crate) fn reaches_a_majority(&self) -> bool {
        most(&self.voters(), |token| self.is_present(token))
            && self.log_majority(|token| self.is_reachable(token))
    }

    fn leader_is_gone_but_heard(&self) -> bool {
        let is_heard = |leader| self.holds_office(leader) && self.is_present(leader);
        self.leader().is_some_and(is_heard) && self.leader_gone()
    }

    /// Whether the leader will hand over to this node without being asked.
    fn is_next_leader(&self) -> bool {
        let me = self.me.token;
        let is_ready = |token: &Token| *token == me || self.keeps_up(*token);
        self.settings.preempt_after_ms.is_some()
            && self.mute.may_speak()
            && self.leader().is_some_and(|leader| leader < me)
            && self.voters().into_iter().rfind(is_ready) == Some(me)
    }

    /// Whether a majority of each voter set could grant this node its Raft vote.
    pub(crate) fn could_win_raft_vote(&self, votes: &Votes) -> bool {
        // They grant their vote when the winner asks (`unseated.rs`).
        let asks_unseated =
            self.rollback_tolerance() == RollbackTolerance::NONE && self.starts_cold();
        let seats = self.voters();
        let is_asked_later = |token| {
            let has_log = self.position_of(token) != LogPosition::default();
            asks_unseated && !seats.contains(&token) && has_log && !self.has_stale_disk(token)
        };
        // A voter that cannot read the chain never learns who won.
        let reads_chain = |token| {
            let beat = self.peers.get(&token);
            beat.is_none_or(|beat| beat.term >= self.highest_term())
        };
        self.log_majority(|token| match votes.contains_key(&token) {
            true => self.link_counts(token),
            false => {
                (self.is_unmuted(token) || is_asked_later(token))
                    && self.link_counts(token)
                    && reads_chain(token)
                    && self.could_vote_for(token, self.engine.position)
            }
        })
    }

    /// Whether some unmuted, seated node could win the Raft vote without a muted one.
    pub(crate) fn unmuted_could_win(&self) -> bool {
        let best = self.best_position(|token| self.speaks(token));
        self.log_majority(|token| self.is_unmuted(token) && self.could_vote_for(token, best))
    }

    /// Whether some seated node could win the Raft vote if muted nodes vote too.
    pub(crate) fn anyone_could_win(&self) -> bool {
        let best = self.best_position(|_| true);
        self.log_majority(|token| self.could_vote_for(token, best))
    }

    pub(crate) fn is_reachable(&self, token: Token) -> bool {
        match self.links.get(&token) {
            Some(Link::Down) => false,
            Some(Link::Up) => self.is_present(token) || !self.is_member(token),
            None => self.is_present(token),
        }
    }

    /// The end of a node's log, as far as it is known.
    pub(crate) fn position_of(&self, token: Token) -> LogPosition {
        match self.peers.get(&token) {
            _ if token == self.me.token => self.engine.position,
            Some(beat) => beat.position,
            None => LogPosition::default(),
        }
    }

    /// The seats and the log's voters together.
    pub(crate) fn all_voters(&self) -> BTreeSet<Token> {
        let mut voters = self.log_voters();
        voters.extend(self.voters());
        voters
    }

    pub(crate) fn is_member(&self, token: Token) -> bool {
        let view = self.chain.as_ref();
        view.is_some_and(|view| view.member(token).is_some())
    }

    pub(crate) fn log_voters(&self) -> BTreeSet<Token> {
        self.engine.voters.iter().flatten().copied().collect()
    }

    pub(crate) fn log_majority(&self, counts: impl Fn(Token) -> bool) -> bool {
        self.engine.voters.iter().all(|set| most(set, &counts))
    }

    fn could_vote_for(&self, token: Token, position: LogPosition) -> bool {
        self.is_reachable(token) && self.position_of(token) <= position
    }

    /// A voter that the contract no longer lists cannot restart, so it is assumed to be unmuted.
    fn is_unmuted(&self, token: Token) -> bool {
        self.speaks(token) || !self.is_member(token)
    }

    fn best_position(&self, eligible: impl Fn(Token) -> bool) -> LogPosition {
        let seats = self.voters().into_iter();
        let candidates = seats.filter(|token| self.is_present(*token) && eligible(*token));
        let positions = candidates.map(|token| self.position_of(token));
        positions.max().unwrap_or_default()
    }
}
