//! A model of the node's event loop, without trading, sockets and gas. The rules that it connects are the real ones.

mod anchors;
mod registration;

use super::{Input, Replica, Status, cluster_id};
use crate::bridge;
use crate::chain::Anchored;
use crate::history::Property;
use crate::horizon::Horizon;
use crate::probes::Probes;
use crate::round_reports::{self, RoundReports};
use crate::scheduler::{now_ms, sleep_ms, spawn};
use crate::verifier::Verifier;
use crate::world::{World, world};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_cluster::{Cluster, Effect, Event, Health, Identity, Lifecycle};
use synod_log::{Control, FeatureLevel, Fence, Peer, Proposal, ProposeError, Recovery};
use synod_wire::seal::{Opener, Sealer, Sessions, Windows};
use synod_wire::{
    Anchor, Authentic, ChainView, Hash, Incarnation, Message, SessionKey, SessionPublic, Term,
    Token, Wh,
};
use tokio::sync::mpsc;

const POLL_MS: u64 = 500;
const DEADLINE: Duration = Duration::from_secs(5);

pub struct Driver {
    world: Rc<World>,
    replica: Rc<Replica>,
    fence: Arc<Fence>,
    session: Arc<SessionKey>,
    next_session: Option<Arc<SessionKey>>,
    began_ms: u64,
    cluster: Cluster,
    lifecycle: Lifecycle,
    probes: Probes,
    reports: RoundReports,
    verifier: Verifier,
    horizon: Horizon,
    view: ChainView,
    anchor: Option<Anchored>,
    reorganisations: u64,
    poll_due: u64,
    /// Signatures are slow, so a repeated message is signed once.
    last_frame: Option<Authentic<Message>>,
    /// The kinds of background tasks that are running.
    busy: Rc<RefCell<BTreeSet<&'static str>>>,
}

impl Sessions for Driver {
    fn session(&self, _: Token) -> Option<(Incarnation, SessionPublic)> {
        Some((self.replica.peer.incarnation, self.session.public()))
    }
}

impl Driver {
    pub fn new(replica: Rc<Replica>, fence: Arc<Fence>, identity: Identity, began_ms: u64) -> Self {
        let (world, session) = (world(), identity.session.clone());
        let mut cluster = Cluster::new(world.config.timing.clone(), identity, now_ms() - began_ms);
        cluster.set_rollback_tolerance(world.config.tolerance);
        if let Some(entries) = world.config.leaf_window {
            replica.store.set_leaf_window(entries);
        }
        if world.config.fast_elections {
            cluster.enable_fast_elections();
        }
        Self {
            view: world.chain.view(),
            reorganisations: world.chain.reorganisations.get(),
            world,
            replica,
            fence,
            session,
            next_session: None,
            began_ms,
            cluster,
            lifecycle: Lifecycle::default(),
            probes: Probes::default(),
            reports: RoundReports::default(),
            verifier: Verifier::default(),
            horizon: Horizon::new(2),
            anchor: None,
            poll_due: 0,
            last_frame: None,
            busy: Rc::default(),
        }
    }

    fn now(&self) -> u64 {
        now_ms() - self.began_ms
    }

    /// Returns when the contract has ended this incarnation.
    pub async fn run(mut self, mut inputs: mpsc::UnboundedReceiver<Input>) {
        let (mut changes, mut needs_tick) = (self.replica.store.subscribe(), true);
        while self.now() < self.poll_due || self.read_chain() {
            round_reports::receive(&mut self.cluster, &self.replica.store);
            if self.now() >= self.cluster.deadline() {
                self.tick();
                needs_tick = false;
            }
            self.publish();
            while let Some(effect) = self.cluster.poll() {
                self.perform(effect);
            }
            if self.cluster.may_exit() {
                return self.send(None, Message::Leave);
            }
            let due = if needs_tick {
                self.cluster.deadline()
            } else {
                self.cluster.idle_deadline()
            };
            tokio::select! {
                biased;
                () = sleep_ms(due.min(self.poll_due).saturating_sub(self.now())) => {}
                Some(input) = inputs.recv() => self.receive(input),
                () = changes.changed() => {}
            }
            needs_tick = true;
        }
    }

    fn read_chain(&mut self) -> bool {
        if self.replica.is_blind.get() {
            self.poll_due = self.now() + POLL_MS;
            self.cluster.handle(self.now(), Event::ChainSilent);
            return true;
        }
        if self.stay_registered().is_err() {
            return false;
        }
        self.seat_voters();
        let (now, chain) = (self.now(), &self.world.chain);
        if chain.is_unreachable.get() {
            self.poll_due = now + POLL_MS;
            self.cluster.handle(now, Event::ChainSilent);
            return true;
        }
        let view = chain.view();
        (self.anchor, self.poll_due) = (chain.anchor.get(), now + POLL_MS);
        if self.reorganisations != chain.reorganisations.get() {
            self.reorganisations = chain.reorganisations.get();
            self.fence.update(|fence| fence.rosters.forget());
            self.lifecycle.reorganised(now);
            self.cluster.handle(now, Event::ChainTurned);
        }
        if self.lifecycle.observe(now, &self.cluster, &view).is_err() {
            return false;
        }
        for member in &view.members {
            if self
                .view
                .member(member.token)
                .is_some_and(|old| old.incarnation < member.incarnation)
            {
                self.replica.store.readmit(member.token);
            }
        }
        let past = self
            .fence
            .passed_by()
            .map(|block| chain.blocks.borrow()[&block].clone());
        for seen in past.iter().chain([&view]) {
            let (roster, tokens) = (seen.roster_hash(), seen.tokens_hash());
            self.fence
                .update(|fence| fence.rosters.see(roster, tokens, seen.block.number));
        }
        if view.block.number > self.view.block.number {
            synod_log::runtime::witness_time(view.block.time);
        }
        self.view = view.clone();
        self.cluster.handle(now, Event::Chain(view));
        self.check_anchor(&self.replica.store.status());
        true
    }

    fn receive(&mut self, input: Input) {
        let event = match input {
            Input::Stop => return self.cluster.begin_shutdown(self.now()),
            Input::MoveLeader(to) => return self.cluster.move_leader(to),
            Input::CallElection => Event::CallElection,
            Input::Recover => {
                self.cluster.accept_loss();
                return;
            }
            Input::Elected { term, mined } => {
                self.poll_due = 0;
                Event::Elected { term, mined }
            }
            Input::Frame(frame) => {
                if self
                    .view
                    .member(frame.as_ref().from())
                    .is_none_or(|it| it.incarnation != frame.incarnation())
                {
                    return;
                }
                match frame.value() {
                    Message::Heartbeat(_)
                        if [frame.as_ref().from(), self.replica.peer.token]
                            .iter()
                            .any(|it| self.world.lies(*it)) =>
                    {
                        Event::Frame(*frame)
                    }
                    Message::Heartbeat(beat) => {
                        self.replica.store.compare(
                            frame.as_ref().from(),
                            beat.applied.index,
                            beat.applied.root,
                        );
                        Event::Frame(*frame)
                    }
                    _ => Event::Undated(*frame),
                }
            }
        };
        self.cluster.handle(self.now(), event);
    }

    fn tick(&mut self) {
        let (now, log) = (self.now(), self.replica.store.clone());
        let (raft, fail_ms) = (log.status(), self.cluster.fail_ms());
        if let Some(why) = &raft.fault {
            self.world.history.fail(Property::Agreement, why.clone());
        }
        self.check_anchor(&raft);
        self.probes.poll(now, &mut self.cluster, &log);
        let facts =
            log.read_local(|state| bridge::raft_facts(&raft, state.log, &self.view, fail_ms));
        self.cluster.handle(now, Event::Tick(facts));
        self.lifecycle
            .rest_if_disputed(now, &self.cluster, |timeout| {
                self.fence.is_disputed(&raft.voters, timeout)
            });
        if self.accepts_writes()
            && let Some(entry) =
                log.read_local(|state| bridge::membership_entry(state.log, &self.view, |_| true))
        {
            self.background(
                "membership",
                async move { log.propose(entry, DEADLINE).await },
            );
        }
    }

    fn accepts_writes(&self) -> bool {
        self.cluster.in_office() && !self.lifecycle.pauses_writes(self.now(), &self.cluster)
    }

    /// Passes the core's decisions to the log and to the etcd services.
    fn publish(&mut self) {
        bridge::update_confidence(&mut self.cluster, &self.replica.store);
        let (now, cluster, log) = (self.now(), &self.cluster, &self.replica.store);
        bridge::update_fence(&self.fence, cluster, &self.view, |fence| {
            fence.pen_down = !self.accepts_writes()
        });
        self.replica.stall.replace(cluster.stall());
        round_reports::restrict(cluster, log);
        log.require_votes(cluster.highest_term(), cluster.required_votes());
        log.claim(
            self.lifecycle
                .claimed_term(now, cluster)
                .map(|term| (term, self.view.block.number)),
        );
        if cluster.round_report().is_some() {
            self.reports.send(
                now,
                self.replica.peer.token,
                cluster,
                &self.view,
                (log, &log.status()),
            );
        }
        let is_alive = |leader: &Token| match *leader == self.replica.peer.token {
            true => cluster.in_office(),
            false => cluster
                .peers()
                .any(|(token, health, ..)| token == *leader && health != Health::Failed),
        };
        *self.replica.status.0.lock().unwrap() = Status {
            has_caught_up: cluster.mute().may_speak(),
            leader: cluster.leader().filter(is_alive),
            round: cluster.round(),
            can_elect_without_chain: cluster.can_elect_without_chain(),
            sees_commits: self.replica.stall.borrow().is_none(),
        };
    }

    fn background(&self, kind: &'static str, task: impl Future + 'static) {
        let busy = self.busy.clone();
        if busy.borrow_mut().insert(kind) {
            self.replica.process.run(async move {
                task.await;
                busy.borrow_mut().remove(kind);
            });
        }
    }

    fn perform(&mut self, effect: Effect) {
        let (log, replica, world) = (
            self.replica.store.clone(),
            self.replica.clone(),
            self.world.clone(),
        );
        match effect {
            Effect::Send { to, message } => self.send(to, message),
            Effect::Elect(it)
                if world
                    .chain
                    .without_gas
                    .borrow()
                    .contains(&replica.peer.token) =>
            {
                self.cluster
                    .handle(self.now(), Event::CannotPay(it.ballot.term))
            }
            Effect::StartTerm { term, .. } if self.cluster.round() > 0 => {
                self.background("term", async move {
                    log.start_round(term, replica.peer.incarnation, DEADLINE)
                        .await
                })
            }
            // A transaction outlives its sender.
            Effect::Elect(certificate) => spawn(async move {
                let term = certificate.ballot.term;
                let mined = world
                    .chain
                    .mine()
                    .await
                    .elect(now_ms(), &certificate)
                    .is_ok();
                if mined {
                    world.chain.revertible.set(Some(term));
                }
                replica.tell(Input::Elected { term, mined });
            }),
            Effect::Birth(members) => {
                self.background("bootstrap", async move { log.bootstrap(&members).await })
            }
            Effect::Seek if self.cluster.has_outdated_raft_leadership() => {
                self.background("campaign", async move { log.resign().await })
            }
            Effect::Seek => self.background("campaign", async move { log.campaign().await }),
            Effect::StartTerm {
                term,
                voted_muted,
                recovered,
            } => self.start_term(term, voted_muted, recovered),
            Effect::LookAtChain => self.poll_due = self.poll_due.min(self.now() + 20),
            Effect::Baseline { .. } => {}
            Effect::Notice(notice) => tracing::info!("{notice:?}"),
        }
    }

    fn start_term(&self, term: Term, voted_muted: Vec<Token>, by: Vec<Token>) {
        let (log, level, let_go) = (
            self.replica.store.clone(),
            self.world.config.level,
            self.view.anchor,
        );
        let genesis = Control::Genesis {
            cluster: cluster_id(),
            block: self.view.block,
            members: self.world.tokens(),
            initial_credit: Wh(0),
            snapshot_after_bytes: self.world.config.snapshot_after_bytes,
        };
        let start = Control::TermStart {
            term,
            leader: self.replica.peer.token,
            incarnation: self.replica.peer.incarnation,
            tx: Hash::ZERO,
            block: self.view.elected_block,
            voted_muted,
            recovery: (!by.is_empty()).then_some(Recovery { by, let_go }),
        };
        self.background("term", async move {
            if log.needs_genesis(DEADLINE).await? {
                log.propose(genesis, DEADLINE).await?;
            }
            if log.feature_level() == FeatureLevel::V1 {
                log.propose(Proposal::raise(level), DEADLINE).await?;
            }
            log.propose(start, DEADLINE).await?;
            Ok::<_, ProposeError>(())
        });
    }

    fn send(&mut self, to: Option<Token>, mut message: Message) {
        if let Message::Heartbeat(beat) = &mut message {
            let (index, root) = self.replica.store.root();
            beat.applied = Anchor { index, root };
        }
        let (cluster, Peer { token, incarnation }) = (cluster_id(), self.replica.peer);
        let frame = self
            .last_frame
            .take()
            .filter(|it| *it.value() == message)
            .unwrap_or_else(|| {
                let bytes =
                    Sealer::new(cluster, token, incarnation).seal(&self.session, None, &message);
                let me = Token(u64::MAX);
                Opener { cluster, me }
                    .open(&bytes, self, &mut Windows::default())
                    .unwrap()
            });
        let members = self
            .view
            .members
            .iter()
            .filter(|it| it.token != token && to.is_none_or(|to| to == it.token));
        for target in members.filter_map(|it| self.world.incarnation(it.token, it.incarnation)) {
            self.world.network.send_datagram(target, frame.clone());
        }
        self.last_frame = Some(frame);
    }
}
