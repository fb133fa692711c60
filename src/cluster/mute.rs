//! Muting. What I acknowledged before a restart is contained in every
//! leader that was elected without my new vote; so I may take its appends, but until I have caught up with
//! it I do not vote, sign, or answer reads: my disk may be an older one.
//!
//! ```text
//! restarted ──► Muted ──JOIN_RESPONSE of the leader in office──► Muted{target} ──applied──► Unmuted
//!                 └──no unmuted majority for cold_start_wait, majority present; or nobody
//!                    can take the office that he was elected to──────────────────► ColdStart ──TermStart──► Unmuted
//! ```
//!
//! Who votes in the log and has no seat votes by its disk when a winner asks (`unseated.rs`).

use crate::{Cluster, Health, Notice};
use std::collections::BTreeSet;
use synod_wire::{Term, Token};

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
    /// No unmuted majority is left: votes by its disk, as in plain Raft, in this term or later.
    ColdStart {
        /// The first term it signed for while muted.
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

/// An election is lost in the engine at times; so many in a row are no accident.
const EMPTY_OFFICES: u32 = 4;

impl Cluster {
    pub(crate) fn unmute_when_caught_up(&mut self) {
        match self.mute {
            Mute::Unmuted | Mute::Muted { target: None } => {}
            Mute::Muted {
                target: Some((_, term)),
            } if term < self.highest_term() => {
                self.mute = Mute::Muted { target: None };
            }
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
            Mute::ColdStart { term } => match self.engine.log_term {
                Some((log_term, _)) if log_term >= term => self.unmute(log_term),
                _ => {}
            },
        }
    }

    /// Upon the chain's word, before a request of the next winner comes: without a seat a disk votes for one winner, and the next one has to ask.
    pub(crate) fn end_vote_without_seat(&mut self) {
        if let Mute::ColdStart { term } = self.mute
            && self.highest_term() > term
            && !self.is_seated()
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
        // a wait that we slept through proves nothing
        let since = self
            .cold_since
            .filter(|_| !self.detector.was_starved(self.now));
        let gone = self.leader_gone();
        let lasts = self.lacks_voices() && (gone || self.elected_in_vain().is_some());
        self.cold_since = since.or(gone.then_some(self.now)).filter(|_| lasts);
    }

    /// Of the seats, or of the log's voters: those may count somebody who has no seat.
    fn lacks_voices(&self) -> bool {
        let (seats, log) = (self.voters(), &self.engine.voters);
        let here = |token| self.is_present(token);
        let log_is_here = || log.iter().all(|set| most(set, here));
        let seats_speak = most(&seats, |token| self.has_voice(token));
        most(&seats, here) && (!seats_speak || log_is_here() && self.log_lacks_voices())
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
        fresh && (self.cold_since.is_some_and(long) || self.offices_stay_empty())
    }

    /// Somebody is elected again and again, and the log knows none of them: whoever the engine could follow is muted, or has no seat yet.
    fn offices_stay_empty(&self) -> bool {
        self.empty_offices >= EMPTY_OFFICES && self.leader_gone()
    }

    /// Signing while muted: from here on our engine votes too, by its disk.
    pub(crate) fn vote_by_disk(&mut self, term: Term) {
        if matches!(self.mute, Mute::Muted { .. }) {
            self.mute = Mute::ColdStart { term };
            self.notice(Notice::ColdStart(term));
        }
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

fn most(set: &BTreeSet<Token>, counts: impl Fn(Token) -> bool) -> bool {
    2 * set.iter().filter(|token| counts(**token)).count() > set.len()
}
