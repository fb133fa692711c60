//! The safety rules of fast elections, as checked in `tests/model/rounds`.
//!
//! A window lists running sessions. Among them Raft is safe as it is, because none has forgotten anything. A leader
//! that may have been replaced in a window is *restricted*: it counts and serves no other session. The restriction
//! ends when a majority has promised to follow no round, or when a later term has started.

use super::report::{Reports, RoundReport, SessionList};
use crate::view::{View, majority};
use std::collections::{BTreeMap, BTreeSet};
use synod_wire::{ChainView, Incarnation, Term, Token};

/// Each term costs gas to record, and a faulty endpoint may have shown a node any term.
const REMOVED_TERMS_MAX: u64 = 4;

/// Whether a few recordings lead from this term to a later one that a reorganisation has removed.
pub(crate) fn can_reach(term: Term, removed: Term) -> bool {
    (1..=REMOVED_TERMS_MAX).contains(&removed.0.saturating_sub(term.0))
}

#[derive(Default)]
pub(crate) struct Window {
    /// The last elected term that this node has acted in. It never falls, so a reorganisation revives no window.
    term: Term,
    /// The first winner of that term that the contract has shown to this node.
    winner: Option<Token>,
    list: SessionList,
    is_open: bool,
    /// It has followed a round or a second winner in this term, so it neither confirms a close nor joins a later window.
    has_followed: bool,
    has_seen_two_winners: bool,
    restriction: Option<(Term, SessionList)>,
    closing_since: u64,
}

impl Window {
    pub(crate) fn term(&self) -> Term {
        self.term
    }

    pub(crate) fn voters(&self) -> &BTreeSet<Token> {
        &self.list.voters
    }

    pub(crate) fn is_open(&self, view: &View) -> bool {
        self.is_open && self.lists(view, view.me.token)
    }

    pub(crate) fn is_restricted(&self) -> bool {
        self.restriction.is_some()
    }

    pub(crate) fn has_seen_two_winners(&self) -> bool {
        self.has_seen_two_winners
    }

    /// Whether the member's current session is listed.
    pub(crate) fn lists(&self, view: &View, token: Token) -> bool {
        view.member(token)
            .is_some_and(|it| self.list.sessions.get(&token) == Some(&it.incarnation))
    }

    pub(crate) fn is_same(&self, report: &RoundReport) -> bool {
        (report.term, report.list.number) == (self.term, self.list.number)
    }

    /// The window's term, and the voters that this node must not count.
    pub(crate) fn excluded(&self) -> Option<(Term, BTreeSet<Token>)> {
        let (term, list) = self.restriction.as_ref()?;
        let unlisted = list
            .voters
            .iter()
            .filter(|it| !list.sessions.contains_key(it));
        Some((*term, unlisted.copied().collect()))
    }

    /// A report with the window's fields.
    pub(crate) fn report(&self) -> RoundReport {
        RoundReport {
            term: self.term,
            list: self.list.clone(),
            is_open: self.is_open,
            has_followed: self.has_followed,
            is_restricted: self.is_restricted(),
            ..RoundReport::default()
        }
    }

    /// Drops replaced sessions for good. A removed member stays, because it votes in Raft until the log removes it.
    pub(crate) fn on_members(&mut self, chain: &ChainView) {
        let current = |token: &Token| chain.member(*token).map(|it| it.incarnation);
        self.list
            .sessions
            .retain(|token, listed| current(token) <= Some(*listed));
        if let Some((_, list)) = &mut self.restriction {
            list.sessions
                .retain(|token, listed| current(token).is_none_or(|it| it == *listed));
        }
    }

    /// Drops a session whose registration a reorganisation has removed.
    pub(crate) fn drop_session(&mut self, token: Token, incarnation: Incarnation) {
        let restricted = self.restriction.iter_mut().map(|(_, list)| list);
        for list in restricted.chain([&mut self.list]) {
            list.sessions
                .retain(|it, listed| (*it, *listed) != (token, incarnation));
        }
    }

    /// Returns whether a later election has ended the window.
    pub(crate) fn follow_term(&mut self, view: &View) -> bool {
        self.restriction
            .take_if(|(term, _)| view.started_term() > Some(*term));
        let (term, has_ended) = (view.elected_term(), view.elected_term() > self.term);
        if has_ended {
            *self = Self {
                term,
                restriction: self.restriction.take(),
                ..Self::default()
            };
        }
        self.leave_if_winner_changed(view);
        has_ended
    }

    /// A reorganisation can give the term to a second winner, which no window restricts. A node that may have voted for
    /// one of the two must not help the other's window to outvote it.
    fn leave_if_winner_changed(&mut self, view: &View) {
        let chain = view.chain.as_ref().filter(|it| it.term == self.term);
        if let Some(winner) = chain.and_then(|it| it.leader)
            && *self.winner.get_or_insert(winner) != winner
        {
            (self.is_open, self.has_followed, self.has_seen_two_winners) = (false, true, true);
        }
    }

    /// Joins and closes the windows of the contract's leader.
    pub(crate) fn on_leader_report(&mut self, view: &View, report: &RoundReport) {
        if report.term != self.term || report.round.is_some() || view.round.is_some() {
            return;
        }
        // The log may name a winner that this node has never seen on the chain.
        let is_only_winner = self.winner.is_none_or(|it| view.leader() == Some(it));
        if report.list.number > self.list.number && !self.has_followed && is_only_winner {
            (self.list, self.is_open) = (report.list.clone(), true);
        }
        self.is_open &= report.is_open && self.is_same(report);
    }

    /// The leader that closes a window is not bound by that until a majority has confirmed it.
    pub(crate) fn may_follow(&self, view: &View) -> bool {
        self.is_open(view) || self.is_closing() && self.lists(view, view.me.token)
    }

    pub(crate) fn on_round(&mut self, view: &View, leader: Token) {
        debug_assert!(
            self.may_follow(view),
            "a node follows a round only in an open window"
        );
        (self.is_open, self.has_followed) = (true, true);
        if leader == view.me.token {
            self.restriction = Some((self.term, self.list.clone()));
            view.chain.iter().for_each(|chain| self.on_members(chain));
        }
    }

    /// The leader opens a window if it could lose one more voter, and no voter that is present would be left out.
    /// Returns whether it did.
    pub(crate) fn open_if_due(
        &mut self,
        view: &View,
        reports: &Reports,
        voters: &BTreeSet<Token>,
    ) -> bool {
        if self.is_restricted() || self.has_followed || view.won() != Some(self.term) {
            return false;
        }
        let is_ready =
            |it: &RoundReport| it.term == self.term && it.is_up_to_date && !it.has_followed;
        let session = |&token: &Token| {
            let is_ready = token == view.me.token || reports.of(view, token).is_some_and(is_ready);
            is_ready.then_some((token, view.member(token)?.incarnation))
        };
        let sessions: Option<BTreeMap<_, _>> = voters
            .iter()
            .filter(|it| self.can_serve(view, **it))
            .map(session)
            .collect();
        let has_spare = majority(voters, |it| it != view.me.token && self.can_serve(view, it));
        let Some(sessions) = sessions.filter(|_| has_spare) else {
            return false;
        };
        self.list = SessionList {
            number: self.list.number.saturating_add(1),
            voters: voters.clone(),
            sessions,
        };
        (self.is_open, self.restriction) = (true, Some((self.term, self.list.clone())));
        true
    }

    /// The leader closes it to change the voters or to serve a new session. It also closes it when only a bare majority
    /// is left, so that one of those may restart.
    pub(crate) fn close_if_due(&mut self, view: &View, steady_voters: Option<&BTreeSet<Token>>) {
        let (voters, me) = (&self.list.voters, view.me.token);
        let is_due = steady_voters != Some(voters)
            || voters
                .iter()
                .any(|it| self.can_serve(view, *it) && !self.lists(view, *it))
            || !majority(voters, |it| it != me && self.can_serve(view, it))
                && majority(voters, |it| it == me || view.peers.is_alive(it));
        if self.is_open && !self.has_followed && is_due {
            (self.is_open, self.closing_since) = (false, view.now);
        }
    }

    pub(crate) fn confirm_close(&mut self, view: &View, reports: &Reports) {
        let report = |token| reports.of_session(token, *self.list.sessions.get(&token)?);
        let has_promised = |it: &RoundReport| self.is_same(it) && !it.is_open && !it.has_followed;
        if self.is_closing()
            && majority(&self.list.voters, |it| {
                it == view.me.token || report(it).is_some_and(has_promised)
            })
        {
            self.restriction = None;
        }
    }

    /// Whether only a new term can end this leader's restriction, or let it open a window after a reorganisation.
    pub(crate) fn needs_new_term(&self, view: &View) -> bool {
        self.has_followed
            || view.won().is_some_and(|term| can_reach(term, self.term))
            || matches!(self.restriction, Some((term, _)) if term < self.term)
            || self.is_closing() && view.now - self.closing_since >= view.settings.grace_ms()
    }

    /// A voter that is still in an earlier term after the fail time lacks the chain, and rejects this term's leader.
    fn can_serve(&self, view: &View, token: Token) -> bool {
        let is_behind = view
            .peers
            .heartbeat(token)
            .is_some_and(|it| it.term < self.term);
        view.is_present(token) && !(is_behind && view.now - view.term_since >= view.fail_ms())
    }

    fn is_closing(&self) -> bool {
        !self.is_open
            && !self.has_followed
            && matches!(self.restriction, Some((term, _)) if term == self.term)
    }
}
