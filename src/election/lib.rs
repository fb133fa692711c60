//! Failure detection, elections, leadership, recovery and membership, as a state machine without I/O.
//!
//! The Bully algorithm proposes a candidate, signed ballots elect it, the contract records the term, and the log
//! confirms it. So a mistake here can cause needless or late elections, but not two leaders in one term. A *term* is
//! the contract's, not Raft's. See docs/design/elections.md. Raft itself and fencing are in `synod-log`.
//!
//! [`Cluster`] routes events to parts that own their state. Each part reads only those above it.
//!
//! | part | answers |
//! |---|---|
//! | `failure_detection` | Which peers are alive? |
//! | `view` | What do the peers, the contract and Raft report? |
//! | `leadership` | Does this node lead? Is the leader gone? When does it step down or transfer? |
//! | `recovery` | When may a restarted node vote (`recovery/voting_after_restart.rs`)? What does a cold start need? |
//! | `election` | Who stands, who signs, and how does the winner start its term? |
//! | `rounds` | Who leads before the contract knows it, and which sessions count meanwhile? |
//! | `reorganisation` | What does a winner need while the chain can still remove its election? |
//! | `repair` | When does a node with a damaged log hand over and restart? |
//! | `false_view` | When does a node restart to forget a term that the chain does not have? |
//! | `membership` | Who becomes a voter, and when does a removed node exit? The driver calls this part directly. |

mod confirmations;
mod deferral;
mod election;
mod events;
mod failure_detection;
mod false_view;
mod fast_elections;
mod freshness;
mod hand_over;
mod invariants;
mod leadership;
mod membership;
mod no_confidence;
mod queries;
mod recovery;
mod reorganisation;
mod repair;
mod reregistration;
mod rounds;
mod settings;
mod stall;
mod view;

pub use confirmations::QuorumStatus;
pub use events::{CallRefusal, Effect, Event, Identity, Loss, Notice, Promise, RaftStatus};
pub use failure_detection::Link;
pub use failure_detection::detector::{Detector, Health};
pub use hand_over::HAND_OVER_MAX_MS;
pub use membership::lifecycle::{Ended, Lifecycle, affords_restart, removal_timeout};
pub use membership::{MemberListChange, leader_confirmations, member_list_change, seats_due};
pub use recovery::anchor::AnchorCheck;
pub use recovery::rollback_tolerance::RollbackTolerance;
pub use recovery::voting_after_restart::Mute;
pub use repair::{Damage, RepairStep};
pub use reregistration::must_reregister;
pub use rounds::report::RoundReport;
pub use settings::{Settings, SettingsFault};
pub use stall::Stall;

use election::{Election, unseated_voters, voter};
use events::Outbox;
use leadership::transfer::{HandOver, Node, Transfer};
use leadership::{Leadership, TermRole};
use recovery::{Context, Recovery, join, owner_consent, voting_after_restart};
use synod_wire::message::{Cold, Heartbeat, Role};
use synod_wire::{
    Ballot, Certificate, ChainView, Incarnation, LogPosition, Message, SignedBallot, Term, Token,
};
use view::View;

/// One node's protocol state. It takes [`Event`]s and returns [`Effect`]s.
pub struct Cluster {
    view: View,
    leadership: Leadership,
    recovery: Recovery,
    election: Election,
    rounds: rounds::Rounds,
    departure: hand_over::Departure,
    repair: Option<repair::Repair>,
    false_view: false_view::FalseView,
    out: Outbox,
    heartbeat_due: u64,
}

impl Cluster {
    /// A node that has just registered.
    pub fn new(settings: Settings, me: Identity, now: u64) -> Self {
        let view = View::new(settings, me, now);
        Self {
            leadership: Leadership::default(),
            recovery: Recovery::new(&view),
            election: Election::default(),
            rounds: Default::default(),
            departure: Default::default(),
            repair: None,
            false_view: Default::default(),
            out: Outbox {
                effects: Default::default(),
                act_due: now,
            },
            heartbeat_due: now,
            view,
        }
    }

    /// Handles an event that happened at `now`, in monotonic milliseconds.
    pub fn handle(&mut self, now: u64, event: Event) {
        let before = (self.mute(), self.out.effects.len());
        let (view, out) = (&mut self.view, &mut self.out);
        let (candidate, relay) = (&mut self.election.candidate, &mut self.election.relay);
        view.now = view.now.max(now);
        match event {
            Event::Tick(raft) => self.on_tick(raft),
            Event::Frame(frame) => {
                // A repeated LEAVE does not bring its sender back.
                let is_alive = *frame.value() != Message::Leave;
                if is_alive && view.peers.on_frame(view.now, frame.from(), out) {
                    candidate.backoff.reset();
                }
                self.on_message(frame.from(), frame.into_value());
            }
            Event::Undated(frame) => self.on_message(frame.from(), frame.into_value()),
            Event::Chain(chain) => {
                view.chain_silent = false;
                self.on_chain(chain);
            }
            Event::ChainSilent => view.chain_silent = true,
            Event::ChainTurned => {
                let views = view.chain.iter_mut().chain(&mut view.deferred);
                views.for_each(|it| it.block.number = 0);
                view.confirmations.has_turned = true;
                view.confirmations.vacant_term = None;
            }
            Event::Refused(token, boot) => view.peers.detector.refused(view.now, token, boot),
            Event::CallElection => match self.with_transfer(Transfer::call) {
                Ok(decision) => self.hand_over(decision),
                Err(reason) => self.out.notify(Notice::CallRefused(reason)),
            },
            // The new term arrives with the next view of the contract.
            Event::Elected { mined: true, .. } => {}
            Event::Elected { term, .. } => {
                candidate.on_transaction_failed(view, term, out);
                self.election.voter.on_transaction_failed(view, term);
            }
            Event::CannotPay(term) => {
                relay.on_unpaid(view, term, candidate, out);
                self.rounds.recording.on_unpaid(out);
            }
        }
        self.check_invariants(before);
    }

    /// The next effect to carry out.
    pub fn poll(&mut self) -> Option<Effect> {
        self.out.effects.pop_front()
    }

    /// Call this before the first event.
    pub fn set_rollback_tolerance(&mut self, tolerance: RollbackTolerance) {
        self.recovery.tolerance = tolerance;
    }

    /// Lets a node whose log was damaged vote in a cold start, as a disk that is known to be stale. It supports no log
    /// that ends before `committed`. Call this before the first event.
    pub fn set_stale_by_damage(&mut self, committed: Option<LogPosition>) {
        self.view.stale_by_damage = committed.filter(|_| self.view.me.lost);
    }

    /// Call this with each view and before each tick.
    pub fn set_anchor_check(&mut self, check: AnchorCheck) {
        self.recovery.anchor = check;
    }

    /// While the view is outdated, this node neither stands nor signs.
    pub fn set_view_outdated(&mut self, outdated: bool) {
        if std::mem::replace(&mut self.view.chain_outdated, outdated) {
            self.leadership.transfer.extend_window(&self.view);
        }
    }

    /// Records the result of a probe.
    pub fn link_probed(&mut self, token: Token, link: Link) {
        self.view.peers.links.insert(token, link);
        self.forget_old_probes();
    }

    /// Records the owner's consent. Until it has recovered, the node votes in a cold start whatever is lost, and
    /// accepts a snapshot that only up-to-date members confirm. Outside a cold start this only returns false.
    pub fn accept_loss(&mut self) -> bool {
        let is_allowed = owner_consent::may_be_given(self.context());
        self.recovery.consent.is_given |= is_allowed;
        is_allowed
    }

    fn on_tick(&mut self, raft: RaftStatus) {
        if raft.position != self.view.raft.position {
            self.view.log_changed_at = self.view.now;
        }
        self.view.raft = raft;
        self.end_outdated_window();
        let (now, voter) = (self.view.now, &self.election.voter);
        let is_bound =
            self.won().is_some() && voter.has_promised(&self.view) && !voter.is_for_hand_over;
        self.leadership.on_tick(&mut self.view, is_bound);
        let cx = Context::new(&self.view, &self.leadership, &self.recovery);
        self.view.raft.stopped |= self.election.slow_vote.on_tick(cx);
        self.view.last_tick = now;
        if self.view.peers.on_tick(now, &mut self.out) {
            self.election.candidate.backoff.reset();
        }
        let has_submitted = self.election.candidate.has_submitted();
        (self.election.voter).end_abandoned_promise(&self.view, has_submitted);
        self.advance_rounds(now >= self.heartbeat_due);
        let beats = now >= self.heartbeat_due;
        if beats {
            self.send_heartbeat();
        }
        self.forget_old_probes();
        let (role, mute, leader_gone) = (self.term_role(), self.mute(), self.leader_gone());
        let (view, recovery, out) = (&self.view, &mut self.recovery, &mut self.out);
        recovery.join.on_tick(view, role, mute, out);
        let forecast = recovery.forecast(view);
        recovery.cold_start.on_tick(forecast, leader_gone);
        if beats {
            let cx = Context::new(view, &self.leadership, recovery);
            unseated_voters::request_votes(cx, &mut self.election.winner, out);
            self.election.winner.forget_cold_requests(cx);
        }
        recovery.on_tick(view, &self.leadership, out);
        if now >= out.act_due {
            out.act_due = now + view.settings.act_ms;
            self.with_transfer(Transfer::repeat_call);
            let decision = self.with_transfer(|transfer, node, _| transfer.preemption(node));
            self.hand_over(decision.filter(|_| self.may_preempt()));
            self.hand_over_if_planned();
            let cx = Context::new(&self.view, &self.leadership, &self.recovery);
            let certificate = self.election.act(cx, &mut self.out);
            self.submit(certificate);
        }
    }

    fn send_heartbeat(&mut self) {
        let (view, term) = (&self.view, self.highest_term());
        self.heartbeat_due = view.now + view.settings.heartbeat_ms;
        self.leadership.transfer.on_own_heartbeat(view);
        let role = match self.role() {
            Role::Follower if self.term_role() == TermRole::SteppedDown => Role::Candidate,
            // A node that has signed for a later term follows nobody in this one.
            Role::Follower if self.election.voter.has_promised(view) => Role::Candidate,
            role => role,
        };
        self.out.broadcast(Message::Heartbeat(Heartbeat {
            role,
            muted: !self.recovery.forecast(view).is_up_to_date(view.me.token),
            term,
            position: view.raft.position,
            committed: view.raft.committed,
            http: view.me.http.clone(),
            // The driver fills in these two, because it knows the log and which datagrams arrive.
            applied: Default::default(),
            unheard: Vec::new(),
        }));
    }

    /// Call this before each tick, with the log's last term, the incarnation in which its leader began it, and the
    /// block of its election.
    pub fn set_started_by(&mut self, start: Option<(Term, Incarnation, u64)>) {
        self.view.started_by = start;
    }

    /// A new term ends whatever this node was doing for the previous one.
    fn on_chain(&mut self, chain: ChainView) {
        if matches!(&self.view.chain, Some(old) if old.block.number > chain.block.number) {
            return;
        }
        self.view.check_election(&chain);
        self.view.check_vacancy(&chain);
        let chain = self.defer_election(chain);
        let (view, election) = (&mut self.view, &mut self.election);
        let (old, won_before) = (view.chain.as_ref(), view.won());
        if let Some(ended) = old.filter(|old| old.leader.is_some() && old.term < chain.term) {
            self.recovery.cold_start.on_term_end(view, ended.term);
            if ended.leader == Some(view.me.token) && !view.has_started(ended.term) {
                let cx = Context::new(view, &self.leadership, &self.recovery);
                election.candidate.backoff.on_failed_term(cx);
            }
        }
        // While an election is deferred, a vacancy can have the number of its term.
        if old.is_none_or(|old| {
            old.term != chain.term || old.leader.is_none() && chain.leader.is_some()
        }) {
            view.term_since = view.now;
            self.leadership.on_new_term();
            election.candidate.reset(view);
        }
        for member in &chain.members {
            if view.member(member.token).map(|it| it.session) != Some(member.session) {
                election.on_new_session(view, member.token);
            }
        }
        election.voter.on_contract_term(chain.term);
        view.on_chain(chain);
        self.end_outdated_window();
        let (view, winner) = (&self.view, &mut self.election.winner);
        if let Some(term) = view.won().filter(|term| won_before != Some(*term)) {
            self.leadership.on_won(view, term, winner.asked_cold(term));
            if self.rounds.own.is_some() {
                winner.on_won(Context::new(view, &self.leadership, &self.recovery), term);
            }
        }
        self.recovery.voting.follow_winner(view, &mut self.out);
    }

    fn on_message(&mut self, from: Token, message: Message) {
        let cx = Context::new(&self.view, &self.leadership, &self.recovery);
        let (view, candidate, out) = (&self.view, &mut self.election.candidate, &mut self.out);
        match message {
            Message::Heartbeat(beat) => {
                out.read_chain_if(beat.term > view.seen_term());
                self.recovery.disks.on_heartbeat(view, from, &beat);
                self.view.peers.heartbeats.insert(from, beat);
            }
            Message::Join(join) => {
                self.recovery.disks.on_join(view, from, join.held, out);
                if self.is_leading()
                    && view.may_answer_join()
                    && self
                        .excluded_voters()
                        .is_none_or(|(_, it)| !it.contains(&from))
                {
                    self.out.send(from, join::answer(view, &join));
                }
            }
            Message::JoinResponse(answer) => self.recovery.on_answer(view, from, answer, out),
            Message::Leave => self.view.peers.on_leave(self.view.now, from, out),
            Message::Election { term, position } => {
                candidate.on_election(cx, term, (position, from), out);
            }
            Message::Ok { term, position } => candidate.on_ok(view, term, (position, from)),
            Message::Coordinator { term, .. } => out.read_chain_if(term > view.highest_term()),
            Message::BallotRequest {
                ballot,
                position,
                cold_start,
            } => self.on_ballot_request(from, ballot, position, cold_start),
            Message::Ballot {
                ballot,
                signature,
                voice,
            } => {
                let token = from;
                let vote = (ballot, SignedBallot { token, signature }, voice);
                self.rounds.recording.on_ballot(view, &ballot, vote.1, out);
                let certificate = self.election.on_ballot(cx, vote);
                self.submit(certificate);
            }
            Message::BallotRefused { term, reason, .. } => {
                if let Some(tally) = candidate.tally() {
                    tally.on_refusal(cx, from, term, reason, out);
                }
            }
            Message::CallElection { term } => {
                let decision = self.with_transfer(|it, node, _| it.on_call(node, from, term));
                self.hand_over(decision);
            }
            Message::HandOver { term, to } => {
                out.read_chain_if(view.next_term().is_some_and(|next| term > next));
                if self.with_transfer(|it, node, _| it.accepts(node, from, (term, to))) {
                    self.begin_transfer((term, to));
                }
            }
            Message::Certificate { ballot, signatures } => {
                self.election.relay.on_part(view, from, ballot, &signatures);
            }
            // The ledger handles these.
            Message::TradeRequest(_)
            | Message::TradeConfirm(_)
            | Message::CausalAsk(_)
            | Message::CausalBase { .. } => {}
        }
    }

    fn on_ballot_request(&mut self, from: Token, ballot: Ballot, log: LogPosition, cold: Cold) {
        let view = &self.view;
        if self.is_recording(&ballot, cold) {
            let vote = self.rounds.recording.sign(
                Context::new(view, &self.leadership, &self.recovery),
                &ballot,
            );
            self.out.read_chain_if(vote.is_err_and(voter::views_differ));
            return self.out.send(from, voter::reply(view, ballot, vote));
        }
        if cold == Cold::Yes && view.next_term() == Some(ballot.term) {
            let forecast = self.recovery.forecast(view);
            self.recovery.cold_start.on_request(forecast, from, log);
        } else if cold == Cold::Yes && !view.is_seated() {
            // The election is over, and its winner asks for this node's Raft vote. Nothing is signed.
            if ballot.term > view.highest_term() {
                self.out.push(Effect::LookAtChain);
            } else if voting_after_restart::may_support_winner(self.context(), from, &ballot) {
                let voting = &mut self.recovery.voting;
                voting.support(view, &ballot, log, &mut self.out);
            }
            return;
        }
        let vote = voter::decide(self.context(), from, &ballot, log, cold);
        match vote {
            Ok(_) => self.on_signed(&ballot, log),
            Err(reason) => self.out.read_chain_if(voter::views_differ(reason)),
        }
        self.out.send(from, voter::reply(&self.view, ballot, vote));
    }

    fn on_signed(&mut self, ballot: &Ballot, log: LogPosition) {
        let (view, out) = (&self.view, &mut self.out);
        self.recovery.voting.support(view, ballot, log, out);
        let cx = Context::new(view, &self.leadership, &self.recovery);
        self.election.voter.on_signed(cx, ballot);
    }

    fn submit(&mut self, certificate: Option<Certificate>) {
        if let Some(certificate @ Certificate { ballot, .. }) = certificate {
            let (view, candidate) = (&self.view, &mut self.election.candidate);
            candidate.await_contract(view, ballot.term, view.settings.submit_ms);
            // The candidate's own ballot binds it only from here, because nobody else could count it before.
            self.on_signed(&ballot, self.view.raft.position);
            self.election.relay.submit(certificate, &mut self.out);
        }
    }

    fn hand_over(&mut self, decision: Option<HandOver>) {
        let Some((term, to)) = decision else { return };
        self.begin_transfer((term, to));
        for _ in 0..self.view.settings.join_copies {
            self.out.broadcast(Message::HandOver { term, to });
        }
    }

    fn begin_transfer(&mut self, (term, to): HandOver) {
        let (view, out) = (&self.view, &mut self.out);
        self.leadership.transfer.open_window(view, (term, to), out);
        if to == view.me.token {
            self.election.candidate.reset(view);
        }
    }

    fn with_transfer<T>(&mut self, rule: impl FnOnce(&mut Transfer, Node, &mut Outbox) -> T) -> T {
        let node = Node {
            view: &self.view,
            role: self.term_role(),
            leader_gone: self.leader_gone(),
            is_recovering: self.recovery.voting.is_recovering(),
        };
        rule(&mut self.leadership.transfer, node, &mut self.out)
    }

    fn forget_old_probes(&mut self) {
        let wanted = self.links_to_probe();
        self.view.peers.probe_only(self.view.now, &wanted);
    }

    fn context(&self) -> Context<'_> {
        Context::new(&self.view, &self.leadership, &self.recovery)
    }

    fn term_role(&self) -> TermRole {
        self.leadership.role(&self.view)
    }
}
