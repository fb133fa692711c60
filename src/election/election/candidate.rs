//! The Bully algorithm, which replaces Raft's randomised election timeout. When the leader is gone, a node sends
//! ELECTION to those that rank higher. If none answers OK, it stands as a candidate. Every phase has a timeout.

use super::{backoff::Backoff, bootstrap, pre_vote, tally::Tally, winner};
use crate::events::{Effect, Notice, Outbox};
use crate::recovery::{Context, voting_after_restart::may_stand};
use crate::{leadership::TermRole, view::View};
use std::collections::BTreeSet;
use synod_wire::{Ballot, LogPosition, Message, Term, Token};

/// This node's role in the election of the next term.
#[derive(Default)]
enum Phase {
    #[default]
    Idle,
    /// It has sent ELECTION.
    AwaitOk(Term),
    /// This higher-ranked node has answered OK, and gets time to win.
    AwaitCoordinator(Token),
    /// It is a candidate and collects ballots.
    Collecting(Tally),
    /// Its certificate is on the way to the contract.
    Submitted(Term),
}

#[derive(Default)]
pub(crate) struct Candidate {
    pub backoff: Backoff,
    phase: Phase,
    /// When the phase times out.
    until: u64,
    /// The nodes that answered OK for this term. Each gets one turn, so one without gas or chain access blocks nobody.
    yielded_to: (Term, BTreeSet<Token>),
    /// The last ballot whose collection timed out.
    failed: Option<Ballot>,
    reported_gone: Option<Term>,
    /// Without a majority a node stands again and again. It reports this once per term and set of present voters.
    reported_candidacy: Option<(Term, BTreeSet<Token>)>,
}

impl Candidate {
    pub(crate) fn is_standing(&self) -> bool {
        matches!(self.phase, Phase::Collecting(_) | Phase::Submitted(_))
    }

    pub(crate) fn tally(&mut self) -> Option<&mut Tally> {
        match &mut self.phase {
            Phase::Collecting(tally) => Some(tally),
            _ => None,
        }
    }

    pub(crate) fn reset(&mut self, view: &View) {
        self.enter(view, Phase::Idle, 0);
    }

    fn enter(&mut self, view: &View, phase: Phase, timeout_ms: u64) {
        (self.phase, self.until) = (phase, view.now + timeout_ms);
    }

    /// Moves to the next phase if that is due. Returns the tally if ballots should be requested now.
    pub(crate) fn advance(&mut self, cx: Context, out: &mut Outbox) -> Option<&mut Tally> {
        let (view, timed_out) = (cx.view, cx.view.now >= self.until);
        if !cx.is_successor() && !cx.leader_gone() {
            // This also ends an expired transfer, and lets the others go first when this node next fails as leader.
            self.reported_gone = None;
            self.reported_candidacy.take_if(|_| view.won().is_none());
            self.reset(view);
            return None;
        }
        match self.phase {
            _ if !is_eligible(cx) => return None,
            Phase::AwaitCoordinator(peer) if view.peers.has_failed(peer) => self.reset(view),
            _ if !timed_out => {}
            Phase::Idle if !cx.is_successor() => self.begin(cx, view.next_term()?, out),
            // The leader's successor need not ask who ranks higher.
            Phase::Idle if pre_vote::awaits_probes(cx) => {}
            Phase::Idle => self.stand(cx, view.next_term()?, out),
            Phase::AwaitOk(term) => self.stand(cx, term, out),
            Phase::AwaitCoordinator(_) | Phase::Submitted(_) => self.reset(view),
            Phase::Collecting(ref tally) => {
                self.failed = Some(tally.ballot());
                self.enter(view, Phase::Idle, view.settings.heartbeat_ms);
            }
        }
        self.tally().filter(|tally| tally.is_due(view))
    }

    fn begin(&mut self, cx: Context, term: Term, out: &mut Outbox) {
        let (view, position) = (cx.view, cx.view.raft.position);
        if bootstrap::awaits_members(view) {
            return;
        }
        if self.reported_gone.replace(term) != Some(term) {
            out.notify(Notice::LeaderGone(term));
            if has_failed_as_leader(cx) {
                return self.enter(view, Phase::Idle, turn_ms(view));
            }
        }
        if view.chain_silent || self.backoff.is_waiting(view) || pre_vote::awaits_probes(cx) {
            return;
        }
        let had_turn = |token| self.yielded_to.0 == term && self.yielded_to.1.contains(&token);
        // The last heartbeat of a higher id may predate entries that it has received together with this node.
        let may_have_grown = view.now - view.log_changed_at < 2 * view.settings.heartbeat_ms;
        let mut higher: Vec<_> = view.seated_peers().collect();
        higher.retain(|&(token, beat)| {
            let may_lead = view.may_lead(token) && (!beat.muted || cx.is_cold_start());
            let may_be_higher =
                (beat.position, token) > view.rank() || may_have_grown && token > view.me.token;
            may_lead && !had_turn(token) && may_be_higher
        });
        if higher.is_empty() {
            return self.stand(cx, term, out);
        }
        for (token, _) in higher {
            out.send(token, Message::Election { term, position });
        }
        self.enter(view, Phase::AwaitOk(term), view.settings.ok_wait_ms);
    }

    fn stand(&mut self, cx: Context, term: Term, out: &mut Outbox) {
        let view = cx.view;
        if view.next_term() != Some(term) || view.chain_silent {
            self.reset(view);
        } else if let Some(tally) = Tally::open(cx, term, self.failed) {
            self.enter(view, Phase::Collecting(tally), view.settings.gather_ms);
            let mut present = view.seats();
            present.retain(|token| !view.peers.has_failed(*token));
            if self.reported_candidacy.replace((term, present)) != self.reported_candidacy {
                out.notify(Notice::Candidate(term));
            }
        }
    }

    /// Answers a lower-ranked node with OK. This node stands only once it sees for itself that the leader is gone.
    pub(crate) fn on_election(&self, cx: Context, term: Term, rank: Rank, out: &mut Outbox) {
        let (view, (_, from), position) = (cx.view, rank, cx.view.raft.position);
        if cx.leadership.role(view) == TermRole::Leader {
            return out.send(from, winner::coordinator(view, view.highest_term()));
        }
        let could_win = is_eligible(cx) && !view.chain_silent && !has_failed_as_leader(cx);
        if view.rank() > rank && could_win && view.next_term() == Some(term) {
            out.send(from, Message::Ok { term, position });
            out.act_due = view.now;
        }
    }

    pub(crate) fn on_ok(&mut self, view: &View, term: Term, rank @ (_, from): Rank) {
        if rank > view.rank() && view.next_term() == Some(term) {
            if self.yielded_to.0 != term {
                self.yielded_to = (term, BTreeSet::new());
            }
            self.yielded_to.1.insert(from);
        }
        if rank > view.rank() && matches!(self.phase, Phase::AwaitOk(asked) if asked == term) {
            // Its certificate waits for a block. Standing before that would pay for a transaction that cannot win.
            let wait_ms = turn_ms(view) + view.block_ms();
            self.enter(view, Phase::AwaitCoordinator(from), wait_ms);
        }
    }

    pub(crate) fn has_submitted(&self) -> bool {
        matches!(self.phase, Phase::Submitted(_))
    }

    pub(crate) fn await_contract(&mut self, view: &View, term: Term, timeout_ms: u64) {
        self.enter(view, Phase::Submitted(term), timeout_ms);
    }

    pub(crate) fn on_transaction_failed(&mut self, view: &View, term: Term, out: &mut Outbox) {
        if matches!(self.phase, Phase::Submitted(own) if own == term) {
            self.enter(view, Phase::Idle, view.settings.heartbeat_ms);
            out.push(Effect::LookAtChain);
        }
    }
}

type Rank = (LogPosition, Token);

fn is_eligible(cx: Context) -> bool {
    let is_accepted = cx.view.is_elector() && cx.view.may_lead(cx.view.me.token);
    let confirms_itself = cx.is_successor() && cx.view.won().is_some();
    let needs_chain = !cx.view.prefers_rounds || confirms_itself;
    // A leader that resumes in a cold start relies on having led the contract's newest term.
    let is_current = cx.view.deferred.is_none();
    is_accepted && needs_chain && is_current && !cx.view.raft.stopped && may_stand(cx).is_some()
}

/// Rank alone would elect a node whose Raft hangs or cannot win again and again, so it lets the others go first.
fn has_failed_as_leader(cx: Context) -> bool {
    cx.view.contract_leader() == Some(cx.view.me.token) && !cx.leadership.leads_raft(cx.view)
}

/// The time that another node needs to collect its ballots.
fn turn_ms(view: &View) -> u64 {
    2 * view.settings.ok_wait_ms + view.settings.gather_ms
}
