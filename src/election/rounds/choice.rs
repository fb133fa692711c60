//! Picks the leader of a round by the Bully algorithm. A node claims a round when a majority seeks a leader and could
//! vote for it. Each other node decides for itself whether to follow, so one node cannot depose a working leader.

use super::report::{Reports, RoundReport};
use super::window::Window;
use crate::leadership::TermRole;
use crate::recovery::Context;
use crate::view::{Round, View, majority};
use synod_wire::Token;

/// After this many rounds without a working leader, an election on chain gets its chance between rounds.
const FAILED_ROUNDS_MAX: u32 = 3;

/// Rounds further ahead are ignored, so that one member cannot use up the numbers.
const ROUNDS_AHEAD_MAX: u64 = 1 << 20;

/// What the choice depends on.
#[derive(Clone, Copy)]
pub(crate) struct Facts<'a> {
    pub cx: Context<'a>,
    pub window: &'a Window,
    pub reports: &'a Reports,
}

impl<'a> Facts<'a> {
    /// The other sessions that are present and can vote in this node's window.
    fn voters(self) -> impl Iterator<Item = (Token, &'a RoundReport)> {
        self.reports.all(self.cx.view).filter(move |(token, it)| {
            self.window.is_same(it)
                && it.is_open
                && it.is_up_to_date
                && self.window.lists(self.cx.view, *token)
        })
    }

    /// `own` says whether this node counts.
    fn is_majority(self, own: bool, counts: impl Fn(&RoundReport) -> bool) -> bool {
        majority(self.window.voters(), |token| {
            match token == self.cx.view.me.token {
                true => own,
                false => self
                    .voters()
                    .any(|(it, report)| it == token && counts(report)),
            }
        })
    }
}

#[derive(Default)]
pub(crate) struct Choice {
    /// The highest round that this node has followed in this term.
    highest: Option<Round>,
    failed_rounds: u32,
    /// The start and the latest moment of the last time that the leader was gone.
    gone_since: Option<u64>,
    gone_at: Option<u64>,
    supported_since: Option<u64>,
}

impl Choice {
    /// Returns whether the leader has just gone.
    pub(crate) fn observe(&mut self, facts: Facts) -> bool {
        let cx = facts.cx;
        let (view, is_gone, was_gone) = (cx.view, cx.leader_gone(), self.gone_since.is_some());
        self.gone_since = is_gone.then_some(self.gone_since.unwrap_or(view.now));
        if is_gone {
            self.gone_at = Some(view.now);
        } else if cx.leadership.role(view) == TermRole::Leader
            || view.leader().is_some_and(|it| view.claims_quorum(it))
                // Its last heartbeat may be older than its report.
                && facts.reports.of_leader(view).is_none_or(|it| it.leads)
        {
            self.failed_rounds = 0;
        }
        is_gone && !was_gone
    }

    pub(crate) fn gone_for_ms(&self, view: &View) -> u64 {
        self.gone_since.map_or(0, |at| view.now - at)
    }

    /// Whether a round is likely to succeed. A ballot for the contract would only delay it.
    pub(crate) fn is_promising(&self, facts: Facts) -> bool {
        let view = facts.cx.view;
        facts.window.is_open(view)
            && facts.is_majority(true, |_| true)
            && self.failed_rounds < FAILED_ROUNDS_MAX
            && self
                .gone_since
                .is_none_or(|at| view.now - at < view.settings.grace_ms() + view.fail_ms())
    }

    /// Another node's round that this node should follow now.
    pub(crate) fn to_follow(&self, facts: Facts) -> Option<Round> {
        let (cx, view) = (facts.cx, facts.cx.view);
        // A claim may have counted on this node, even if the leader has been heard again since.
        let had_doubts = self
            .gone_at
            .is_some_and(|at| view.now - at < view.fail_ms());
        let is_named = |round: Round| match facts.reports.of_leader(view) {
            Some(it) => {
                it.round == Some(round) || it.successor.is_some_and(|(to, _)| to == round.leader)
            }
            None => cx.successor() == Some(round.leader),
        };
        let claims = facts.voters().filter_map(|(token, report)| {
            let is_valid = |it: &Round| {
                it.leader == token
                    && it.term == facts.window.term()
                    && view.admits(it)
                    && self.is_plausible(it)
            };
            let round = report
                .round
                .filter(is_valid)
                .filter(|it| Some(*it) != view.round)?;
            let is_repeat = view.round.is_some_and(|it| it.leader == token) && !cx.leader_gone();
            let is_new = !is_repeat && Some(round) > self.highest && report.seeks_leader.is_none();
            let is_backed = had_doubts
                || is_named(round)
                || facts.is_majority(false, |it| it.round == Some(round));
            (is_new && is_backed || report.leads && cx.leader_gone()).then_some(round)
        });
        claims.max().filter(|_| facts.window.may_follow(view))
    }

    /// Whether this node's round has failed, and the contract's leader works after all.
    pub(crate) fn should_return(facts: Facts) -> bool {
        let view = facts.cx.view;
        let report = view
            .chain
            .as_ref()
            .and_then(|chain| facts.reports.of(view, chain.leader?));
        view.round.is_some()
            && facts.cx.leader_gone()
            && report.is_some_and(|it| it.leads && it.round.is_none())
    }

    /// The round that this node should claim now.
    pub(crate) fn claim(&mut self, facts: Facts) -> Option<Round> {
        let (view, log) = (facts.cx.view, facts.cx.view.raft.position);
        let is_supported = facts.cx.leader_gone()
            && facts.is_majority(true, |it| it.seeks_leader.is_some_and(|end| end <= log));
        self.supported_since = is_supported.then_some(self.supported_since.unwrap_or(view.now));
        let successor = facts.reports.of_leader(view).and_then(|it| it.successor);
        let is_due = successor.is_some_and(|(to, end)| to == view.me.token && end <= log)
            || self
                .supported_since
                .is_some_and(|at| view.now - at >= self.wait_ms(facts));
        let last = facts
            .voters()
            .map(|(_, it)| it.round)
            .chain([self.highest])
            .flatten()
            .filter(|it| self.is_plausible(it))
            .map(|it| it.number)
            .max();
        let round = Round {
            term: facts.window.term(),
            number: last.unwrap_or(0).checked_add(1)?,
            leader: view.me.token,
            incarnation: view.me.incarnation,
        };
        let may_lead = facts.window.is_open(view)
            && view.admits(&round)
            && facts.cx.forecast.is_up_to_date(round.leader);
        (is_due && may_lead).then_some(round)
    }

    /// Each node that ranks higher gets a turn first. The leader that has just failed ranks last.
    fn wait_ms(&self, facts: Facts) -> u64 {
        let view = facts.cx.view;
        let rank = |token, log| (view.leader() != Some(token), log, token);
        let ahead = facts.voters().filter(|&(token, it)| {
            let is_higher = rank(token, it.seeks_leader.unwrap_or(view.raft.position))
                > rank(view.me.token, view.raft.position);
            is_higher && !it.is_departing && !view.is_barred(token)
        });
        ahead.count() as u64 * view.settings.ok_wait_ms + self.chain_turn_ms(view)
    }

    fn is_plausible(&self, round: &Round) -> bool {
        round
            .number
            .saturating_sub(self.highest.map_or(0, |it| it.number))
            <= ROUNDS_AHEAD_MAX
    }

    fn chain_turn_ms(&self, view: &View) -> u64 {
        match self.failed_rounds >= FAILED_ROUNDS_MAX && !view.chain_silent {
            true => 2 * view.settings.submit_ms,
            false => 0,
        }
    }

    pub(crate) fn on_round(&mut self, round: Round) {
        self.highest = self.highest.max(Some(round));
        self.failed_rounds = self.failed_rounds.saturating_add(1);
        (self.gone_since, self.supported_since) = (None, None);
    }
}
