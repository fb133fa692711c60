//! Connects the parts of `rounds` to the rest of the core, and to the driver.

use crate::leadership::TermRole;
use crate::recovery::Context;
use crate::rounds::choice::{Choice, Facts};
use crate::rounds::report::RoundReport;
use crate::rounds::window::can_reach;
use crate::view::{Round, elected_term};
use crate::{Cluster, Effect, Notice};
use std::collections::BTreeSet;
use synod_wire::message::Cold;
use synod_wire::{Ballot, Incarnation, LogPosition, Term, Token};

/// Rounds that begin within this time share one recording, as long as no voter is missing.
const SHARE_RECORDING_MS: u64 = 30_000;
/// A follower that has left the window needs a new term. That costs gas, so one member can cause only one in this time.
const TERM_FOR_FOLLOWER_MS: u64 = 600_000;

impl Cluster {
    /// Lets this node elect leaders without the chain. Call it before the first event.
    pub fn enable_fast_elections(&mut self) {
        self.rounds.own = Some(RoundReport::default());
        self.view.peers.detector.is_adaptive = true;
    }

    /// Call this before each tick, with Raft's voters if a window may be open for them.
    pub fn set_steady_voters(&mut self, voters: Option<BTreeSet<Token>>) {
        self.rounds.steady_voters = voters;
    }

    /// Call this before each tick. It says whether the log still excludes voters, and sends no snapshot to another.
    pub fn set_misses_excluded_voters(&mut self, misses: bool) {
        self.rounds.misses_excluded_voters = misses;
    }

    /// This node's report. `None` unless fast elections are enabled.
    pub fn round_report(&self) -> Option<&RoundReport> {
        self.rounds.own.as_ref()
    }

    /// Takes the report of an authenticated session.
    pub fn on_round_report(&mut self, from: Token, incarnation: Incarnation, report: RoundReport) {
        self.rounds.reports.insert(from, incarnation, report);
        self.out.act_due = self.view.now;
    }

    /// The voters whose replies must not count for a Raft leadership that was won in this term or earlier. The log must
    /// know them before a report is sent, and before a link can reach a new session.
    pub fn excluded_voters(&self) -> Option<(Term, BTreeSet<Token>)> {
        self.rounds.window.excluded()
    }

    /// The number of the round, or 0 while this node follows the contract's leader.
    pub fn round(&self) -> u64 {
        self.view.round.map_or(0, |it| it.number)
    }

    /// Whether the leader could be replaced without the chain now.
    pub fn can_elect_without_chain(&self) -> bool {
        self.view.prefers_rounds
    }

    /// The silence after which a peer has failed. With fast elections it grows while the network loses packets.
    pub fn fail_ms(&self) -> u64 {
        self.view.fail_ms()
    }

    pub(crate) fn end_outdated_window(&mut self) {
        if self.rounds.window.follow_term(&self.view) {
            (
                self.view.round,
                self.view.prefers_rounds,
                self.rounds.choice,
            ) = (None, false, Choice::default());
            self.rounds.record_by = None;
        }
        self.view.is_restricted = self.rounds.window.is_restricted();
    }

    pub(crate) fn is_recording(&self, ballot: &Ballot, cold: Cold) -> bool {
        let asks = self
            .rounds
            .reports
            .of(&self.view, ballot.candidate)
            .is_some_and(|it| it.leads && it.wants_recording);
        let is_followed = self.leader() == Some(ballot.candidate) && !self.leader_gone();
        // A recovering node follows no round, but the contract's quorum may need its ballot.
        cold == Cold::No
            && (is_followed && (asks || self.view.is_unrecorded())
                || asks && self.context().is_recovering())
    }

    /// `beats` is true once in each heartbeat interval.
    pub(crate) fn advance_rounds(&mut self, beats: bool) {
        if self.rounds.own.is_none() {
            return;
        }
        self.end_deferral_if_due();
        self.maintain_window();
        self.choose_round();
        self.start_round();
        self.hand_over_if_behind();
        let wants_recording = self.wants_recording();
        let cx = Context::new(&self.view, &self.leadership, &self.recovery);
        self.rounds
            .recording
            .on_tick(cx, wants_recording, &mut self.out);
        let report = self.build_report(wants_recording);
        let is_behind = self
            .rounds
            .reports
            .all(&self.view)
            .any(|(_, it)| it.seen_term > report.seen_term);
        self.out.read_chain_if(beats && is_behind);
        let excluded = self.rounds.window.excluded().unwrap_or_default().1;
        self.view.could_gain_voter = self.rounds.misses_excluded_voters
            && match self.view.chain_silent {
                // It cannot see a restart. A peer that has seen a later term can.
                true => is_behind,
                false => excluded.iter().any(|it| self.view.is_present(*it)),
            };
        if let Some(own) = self.rounds.own.as_mut().filter(|own| **own != report) {
            *own = RoundReport {
                sequence: own.sequence + 1,
                ..report
            };
        }
    }

    fn maintain_window(&mut self) {
        let leads = self.is_leading();
        let (view, window, reports) = (
            &mut self.view,
            &mut self.rounds.window,
            &self.rounds.reports,
        );
        if let Some(report) = reports.of_leader(view) {
            window.on_leader_report(view, report);
        }
        window.confirm_close(view, reports);
        if leads {
            let voters = self.rounds.steady_voters.as_ref();
            window.close_if_due(view, voters);
            if voters.is_some_and(|voters| window.open_if_due(view, reports, voters)) {
                self.election.winner.forget_certificates();
            }
        }
        view.is_restricted = window.is_restricted();
    }

    fn choose_round(&mut self) {
        let cx = Context::new(&self.view, &self.leadership, &self.recovery);
        let (choice, window, reports) = (
            &mut self.rounds.choice,
            &self.rounds.window,
            &self.rounds.reports,
        );
        let facts = Facts {
            cx,
            window,
            reports,
        };
        let (has_just_gone, is_promising) = (choice.observe(facts), choice.is_promising(facts));
        if let Some(term) = cx
            .view
            .next_term()
            .filter(|_| has_just_gone && is_promising)
        {
            self.out.notify(Notice::LeaderGone(term));
        }
        let claim = choice
            .claim(facts)
            .filter(|_| !self.departure.is_departing());
        let (round, returns) = (
            choice.to_follow(facts).or(claim),
            Choice::should_return(facts),
        );
        self.view.prefers_rounds = is_promising;
        if round.is_some() || returns {
            self.enter_round(round);
        }
    }

    fn enter_round(&mut self, round: Option<Round>) {
        let view = &mut self.view;
        if let Some(round) = round {
            self.rounds.window.on_round(view, round.leader);
            self.rounds.choice.on_round(round);
            if round.leader == view.me.token {
                self.out.notify(Notice::Candidate(round.term));
            }
        }
        let leader = self.rounds.reports.of_leader(view);
        let is_planned = leader.is_some_and(|it| it.successor.is_some())
            || self.leadership.transfer.successor(view).is_some();
        let record_by = view.now + if is_planned { 0 } else { SHARE_RECORDING_MS };
        self.rounds.record_by = Some(record_by.min(self.rounds.record_by.unwrap_or(u64::MAX)));
        if leader.is_some_and(|it| it.successor.is_some() && !it.is_departing) {
            self.leadership.transfer.on_done(view);
        }
        (view.round, view.round_starts_after, view.term_since) = (round, None, view.now);
        view.is_restricted = self.rounds.window.is_restricted();
        self.leadership.on_new_term();
        self.election.candidate.reset(view);
        self.election.voter.promise = None;
    }

    /// The leader of a round wins Raft's vote, and then commits an entry that follows those of all earlier leaders.
    fn start_round(&mut self) {
        let Some(term) = self
            .view
            .round
            .and(self.won())
            .filter(|_| !self.view.raft.stopped)
        else {
            return;
        };
        if self.term_role() == TermRole::Leader {
            if self.rounds.own.as_ref().is_some_and(|it| !it.leads) {
                self.out.notify(Notice::Leading(term));
                self.heartbeat_due = self.view.now;
            }
        } else if self.leadership.leads_raft(&self.view) {
            self.view
                .round_starts_after
                .get_or_insert(self.view.raft.appended);
            self.out.push(Effect::StartTerm {
                term,
                voted_muted: Vec::new(),
                recovered: Vec::new(),
            });
        } else if !self.election.voter.has_promised(&self.view) {
            self.view.round_starts_after = None;
            self.out.push(Effect::Seek);
        }
    }

    fn wants_recording(&self) -> bool {
        let (view, rounds) = (&self.view, &self.rounds);
        if !self.is_leading() {
            let follows = self.won().is_none() && !self.leader_gone();
            return follows && view.is_unrecorded() && !self.recording_can_wait();
        }
        let term = rounds.window.term();
        let has_stray = rounds.reports.all(view).any(|(token, it)| {
            // A reorganisation has removed a later term that this follower had acted in.
            let has_returned = can_reach(term, it.term)
                && view
                    .peers
                    .heartbeat(token)
                    .is_some_and(|it| it.term == term);
            view.raft_voters().contains(&token)
                && (it.has_followed && it.term == term || has_returned)
        });
        let is_due = (rounds.window.needs_new_term(view) || view.is_unrecorded())
            && !self.recording_can_wait()
            || has_stray && view.now - view.term_since >= TERM_FOR_FOLLOWER_MS;
        is_due && !self.pen_down()
    }

    /// Only a new term lets the leader of a round serve a restarted voter. So a recording waits only while all voters
    /// follow, and briefly for a leader that may just have paused.
    fn recording_can_wait(&self) -> bool {
        let (view, rounds) = (&self.view, &self.rounds);
        let follows = |token: &Token| match rounds.reports.of(view, *token) {
            _ if *token == view.me.token => !self.departure.is_departing(),
            Some(it) => rounds.window.is_same(it) && it.is_up_to_date && !it.is_departing,
            None => {
                !view.peers.has_exited(*token) && view.now - view.term_since < view.settings.fail_ms
            }
        };
        let voters = rounds.window.voters();
        rounds.record_by.is_some_and(|at| view.now < at)
            && rounds.steady_voters.as_ref() == Some(voters)
            && voters
                .iter()
                .all(|it| rounds.window.lists(view, *it) && follows(it))
    }

    fn build_report(&self, wants_recording: bool) -> RoundReport {
        let (view, rounds) = (&self.view, &self.rounds);
        RoundReport {
            sequence: rounds.own.as_ref().map_or(0, RoundReport::sequence),
            seen_term: view
                .deferred
                .as_ref()
                .map_or(rounds.window.term(), elected_term),
            round: view.round,
            leads: self.is_leading(),
            wants_recording,
            is_up_to_date: self.context().forecast.is_up_to_date(view.me.token),
            is_departing: self.departure.is_departing(),
            seeks_leader: (self.leader_gone() && rounds.window.is_open(view))
                .then_some(view.raft.position),
            successor: self.ready_successor(),
            ..rounds.window.report()
        }
    }

    /// A leader names its successor once every write that it has accepted is answered.
    fn ready_successor(&self) -> Option<(Token, LogPosition)> {
        let (view, raft) = (&self.view, &self.view.raft);
        let is_drained = self
            .leadership
            .transfer
            .has_paused_for(view, view.settings.act_ms)
            && raft.applied.min(raft.position.index) >= raft.appended;
        let to = self
            .context()
            .successor()
            .filter(|it| *it != view.me.token)?;
        (is_drained && view.prefers_rounds && self.is_leading()).then_some((to, raft.position))
    }
}
