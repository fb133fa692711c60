//! The event loop of a registered node. It passes events to the parts that own the state, connects their outputs to the
//! log and the background tasks, and sleeps until the earliest of their deadlines. The protocol's rules are in
//! `synod_cluster` and `synod_ledger`.

mod alarms;
mod anchors;
mod baseline;
mod bridge;
mod causes;
pub mod commands;
mod context;
mod contract_view;
pub mod departure;
mod election;
mod history;
mod inbound;
mod outbound;
mod own_session;
mod probes;
pub(crate) mod proposals;
mod publish;
mod quorum;
mod round_reports;
mod sources;
mod stalls;
pub mod tasks;
#[cfg(test)]
mod testing;
mod trading;
pub(crate) mod watchdog;

pub(crate) use context::Context;
pub(crate) use outbound::Sockets;
pub(crate) use sources::Setup;
pub use sources::Sources;
pub use synod_cluster::Ended;

use crate::clock::Clock;
use crate::contract::watcher::Sight;
use crate::identity::boot::{Identity, Membership};
use crate::identity::session::PendingSession;
use crate::observe::alerts::Alert;
use crate::observe::messages::Severity;
use crate::peers::directory::PeerDirectory;
use crate::peers::reception::{Queued, TradeFrame};
use anchors::{Anchors, Stopping};
use commands::Ask;
use contract_view::ContractView;
use election::Election;
use history::History;
use inbound::{Inbound, Origin};
use outbound::Outbound;
use probes::Probes;
use proposals::Proposals;
use publish::{Observed, Publisher};
use std::sync::Arc;
use synod_chain::Wallet;
use synod_cluster::{Effect, Event, Notice};
use synod_counter::Replica;
use synod_log::{Recovery, Status};
use synod_net::paths::PeerPath;
use synod_wire::{Anchor, ChainView, GroupKey, Message, Token};
use tasks::{BackgroundTasks, Report};
use tokio::sync::mpsc;
use trading::Trading;

/// Datagrams that are handled in one turn of the loop: a few milliseconds of signature checks.
const DATAGRAMS_AT_ONCE: usize = 32;
const LEAVE_COPIES_MAX: u32 = 3;

/// The event loop.
pub struct Driver {
    cx: Arc<Context>,
    clock: Clock,
    log: Replica,
    directory: Arc<PeerDirectory>,
    wallet: Arc<Wallet>,
    group: Arc<GroupKey>,
    pending: PendingSession,
    contract: ContractView,
    election: Election,
    anchors: Option<Anchors>,
    trading: Trading,
    history: History,
    trade_frames: mpsc::Receiver<Queued>,
    inbound: Inbound,
    outbound: Outbound<Sockets>,
    publisher: Publisher,
    probes: Probes,
    tasks: BackgroundTasks,
    ended: Option<Ended>,
}

impl Driver {
    pub(crate) fn new(
        cx: Context,
        setup: Setup,
        identity: &Identity,
        membership: &Membership,
    ) -> Self {
        let (cx, me, view) = (Arc::new(cx), setup.me, membership.view.clone());
        let join = baseline::first_join(&me);
        let (proposals, queue) = Proposals::new();
        tokio::spawn(proposals::write_in_order(setup.log.clone(), queue));
        let mut election = Election::new(cx.clone(), me, setup.clock.now_ms());
        election
            .cluster
            .set_rollback_tolerance(setup.rollback_tolerance);
        if setup.fast_elections {
            election.cluster.enable_fast_elections();
        }
        Self {
            clock: setup.clock,
            history: History::new(cx.clone(), setup.log.clone()),
            anchors: Anchors::new(&cx, setup.anchor, &setup.log, &identity.wallet),
            log: setup.log,
            directory: Arc::clone(&setup.sockets.directory),
            wallet: Arc::clone(&identity.wallet),
            group: Arc::clone(&identity.group),
            pending: setup.pending,
            election,
            trading: Trading::new(cx.clone(), join, proposals),
            trade_frames: setup.trade_frames,
            inbound: Inbound::new(
                cx.clone(),
                setup.filter,
                setup.heartbeats,
                membership.former,
            ),
            outbound: Outbound::new(cx.clone(), setup.sockets, &identity.group, &view),
            contract: ContractView::new(cx.clone(), view),
            publisher: Publisher::new(cx.clone()),
            probes: Probes::default(),
            tasks: setup.tasks,
            ended: None,
            cx,
        }
    }

    /// Runs until this incarnation ends.
    pub async fn run(mut self, mut from: Sources) -> Ended {
        let (mut changes, mut leaving) =
            (self.log.subscribe(), self.cx.commands.leaving.subscribe());
        self.on_view(self.contract.view.clone());
        self.trading.restore(self.clock.now_ms(), &self.log);
        let (mut datagrams, mut trade_frames) = (Vec::new(), Vec::new());
        let ended = loop {
            if let Some(ended) = self.trading.failure.take().or(self.ended.take()) {
                break ended;
            }
            let now = self.clock.now_ms();
            let gathers_until = self.trading.gathers_until(now);
            let deadline = self.election.deadline(now).min(self.trading.deadline());
            let timers = [self.publisher.deadline(), gathers_until];
            let deadline = timers.into_iter().flatten().fold(deadline, u64::min);
            // A pending tick reads the log anyway, so a busy log wakes the loop only for a waiting client.
            let follows_log = !self.election.needs_tick || self.trading.awaits_log();
            let mut is_event = true;
            tokio::select! {
                () = tokio::time::sleep_until(self.clock.at(deadline)) => is_event = false,
                1.. = from.datagrams.recv_many(&mut datagrams, DATAGRAMS_AT_ONCE) => {
                    for datagram in datagrams.drain(..) {
                        self.on_frame(&datagram.bytes, datagram.via.into(), Origin::Udp(datagram.from));
                    }
                }
                1.. = self.trade_frames.recv_many(&mut trade_frames, DATAGRAMS_AT_ONCE) => {
                    for queued in trade_frames.drain(..) {
                        self.trading.receive(self.clock.now_ms(), &self.log, queued.frame);
                    }
                }
                Some(waiting) = from.frames.recv() => self.on_frame(&waiting.frame, PeerPath::Link, Origin::Link(waiting.peer)),
                Some(peer) = from.refused.recv() => self.tell_cluster(Event::Refused(peer.token, peer.incarnation)),
                Some(sight) = from.sights.recv() => self.on_sight(sight),
                Some(report) = from.reports.recv() => self.on_report(report),
                Some(change) = from.admitted.recv() => self.inbound.report_admission(&change),
                Some(ask) = from.asks.recv(), if gathers_until.is_none() => self.on_commands(ask, &mut from.asks).await,
                found = self.history.next() => self.trading.resolve(self.clock.now_ms(), &self.log, found),
                () = changes.changed(), if follows_log => {
                    self.tasks.log_changed();
                    self.tick_trading(self.log.status().applied);
                }
                Ok(()) = leaving.changed() => {}
                changed = from.stop.changed(), if !self.election.is_stopping => {
                    if changed.is_err() || *from.stop.borrow() {
                        self.election.begin_shutdown(self.clock.now_ms());
                    }
                }
            }
            self.election.needs_tick |= is_event;
            // Trades go first, because a client or a peer is waiting.
            self.perform_trading().await;
            self.offer_orders().await;
            self.tick();
            self.perform().await;
            if self.publisher.is_due(self.clock.now_ms()) {
                self.trading.save_reported(self.clock.now_ms());
                self.publish();
            }
        };
        self.stop(ended == Ended::Stopped).await;
        ended
    }

    async fn stop(&mut self, is_clean: bool) {
        let (now, view) = (self.clock.now_ms(), &self.contract.view);
        let (cluster, has_led) = (&self.election.cluster, self.election.stops_as_leader);
        let stopping = match self.anchors.take().filter(|_| is_clean) {
            Some(anchors) => anchors.stop(now, view, cluster, has_led).await,
            None => Stopping::default(),
        };
        for _ in 0..self.cx.config.timing.join_copies.min(LEAVE_COPIES_MAX) {
            self.send(None, Message::Leave).await;
        }
        self.trading.save_reported(self.clock.now_ms());
        self.log.claim(None);
        stopping.close(&self.log).await;
    }

    fn tell_cluster(&mut self, event: Event) {
        self.election.cluster.handle(self.clock.now_ms(), event);
    }

    fn on_frame(&mut self, bytes: &[u8], path: PeerPath, from: Origin) {
        let (now, members) = (self.clock.now_ms(), self.directory.admitted());
        let Some(frame) = self.inbound.receive(now, &members, bytes, path, from) else {
            return;
        };
        let (author, message) = (frame.from(), frame.value());
        self.outbound.heard(now, author, path, message);
        from.udp()
            .inspect(|address| self.directory.learn(now, author, *address));
        if matches!(message, Message::CausalAsk(_) | Message::CausalBase { .. }) {
            let frame = TradeFrame::Single(frame, bytes.to_vec());
            return self.trading.receive(now, &self.log, frame);
        }
        self.inbound.compare_logs(&self.log, author, message);
        let leader = self.election.cluster.leader();
        self.trading.baseline.receive(now, author, message, leader);
        if !matches!(message, Message::JoinResponse(answer) if answer.term == baseline::NO_TERM) {
            self.tell_cluster(self.inbound.heartbeats.event(now, frame));
        }
    }

    fn on_sight(&mut self, sight: Sight) {
        match sight {
            Sight::View(view) => self.on_view(*view),
            Sight::Past(view) => self.contract.confirm_roster(&view),
            Sight::Ended(token, ending) => {
                if let Some(text) = self.trading.removals.learn(token, ending) {
                    self.cx.say(Severity::Info, &text);
                }
            }
            Sight::Turned(block, resent) => {
                self.contract.reorganised(block.number, resent);
                self.election.lifecycle.reorganised(self.clock.now_ms());
                self.tell_cluster(Event::ChainTurned);
            }
            Sight::Trouble(trouble) => {
                self.contract.unreachable(trouble);
                self.tell_cluster(Event::ChainSilent);
            }
        }
    }

    fn on_view(&mut self, view: ChainView) {
        if !self.contract.accepts(&view) {
            return;
        }
        if let Err(ended) = self.follow_own_session(&view) {
            self.ended = Some(ended);
            return;
        }
        let outgoing = self.election.lifecycle.is_outgoing();
        self.outbound.follow(&self.contract.view, &view, outgoing);
        self.trading.removals.follow(&self.contract.view, &view);
        // Raft must forget a restarted member's progress before the directory allows links to it.
        for token in self.contract.advance(view.clone()) {
            self.log.readmit(token);
        }
        let raft = self.log.status();
        self.contract.confirm_roster(&view);
        self.tell_cluster(Event::Chain(view));
        round_reports::restrict(&self.election.cluster, &self.log);
        self.directory.follow(&self.contract.view, &raft.replicas());
        self.update_anchors(&raft);
        self.update_log(&raft);
    }

    /// Checks this node's own registration, and changes to the new one after it has registered again.
    fn follow_own_session(&mut self, view: &ChainView) -> Result<(), Ended> {
        let (now, cluster) = (self.clock.now_ms(), &mut self.election.cluster);
        if let Some((cx, join)) = own_session::activate(&self.pending, &self.cx, cluster, view)? {
            self.tasks.incarnation = cx.incarnation;
            self.history.forget_queries();
            self.outbound.change_session(cx.clone(), &self.group);
            self.trading
                .change_session(now, &self.log, cx.clone(), join);
            (self.inbound.cx, self.publisher.cx) = (cx.clone(), cx.clone());
            (self.election.cx, self.cx) = (cx.clone(), cx);
        }
        self.election.lifecycle.observe(now, cluster, view)
    }

    fn update_anchors(&mut self, raft: &Status) {
        if let Some(anchors) = &mut self.anchors {
            let cluster = &mut self.election.cluster;
            anchors.update(self.clock.now_ms(), &self.contract.view, raft, cluster);
        }
    }

    fn on_report(&mut self, report: Report) {
        match report {
            Report::Elected { term, mined } => {
                self.cx.polls.ask();
                self.tell_cluster(Event::Elected { term, mined });
            }
            Report::CannotPay { term, why } => {
                self.cx.alert(Alert::GasLow, &why);
                self.tell_cluster(Event::CannotPay(term));
            }
            Report::Seated => self.cx.polls.ask(),
            Report::BootAnew(why) => self.ended = Some(Ended::Fenced(why)),
            Report::Synced { upto, done } => self.trading.synced(self.clock.now_ms(), upto, done),
            Report::Done => {}
        }
    }

    /// Handles this command and those behind it. A reply is dropped if its client has gone.
    async fn on_commands(&mut self, first: Ask, queue: &mut mpsc::Receiver<Ask>) {
        let mut asks = vec![first];
        self.cx.commands.drain(queue, &mut asks);
        for ask in asks {
            match ask {
                Ask::Trade { ticket, wish } => self.history.order(ticket, wish),
                Ask::Say { id, word, reply } => {
                    let decided = self
                        .trading
                        .decide(self.clock.now_ms(), &self.log, id, word);
                    self.perform_trading().await;
                    drop(reply.send(decided.and_then(|()| self.trading.confirm(id, word))));
                }
                Ask::CallElection { reply } => self.election.call(self.clock.now_ms(), reply),
                Ask::Recover { reply } => drop(reply.send(self.election.accept_loss())),
            }
        }
    }

    /// Offers the orders that need no search. Each batch leaves before the next is signed.
    async fn offer_orders(&mut self) {
        while self.history.has_orders() {
            let release = |accounts: &_| self.history.release(accounts);
            if !self.trading.offer(self.clock.now_ms(), &self.log, release) {
                break;
            }
            self.perform_trading().await;
        }
    }

    fn tick(&mut self) {
        let (now, raft) = (self.clock.now_ms(), self.log.status());
        round_reports::receive(&mut self.election.cluster, &self.log);
        if now >= self.election.cluster.deadline() {
            self.update_anchors(&raft);
            let view = &self.contract.view;
            self.election.request_polls(view, &self.log);
            self.probes.poll(now, &mut self.election.cluster, &self.log);
            self.election.tick(now, view, &raft, &self.log);
        }
        self.update_log(&raft);
        self.ended = self.election.review(now, &raft).or(self.ended.take());
        self.ended = context::ending(&self.log).or(self.ended.take());
        if self.ended.is_none()
            && let Some(closed) = self.trading.closed_sessions(&self.log)
        {
            self.ended = self
                .election
                .restart(now, &closed, self.wallet.left_today());
        }
        let (view, replicas) = (&self.contract.view, raft.replicas());
        if self.directory.heeds(view, &replicas) {
            self.directory.follow(view, &replicas);
        }
        self.tick_trading(raft.applied);
        self.history.poll(now, self.trading.ledger());
    }

    /// Tells the log which Raft requests it may accept and send.
    fn update_log(&mut self, raft: &Status) {
        let (now, view) = (self.clock.now_ms(), &self.contract.view);
        self.election
            .update_fencing(now, view, raft, || self.directory.ended());
        self.election.update_claim(now, view, raft, &self.log);
    }

    fn tick_trading(&mut self, applied: u64) {
        let now = self.clock.now_ms();
        self.trading
            .tick(now, &self.log, applied, self.election.role(now));
    }

    async fn perform_trading(&mut self) {
        let (now, log, cluster) = (self.clock.now_ms(), &self.log, &self.election.cluster);
        if let Some(lines) = self
            .trading
            .perform(now, log, cluster, &mut self.outbound)
            .await
        {
            self.tasks.sync_outbox(lines);
        }
    }

    async fn perform(&mut self) {
        while let Some(effect) = self.election.poll() {
            self.perform_election(effect).await;
        }
        let (now, log, cluster) = (self.clock.now_ms(), &self.log, &self.election.cluster);
        self.trading
            .exchange_clocks(now, log, cluster, &mut self.outbound)
            .await;
        self.perform_trading().await;
        let (view, directory) = (&self.contract.view, &self.directory);
        self.election
            .manage_members(now, view, &self.tasks, directory);
        if let Some(log_id) = self.log.read_local(|state| state.log.log_id) {
            self.directory.set_log_id(log_id);
        }
    }

    async fn perform_election(&mut self, effect: Effect) {
        let (tasks, view) = (&self.tasks, &self.contract.view);
        match effect {
            Effect::Send { to, message } => self.send(to, message).await,
            Effect::Elect(certificate) => tasks.elect(view, certificate, self.cx.metrics.clone()),
            Effect::Birth(members) => tasks.bootstrap(members),
            Effect::Seek if self.election.cluster.has_outdated_raft_leadership() => tasks.resign(),
            Effect::Seek => tasks.campaign(),
            Effect::StartTerm { term, .. } if self.election.cluster.round() > 0 => {
                tasks.start_round(term)
            }
            Effect::StartTerm {
                term,
                voted_muted,
                recovered: by,
            } => {
                let let_go = view.anchor;
                let recovery = (!by.is_empty()).then_some(Recovery { by, let_go });
                tasks.start_term(view, term, voted_muted, recovery);
            }
            Effect::LookAtChain => self.cx.polls.ask(),
            Effect::Baseline { leader, clock } => {
                let hearsay = &mut self.trading.baseline.hearsay;
                hearsay.hear_leader(self.clock.now_ms(), leader, clock);
            }
            Effect::Notice(notice) => {
                // A client that sees this notice may read right away.
                if matches!(notice, Notice::Unmuted(_)) {
                    self.publish();
                }
                self.election.report(&notice);
            }
        }
    }

    /// Fills in what the election core does not know, and sends the message.
    async fn send(&mut self, to: Option<Token>, mut message: Message) {
        let now = self.clock.now_ms();
        match &mut message {
            Message::Heartbeat(beat) => {
                let (index, root) = self.log.root();
                beat.applied = Anchor { index, root };
                let wanted = |token| self.inbound.heartbeats.wants_link_heartbeat(now, token);
                beat.unheard = self.outbound.unheard(now, wanted);
            }
            Message::JoinResponse(answer) => answer.clock = self.trading.ledger().clock().clone(),
            _ => {}
        }
        self.outbound.send(now, to, &message).await;
    }

    fn publish(&mut self) {
        let (now, (listed, closed)) = (self.clock.now_ms(), self.trading.session(&self.log));
        let observed = Observed {
            me: self.cx.config.token,
            cluster: &self.election.cluster,
            view: &self.contract.view,
            outgoing: self.election.lifecycle.is_outgoing(),
            writes_paused: self.election.writes_paused(now),
            disk_full: self.log.status().full,
            listed,
            closed,
        };
        self.publisher.publish(now, &observed, &self.log);
        self.trading.publish(&self.log);
    }
}
