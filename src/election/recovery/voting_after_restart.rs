//! When a restarted node may vote.
//!
//! Its disk may be stale, so it starts as *recovering*: it accepts appends, but does not vote, sign ballots, lead or
//! serve reads. There are two ways out.
//!
//! 1. **It catches up.** The leader answers its JOIN with a target index (`join.rs`). The node votes again once it has
//!    applied that index and the leader's `TermStart` ([`VotingRight::restore_if_caught_up`]).
//! 2. **The cluster starts cold**, because no leader can be elected without recovering nodes (`cold_start.rs`). It
//!    then signs ([`may_sign`]) and stands ([`may_stand`]) with the log on its disk. It grants its Raft vote only to a
//!    winner that it supported ([`VotingRight::follow_winner`]), and recovers by catching up with that winner.
//!
//! `rollback_tolerance.rs` decides how many such ballots a candidate needs.

use super::{Context, anchor::AnchorCheck, owner_consent, term_mark};
use crate::events::{Identity, Notice, Outbox};
use crate::view::View;
use std::collections::BTreeMap;
use synod_wire::message::{Cold, Voice};
use synod_wire::{Ballot, Incarnation, LogPosition, Term, Token};

/// Whether this node may vote, sign ballots and serve reads. *Muted* means recovering.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mute {
    /// It is up to date, and may do all of these.
    Unmuted,
    /// It is recovering, and grants no Raft vote.
    Muted {
        /// The index to apply and the term of the leader that named it, once a leader has answered.
        target: Option<(u64, Term)>,
    },
    /// It is recovering, but grants its Raft vote to the winner of this term, for which it signed in a cold start.
    ColdStart {
        /// The term it signed for.
        term: Term,
    },
}

impl Mute {
    /// Whether the node is up to date.
    pub fn may_speak(self) -> bool {
        self == Self::Unmuted
    }

    /// Whether the node may grant a Raft vote.
    pub fn may_vote(self) -> bool {
        !matches!(self, Self::Muted { .. })
    }
}

/// The only owner of this node's [`Mute`] state.
pub(crate) struct VotingRight {
    state: Mute,
    signed_term: Term,
    /// The candidates of that term that this node supported while recovering, with the lengths of their logs.
    signed_for: BTreeMap<(Token, Incarnation), u64>,
}

impl VotingRight {
    pub(crate) fn new(me: &Identity) -> Self {
        Self {
            state: match me.restarted {
                true => Mute::Muted { target: None },
                false => Mute::Unmuted,
            },
            signed_term: Term(0),
            signed_for: BTreeMap::new(),
        }
    }

    pub(crate) fn state(&self) -> Mute {
        self.state
    }

    pub(crate) fn signed_term(&self) -> Term {
        self.signed_term
    }

    pub(crate) fn is_recovering(&self) -> bool {
        !self.state.may_speak()
    }

    pub(super) fn set_target(&mut self, index: u64, term: Term) {
        let target = Some((index, term));
        self.state = Mute::Muted { target };
    }

    /// Returns whether the recovery has just ended. Nothing else ends it.
    pub(super) fn restore_if_caught_up(&mut self, view: &View, out: &mut Outbox) -> bool {
        self.forget_old_target(view);
        let target = match self.state {
            Mute::Unmuted => None,
            Mute::Muted { target } => target,
            // After a reorganisation a stale disk may already have a TermStart of this term, but not what followed it.
            Mute::ColdStart { term } => self.winners_log_len(view).map(|len| (len, term)),
        };
        // The TermStart shows that the log, too, accepts the leader that the target came from.
        let reached = |&(index, term): &_| view.raft.applied >= index && view.has_started(term);
        let target = target.filter(reached);
        if let Some((_, term)) = target {
            self.state = Mute::Unmuted;
            out.notify(Notice::Unmuted(term));
        }
        target.is_some()
    }

    /// Records that this node supports a candidate whose log ends at `log`.
    pub(crate) fn support(
        &mut self,
        view: &View,
        ballot: &Ballot,
        log: LogPosition,
        out: &mut Outbox,
    ) {
        if !self.is_recovering() {
            return;
        }
        if self.signed_term != ballot.term {
            (self.signed_term, self.signed_for) = (ballot.term, BTreeMap::new());
        }
        let candidate = (ballot.candidate, ballot.incarnation);
        let len = self.signed_for.entry(candidate).or_default();
        *len = log.index.max(*len);
        self.follow_winner(view, out);
    }

    /// A recovering node grants its Raft vote only to a winner that it supported, and only in that term. Any other
    /// winner may not have checked the rollback tolerance.
    pub(crate) fn follow_winner(&mut self, view: &View, out: &mut Outbox) {
        self.forget_old_target(view);
        match (self.state, self.winners_log_len(view)) {
            (Mute::Muted { target: None }, Some(_)) => {
                let term = view.highest_term();
                self.state = Mute::ColdStart { term };
                out.notify(Notice::ColdStart(term));
            }
            (Mute::ColdStart { .. }, None) => self.state = Mute::Muted { target: None },
            (Mute::Unmuted | Mute::Muted { .. } | Mute::ColdStart { .. }, _) => {}
        }
    }

    /// The length of the winner's log when this node supported it, if it did so for this term.
    fn winners_log_len(&self, view: &View) -> Option<u64> {
        let leader = view.member(view.leader()?)?;
        let len = self.signed_for.get(&(leader.token, leader.incarnation))?;
        (view.highest_term() == self.signed_term && view.is_elected(leader.token)).then_some(*len)
    }

    fn forget_old_target(&mut self, view: &View) {
        if let Mute::Muted { target } = &mut self.state {
            target.take_if(|(_, term)| *term < view.highest_term());
        }
    }
}

/// The capacity in which this node may sign for a candidate whose log ends at `log`. `election/voter.rs` adds the
/// conditions that do not depend on restarts.
pub(crate) fn may_sign(cx: Context, from: Token, log: LogPosition, cold: Cold) -> Option<Voice> {
    let could_win = || cx.forecast.cold_start_could_elect(log);
    let owner_approves = cx.recovery.consent.covers(cx.view, log);
    let stands_by_disk = cold == Cold::Yes && !cx.forecast.is_up_to_date(from);
    if stands_by_disk && (cx.has_stale_disk(from) || !could_win() && !owner_approves) {
        return None;
    }
    if !cx.is_recovering() {
        return Some(Voice::Full);
    }
    if cold == Cold::No || !cx.is_cold_start() {
        return None;
    }
    if owner_approves {
        return Some(Voice::Owner);
    }
    // A node that sees no need for a cold start itself supports only the longest log.
    let was_asked = cx.recovery.cold_start.is_needed() && !cx.forecast.needs_recovering_voters();
    if was_asked && !cx.view.is_longest(log) {
        return None;
    }
    let may_resume = cx.view.is_elected(from) && cx.forecast.is_up_to_date(from);
    disk_voice(cx, log).filter(|_| cold == Cold::Yes && (may_resume || could_win()))
}

/// The capacity in which this recovering node may support a log that ends at `log`, without its owner.
pub(crate) fn disk_voice(cx: Context, log: LogPosition) -> Option<Voice> {
    if !cx.view.me.lost {
        return Some(Voice::Disk);
    }
    // A log without the entries that this node knew to be committed shows that another disk is stale too.
    let is_tolerated = log >= cx.view.stale_by_damage? && !cx.forecast.trusts_every_disk();
    (is_tolerated && !cx.recovery.consent.is_given).then_some(Voice::Damaged)
}

/// The kind of ballot request with which this node may stand as a candidate.
pub(crate) fn may_stand(cx: Context) -> Option<Cold> {
    let (view, anchor, consent) = (cx.view, cx.recovery.anchor, &cx.recovery.consent);
    if anchor.is_unread() {
        return None;
    }
    match (cx.is_recovering(), cx.is_cold_start()) {
        (false, false) => return Some(Cold::No),
        (false, true) => return anchor.cold_request(),
        (true, false) => return None,
        (true, true) => {}
    }
    // A node that has lost its log stands only to create a new one where none is left.
    if !view.raft.bootstrapped && view.me.lost && !owner_consent::every_log_is_lost(view) {
        return None;
    }
    let log = view.raft.position;
    if disk_voice(cx, log).is_some() && term_mark::is_in_log(view) && anchor == AnchorCheck::Passed
    {
        let could_win = consent.covers(view, log) || cx.forecast.cold_start_could_elect(log);
        return could_win.then_some(Cold::Yes);
    }
    consent.is_given.then_some(Cold::ByOwner)
}

/// Whether an unseated voter supports a winner that asks after the election (`election/unseated_voters.rs`).
pub(crate) fn may_support_winner(cx: Context, from: Token, ballot: &Ballot) -> bool {
    let (view, term) = (cx.view, ballot.term);
    let is_winner = ballot.candidate == from && view.leader() == Some(from);
    // A TermStart from before this registration may precede what the disk has forgotten, and would end the recovery.
    let is_new = view.unstarted_term() == Some(term) && term > view.me.registered_term;
    is_winner && is_new && !view.me.lost && cx.is_cold_start() && cx.forecast.trusts_every_disk()
}
