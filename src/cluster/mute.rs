//! Recovery after a restart. The disk may be stale, so a restarted node is muted: it accepts appends, but does not
//! vote, sign or serve reads until it has caught up with a leader.
//!
//! ```text
//! restarted ──► Muted ──JOIN_RESPONSE of the leader──► Muted{target} ──applied──► Unmuted
//!                 └──signed in a cold start, and that candidate won──► ColdStart ──TermStart──► Unmuted
//! ```
//!
//! `rollback.rs` decides how many such ballots a candidate needs.

use crate::{Cluster, Health, Notice};
use std::collections::{BTreeMap, BTreeSet};
use synod_wire::{Ballot, LogPosition, Term, Token};

/// May this node vote, sign and answer reads?
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mute {
    /// Yes.
    Unmuted,
    /// No; with a target once the leader in office has said how far we must get.
    Muted {
        /// Applied index to reach, and the term of the leader that named it.
        target: Option<(u64, Term)>,
    },
    /// Muted, but grants its Raft vote to the winner of this term, for which it signed in a cold start.
    ColdStart {
        /// The term it signed for.
        term: Term,
    },
}

impl Mute {
    /// Fully a member again.
    pub fn may_speak(self) -> bool {
        self == Self::Unmuted
    }

    /// Fully a member, or voting by its disk.
    pub fn may_vote(self) -> bool {
        !matches!(self, Self::Muted { .. })
    }
}

/// A cold start begins after this many winners in a row have failed to lead.
const EMPTY_OFFICES: u32 = 4;

impl Cluster {
    pub(crate) fn unmute_when_caught_up(&mut self) {
        self.forget_old_target();
        match self.mute {
            Mute::Unmuted | Mute::Muted { target: None } => {}
            // the target's leader must be the log's too: its TermStart is applied here
            Mute::Muted {
                target: Some((index, term)),
            } => {
                if self.engine.applied >= index
                    && self.engine.log_term.is_some_and(|(t, _)| t >= term)
                {
                    self.unmute(term);
                }
            }
            // After a reorganisation a stale disk may already have a TermStart of this term, but not what followed it.
            Mute::ColdStart { term } => {
                let applied = self.engine.applied;
                if self.signed_log_len().is_some_and(|len| applied >= len)
                    && self.engine.log_term.is_some_and(|(t, _)| t >= term)
                {
                    self.unmute(term);
                }
            }
        }
    }

    /// A muted node grants its Raft vote only to a winner that it signed for, and only in that term. Any other winner
    /// may not have checked the rollback tolerance.
    pub(crate) fn follow_disk_vote(&mut self) {
        self.forget_old_target();
        let is_winner = self.signed_log_len().is_some();
        match (self.mute, is_winner) {
            (Mute::Muted { target: None }, true) => {
                let term = self.highest_term();
                self.mute = Mute::ColdStart { term };
                self.notice(Notice::ColdStart(term));
            }
            (Mute::ColdStart { .. }, false) => self.mute = Mute::Muted { target: None },
            (Mute::Unmuted | Mute::Muted { .. } | Mute::ColdStart { .. }, _) => {}
        }
    }

    /// The length of the leader's log when this node signed for it while muted, if it did so for this term.
    fn signed_log_len(&self) -> Option<u64> {
        let (term, candidates) = &self.disk_votes;
        let leader = self.chain.as_ref()?.member(self.leader()?)?;
        let len = candidates.get(&(leader.token, leader.incarnation))?;
        (self.highest_term() == *term && self.holds_office(leader.token)).then_some(*len)
    }

    fn forget_old_target(&mut self) {
        if let Mute::Muted {
            target: Some((_, term)),
        } = self.mute
            && term < self.highest_term()
        {
            self.mute = Mute::Muted { target: None };
        }
    }

    fn unmute(&mut self, term: Term) {
        self.mute = Mute::Unmuted;
        (self.accepts_loss, self.loss_said) = (false, None);
        self.notice(Notice::Unmuted(term));
        self.synchronized();
    }

    /// A cluster that starts cold: enough voters are here, too few of them may speak, and nobody leads. An office that its winner cannot take changes nothing.
    pub(crate) fn watch_cold_start(&mut self) {
        let (now, gone) = (self.now, self.leader_gone());
        // a wait that we slept through proves nothing
        let awake = !self.detector.was_starved(now);
        let start = |since: Option<u64>| since.filter(|_| awake).or(gone.then_some(now));
        let unled = (gone || self.elected_in_vain().is_some())
            && most(&self.voters(), |token| self.is_present(token));
        self.unled_since = start(self.unled_since).filter(|_| unled);
        let is_recent = |at| now - at < self.settings.cold_start_wait_ms + self.settings.gather_ms;
        let is_needed = || self.lacks_voices() || self.cold_requested_at.is_some_and(is_recent);
        self.cold_since = start(self.cold_since).filter(|_| unled && is_needed());
    }

    /// Logs name different voters while a change of voters is uncommitted. So an unmuted candidate may need a muted
    /// node that sees no need for a cold start. That node joins in if it or the candidate has the longest log.
    pub(crate) fn see_cold_request(&mut self, candidate: Token, position: LogPosition) {
        let is_credible = self.speaks(candidate)
            && self.may_elect(candidate)
            && self.is_longest(position.max(self.engine.position));
        if is_credible && !self.mute.may_speak() {
            self.cold_requested_at = Some(self.now);
        }
    }

    /// Of the seats, or of the log's voters: those may count somebody who has no seat.
    pub(crate) fn lacks_voices(&self) -> bool {
        let seats_speak = most(&self.voters(), |token| self.has_voice(token));
        !seats_speak || self.anyone_could_win() && !self.unmuted_could_win()
    }

    /// Too few of the log's voters are here and may speak: without a muted one nobody can lead.
    pub(crate) fn log_lacks_voices(&self) -> bool {
        let speak = |set| most(set, |token| self.has_voice(token));
        !self.engine.voters.iter().all(speak)
    }

    fn has_voice(&self, token: Token) -> bool {
        self.is_present(token) && self.speaks(token)
    }

    /// The contract names a leader, and the log does not know it yet.
    pub(crate) fn elected_in_vain(&self) -> Option<Term> {
        let view = self.chain.as_ref()?;
        let leader = view.leader?;
        let taken = self
            .engine
            .log_term
            .is_some_and(|(log, _)| log >= view.term);
        (!taken && !self.claims_its_quorum(leader)).then_some(view.term)
    }

    /// The cold start has lasted long enough to vote by disks, as far as the last tick knows; a frame that
    /// comes before the tick after a long sleep meets an old picture.
    pub(crate) fn starts_cold(&self) -> bool {
        let fresh = self.now - self.ticked <= 2 * self.settings.heartbeat_ms;
        let long = |since| self.now - since >= self.settings.cold_start_wait_ms;
        let is_cold = self.cold_since.is_some_and(long) || self.offices_stay_empty();
        fresh && is_cold || self.accepts_loss && self.is_long_unled()
    }

    /// A majority is present and has had no leader for the cold-start wait. A node with a stale or empty log may not
    /// know that the log's voters need its vote, so this is enough for its owner to step in.
    pub(crate) fn is_long_unled(&self) -> bool {
        let long = |since| self.now - since >= self.settings.cold_start_wait_ms;
        self.unled_since.is_some_and(long)
    }

    /// Somebody is elected again and again, and the log knows none of them: whoever the engine could follow is muted, or has no seat yet.
    fn offices_stay_empty(&self) -> bool {
        let has_begun = self.engine.log_term.map(|(term, _)| term) == Some(self.highest_term());
        !has_begun && self.empty_offices_until_cold_start() == Some(0) && self.leader_gone()
    }

    /// How many more winners must fail to lead before muted voters vote. `None` if no muted voter is present.
    pub(crate) fn empty_offices_until_cold_start(&self) -> Option<u32> {
        let is_muted = |token| self.is_present(token) && !self.speaks(token);
        let any_muted = self.all_voters().into_iter().any(is_muted);
        any_muted.then(|| EMPTY_OFFICES.saturating_sub(self.empty_offices))
    }

    /// Records a ballot that this node signed while muted, for a candidate whose log ends at `position`.
    pub(crate) fn vote_by_disk(&mut self, ballot: &Ballot, position: LogPosition) {
        if self.mute.may_speak() {
            return;
        }
        if self.disk_votes.0 != ballot.term {
            self.disk_votes = (ballot.term, BTreeMap::new());
        }
        let candidate = (ballot.candidate, ballot.incarnation);
        let len = self.disk_votes.1.entry(candidate).or_default();
        *len = position.index.max(*len);
        self.follow_disk_vote();
    }

    pub(crate) fn is_present(&self, token: Token) -> bool {
        token == self.me.token || self.detector.health(token) != Health::Failed
    }

    pub(crate) fn speaks(&self, token: Token) -> bool {
        if token == self.me.token {
            return self.mute.may_speak() && !self.engine.stopped;
        }
        self.peers.get(&token).is_some_and(|beat| !beat.muted)
    }

    /// Who signs ballots: the contract's seated members. The log has voters of its own (`EngineFacts::voters`).
    pub(crate) fn voters(&self) -> BTreeSet<Token> {
        self.seated().map(|m| m.token).collect()
    }
}

pub(crate) fn most(set: &BTreeSet<Token>, counts: impl Fn(Token) -> bool) -> bool {
    2 * set.iter().filter(|token| counts(**token)).count() > set.len()
}
