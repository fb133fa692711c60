//! Who is here, and who leads: detector, Bully, ballots, muting, the winner's steps.
//!
//! Pure: told what happened and what time it is, answers what to do. Bully *proposes*, signed ballots
//! *decide*, the contract *records*, the log *confirms*: nothing in this crate can make two leaders, whatever
//! it gets wrong; it can only elect too often or too late. See docs/design/elections.md.
//!
//! The leader in office hands over to the highest id that keeps up: when people force an election, and by itself to a higher id that has been well
//! for a while (`handover.rs`).

mod anchor;
mod ballots;
mod candidate;
mod certificate;
mod compat;
mod detector;
mod disks;
mod events;
mod freshness;
mod gather;
mod handover;
mod invariants;
mod join;
mod lifecycle;
mod log_quorum;
mod loss;
mod membership;
mod mute;
mod office;
mod progress;
mod rollback;
mod settings;
mod stall;
mod unseated;

pub use anchor::AnchorCheck;
pub use detector::{Detector, Health};
pub use events::{CallRefusal, Effect, EngineFacts, Event, Identity, Notice, Promise};
pub use lifecycle::{Ended, Lifecycle, affords_restart, removal_timeout};
pub use log_quorum::Link;
pub use loss::Loss;
pub use membership::{RosterChange, leader_confirmations, roster_change, seats_due};
pub use mute::Mute;
pub use rollback::RollbackTolerance;
pub use settings::{Settings, SettingsFault};
pub use stall::Stall;

use disks::DiskSeen;
use handover::{Call, HandOver};
use join::Joined;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use synod_wire::message::{Heartbeat, Role};
use synod_wire::{
    Anchor, Authentic, Certificate, ChainView, Incarnation, Member, Message, Term, Token,
};

/// A node that wins on the contract and not in the log rests at most 2^5 submissions before it pays again.
const REST_DOUBLINGS_MAX: u32 = 5;

/// The machine.
pub struct Cluster {
    settings: Settings,
    me: Identity,
    now: u64,
    chain: Option<ChainView>,
    chain_silent: bool,
    view_outdated: bool,
    anchor_check: AnchorCheck,
    /// Between two blocks, as seen last.
    block_ms: Option<u64>,
    /// When this term was first seen here.
    term_since: u64,
    engine: EngineFacts,
    /// How long our links were stalled in this office.
    stalled_ms: u64,
    /// Since when a majority has acknowledged us without a break.
    acknowledged_since: Option<u64>,
    detector: Detector,
    peers: BTreeMap<Token, Heartbeat>,
    mute: Mute,
    promise: Option<Promise>,
    step: candidate::Step,
    /// Who said OK in which term, and so had its turn.
    yielded: (Term, BTreeSet<Token>),
    heartbeat_due: u64,
    join_due: u64,
    joins_left: u32,
    act_due: u64,
    voted_muted: Vec<Token>,
    /// Those of them that voted by their owners' word.
    recovered: Vec<Token>,
    /// Our own owner's word.
    accepts_loss: bool,
    loss_said: Option<Loss>,
    announced: Option<Term>,
    gone_said: Option<Term>,
    no_log_said: Option<Term>,
    /// The candidacy that people were told of.
    candidacy_said: Option<(Term, BTreeSet<Token>)>,
    cold_since: Option<u64>,
    /// Since when a majority is present without a leader.
    unled_since: Option<u64>,
    tolerance: RollbackTolerance,
    candidacies: rollback::Candidacies,
    /// The candidates that this node signed for while muted, with the lengths of their logs, and their term.
    disk_votes: (Term, BTreeMap<(Token, Incarnation), u64>),
    /// The last tick did not rule out that this node is Raft's leader.
    may_lead_raft: bool,
    /// See [`Cluster::has_outdated_raft_leadership`].
    outdated_in: Option<Term>,
    links: BTreeMap<Token, Link>,
    probing_since: Option<u64>,
    /// When an unmuted candidate last requested this node's ballot for a cold start.
    cold_requested_at: Option<u64>,
    progress: progress::Progress,
    joined: Joined,
    call: Option<Call>,
    hand_over: Option<HandOver>,
    /// What we handed in last.
    certificate: Option<Certificate>,
    /// How far each disk was when it was heard last.
    disks: BTreeMap<Token, DiskSeen>,
    unpaid: Option<certificate::Unpaid>,
    handed: BTreeMap<Token, certificate::Handed>,
    /// Offices in a row that nobody took, as far as we saw.
    empty_offices: u32,
    /// Offices in a row that we were elected to and never took; then we rest before we pay for another one.
    untaken: u32,
    rest_until: u64,
    /// When an election was last forced, as far as we heard.
    called_at: Option<u64>,
    /// Members whose call forced an election of ours, and when.
    callers: BTreeMap<Token, u64>,
    /// Committed at our newest heartbeat, and at the one before it.
    committed_at_beat: u64,
    committed_before: u64,
    ticked: u64,
    effects: VecDeque<Effect>,
}

impl Cluster {
    /// A node that has just registered.
    pub fn new(settings: Settings, me: Identity, now: u64) -> Self {
        let mute = if me.restarted {
            Mute::Muted { target: None }
        } else {
            Mute::Unmuted
        };
        Self {
            detector: Detector::new(&settings),
            joins_left: settings.join_copies,
            settings,
            me,
            now,
            chain: None,
            chain_silent: false,
            view_outdated: false,
            anchor_check: AnchorCheck::Passed,
            block_ms: None,
            term_since: now,
            engine: EngineFacts::default(),
            stalled_ms: 0,
            acknowledged_since: None,
            peers: BTreeMap::new(),
            mute,
            promise: None,
            step: candidate::Step::Idle { until: 0 },
            yielded: (Term(0), BTreeSet::new()),
            heartbeat_due: now,
            join_due: now,
            act_due: now,
            voted_muted: Vec::new(),
            recovered: Vec::new(),
            accepts_loss: false,
            loss_said: None,
            announced: None,
            gone_said: None,
            no_log_said: None,
            candidacy_said: None,
            cold_since: None,
            unled_since: None,
            tolerance: RollbackTolerance::Default,
            candidacies: rollback::Candidacies::default(),
            disk_votes: (Term(0), BTreeMap::new()),
            may_lead_raft: false,
            outdated_in: None,
            links: BTreeMap::new(),
            probing_since: None,
            cold_requested_at: None,
            progress: progress::Progress::default(),
            joined: Joined::Asking,
            call: None,
            hand_over: None,
            certificate: None,
            disks: BTreeMap::new(),
            unpaid: None,
            handed: BTreeMap::new(),
            empty_offices: 0,
            untaken: 0,
            rest_until: 0,
            called_at: None,
            callers: BTreeMap::new(),
            committed_at_beat: 0,
            committed_before: 0,
            ticked: now,
            effects: VecDeque::new(),
        }
    }

    /// Tell what happened at `now` (monotonic milliseconds).
    pub fn handle(&mut self, now: u64, event: Event) {
        self.now = self.now.max(now);
        let before = (self.mute, self.effects.len());
        match event {
            Event::Tick(facts) => {
                self.watch_progress(facts);
                self.tick();
            }
            Event::Frame(frame) => {
                self.see_alive(&frame);
                self.hear(frame);
            }
            Event::Undated(frame) => self.hear(frame),
            Event::Chain(view) => {
                self.chain_silent = false;
                self.look(view);
            }
            Event::ChainSilent => self.chain_silent = true,
            Event::ChainTurned => {
                if let Some(view) = &mut self.chain {
                    view.block.number = 0;
                }
            }
            Event::Refused(token, incarnation) => {
                self.detector.refused(self.now, token, incarnation);
            }
            Event::CallElection => self.call_election(),
            Event::Elected { term, mined } => self.submitted(term, mined),
            Event::CannotPay(term) => self.cannot_pay(term),
        }
        self.check_invariants(before);
    }

    /// What to do next; none = nothing more for now.
    pub fn poll(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When the next tick is wanted at the latest.
    pub fn deadline(&self) -> u64 {
        self.heartbeat_due.min(self.act_due)
    }

    /// May we vote, sign and answer reads?
    pub fn mute(&self) -> Mute {
        self.mute
    }

    /// The newest promise that a ballot of ours made.
    pub fn promise(&self) -> Option<Promise> {
        self.promise
    }

    /// Health of every peer, and what it last said.
    pub fn peers(&self) -> impl Iterator<Item = (Token, Health, u64, Option<&Heartbeat>)> {
        self.detector
            .iter(self.now)
            .map(|(token, health, age)| (token, health, age, self.peers.get(&token)))
    }

    /// What we are at this moment.
    pub fn role(&self) -> Role {
        if self.in_office() {
            Role::Leader
        } else if self.step.is_candidate() {
            Role::Candidate
        } else {
            Role::Follower
        }
    }

    fn tick(&mut self) {
        self.ticked = self.now;
        self.detect();
        let beats = self.now >= self.heartbeat_due;
        if beats {
            self.heartbeat_due = self.now + self.settings.heartbeat_ms;
            self.beat();
        }
        self.join();
        self.forget_old_probes();
        self.watch_cold_start();
        if beats {
            self.ask_the_unseated();
        }
        self.watch_loss();
        self.unmute_when_caught_up();
        self.follow_disk_vote();
        if self.now >= self.act_due {
            self.act_due = self.now + self.settings.act_ms;
            self.repeat_call();
            self.give_way();
            self.say_certificate();
            self.pay_if_it_is_our_turn();
            self.lead_or_elect();
        }
    }

    fn detect(&mut self) {
        for (token, health) in self.detector.advance(self.now) {
            self.notice(match health {
                Health::Suspected => Notice::Suspected(token),
                Health::Failed => Notice::Failed(token),
                Health::Alive => Notice::Alive(token),
            });
            self.take_heart();
        }
    }

    /// Somebody came or went: the next election may go otherwise.
    fn take_heart(&mut self) {
        (self.untaken, self.rest_until) = (0, 0);
    }

    fn beat(&mut self) {
        self.committed_before = self.committed_at_beat;
        self.committed_at_beat = self.engine.committed;
        // whoever has signed for a later term follows nobody in this one
        let promised = |p: Promise| self.now < p.until_ms && p.term > self.highest_term();
        let has_stepped_down = || self.won().is_some() && self.leader_gone();
        let role = match self.role() {
            Role::Follower if has_stepped_down() => Role::Candidate,
            Role::Follower if self.promise.is_some_and(promised) => Role::Candidate,
            role => role,
        };
        let beat = Heartbeat {
            role,
            muted: !self.speaks(self.me.token),
            term: self.highest_term(),
            position: self.engine.position,
            committed: self.engine.committed,
            // the shell's, as what is unheard below: it knows the log and which datagrams arrive
            applied: Anchor::default(),
            http: self.me.http.clone(),
            unheard: Vec::new(),
        };
        self.send(None, Message::Heartbeat(beat));
    }

    /// Whoever wins on the contract and not in the log pays each time, so it rests longer and longer.
    fn office_ended(&mut self, term: Term, leader: Token) {
        let taken = self.engine.log_term.is_some_and(|(log, _)| log >= term);
        self.empty_offices = if taken { 0 } else { self.empty_offices + 1 };
        if leader == self.me.token && !taken {
            self.untaken += 1;
            let rest = self.settings.submit_ms << self.untaken.min(REST_DOUBLINGS_MAX);
            // Backing off would only delay the cold start that further failures lead to.
            let left = self.empty_offices_until_cold_start().unwrap_or(0);
            let backs_off = self.untaken > 1 && left == 0;
            self.rest_until = if backs_off { self.now + rest } else { 0 };
        }
    }

    /// The contract was read: a later term ends whatever we were doing for an earlier one.
    fn look(&mut self, view: ChainView) {
        let known = self.chain.as_ref();
        if known.is_some_and(|old| old.block.number > view.block.number) {
            return;
        }
        // after a reorganisation the number before is none
        let before = known.filter(|old| (1..view.block.number).contains(&old.block.number));
        if let Some(old) = before {
            let blocks = view.block.number - old.block.number;
            let apart = view.block.time.saturating_sub(old.block.time) * 1_000 / blocks;
            // a chain that mines on demand rests for hours, and then needs no time at all
            self.block_ms = Some(self.block_ms.map_or(apart, |least| least.min(apart)));
        }
        let before = known.map(|old| (old.term, old.leader));
        if let Some((term, Some(leader))) = before
            && term < view.term
        {
            self.office_ended(term, leader);
        }
        if before.is_none_or(|(term, _)| term != view.term) {
            self.term_since = self.now;
            self.stalled_ms = 0;
            self.step = candidate::Step::Idle { until: self.now };
            self.hand_over = None;
        }
        if self.promise.is_some_and(|p| view.term >= p.term) {
            self.promise = None;
        }
        let others: Vec<(Token, Incarnation)> = view
            .members
            .iter()
            .filter(|m| m.active && m.token != self.me.token)
            .map(|m| (m.token, m.incarnation))
            .collect();
        self.detector.follow(self.now, &others);
        self.peers
            .retain(|token, _| self.detector.health(*token) != Health::Failed);
        let won_before = self.won();
        self.chain = Some(view);
        if let Some(term) = self.won().filter(|term| won_before != Some(*term)) {
            self.check_raft_leadership(term);
        }
        self.follow_disk_vote();
    }

    fn see_alive(&mut self, frame: &Authentic<Message>) {
        let from = frame.from();
        // whoever says that it goes is not back by saying it again
        if *frame.value() != Message::Leave
            && let Some(health) = self.detector.heard(self.now, from)
            && health != Health::Alive
        {
            // a suspect that refutes has gone nowhere
            if health == Health::Failed {
                self.take_heart();
            }
            self.notice(Notice::Alive(from));
        }
    }

    fn hear(&mut self, frame: Authentic<Message>) {
        let from = frame.from();
        match frame.into_value() {
            Message::Heartbeat(beat) => self.heard_heartbeat(from, beat),
            Message::Join(join) => self.heard_join(from, &join),
            Message::JoinResponse(answer) => self.heard_join_response(from, answer),
            Message::Leave => self.heard_leave(from),
            Message::Election { term, position } => self.heard_election(from, term, position),
            Message::Ok { term, position } => self.heard_ok(from, term, position),
            Message::Coordinator { term, .. } => self.heard_coordinator(term),
            Message::BallotRequest {
                ballot,
                position,
                cold_start,
            } => {
                self.heard_ballot_request(from, ballot, position, cold_start);
            }
            Message::Ballot {
                ballot,
                signature,
                voice,
            } => self.heard_ballot(from, ballot, signature, voice),
            Message::BallotRefused { term, reason, .. } => {
                self.heard_ballot_refused(from, term, reason)
            }
            Message::CallElection { term } => self.heard_call_election(from, term),
            Message::HandOver { term, to } => self.heard_hand_over(from, term, to),
            Message::Certificate { ballot, signatures } => {
                self.heard_certificate(from, ballot, &signatures);
            }
            // the ledger's
            Message::TradeRequest(_)
            | Message::TradeConfirm(_)
            | Message::CausalAsk(_)
            | Message::CausalBase { .. } => {}
        }
    }

    fn heard_heartbeat(&mut self, from: Token, beat: Heartbeat) {
        if beat.term > self.highest_term() {
            self.effects.push_back(Effect::LookAtChain);
        }
        self.see_disk(from, &beat);
        self.peers.insert(from, beat);
    }

    fn heard_leave(&mut self, from: Token) {
        // LEAVE comes in several copies, because datagrams get lost
        if !self.detector.has_left(from) {
            self.notice(Notice::Left(from));
        }
        self.detector.left(from);
        self.peers.remove(&from);
        self.act_due = self.now;
    }

    fn heard_coordinator(&mut self, term: Term) {
        if term > self.highest_term() {
            self.effects.push_back(Effect::LookAtChain);
        }
    }

    fn send(&mut self, to: Option<Token>, message: Message) {
        self.effects.push_back(Effect::Send { to, message });
    }

    fn notice(&mut self, notice: Notice) {
        self.effects.push_back(Effect::Notice(notice));
    }

    /// Seated members: the electorate of the contract.
    fn seated(&self) -> impl Iterator<Item = &Member> {
        self.chain
            .iter()
            .flat_map(|view| view.members.iter().filter(|m| m.active && m.seated))
    }
}
