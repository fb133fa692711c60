//! The event loop of a registered node. It passes events to the parts that own the state, connects their outputs to the
//! log and the background tasks, and sleeps until the earliest of their deadlines. Elections and anchors are in
//! `synod_replica`, and the rules for trades in `synod_ledger`.

mod alarms;
mod anchor_alerts;
mod baseline;
mod causes;
pub mod commands;
mod context;
pub mod departure;
mod endpoint;
mod history;
mod host;
mod inbound;
mod loss;
mod notices;
mod outbound;
pub(crate) mod proposals;
mod publish;
mod quorum;
mod repair;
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
pub use synod_election::Ended;

use crate::clock::Clock;
use crate::contract::watcher::Sight;
use crate::identity::boot::{Identity, Membership};
use crate::identity::session::PendingSession;
use crate::observe::messages::{self, Severity};
use crate::peers::directory::PeerDirectory;
use crate::peers::reception::{Queued, TradeFrame};
use commands::Ask;
use history::History;
use inbound::{Inbound, Origin};
use notices::Notices;
use outbound::Outbound;
use proposals::Proposals;
use publish::{Observed, Publisher};
use rand_core::{OsRng, RngCore};
use std::sync::Arc;
use synod_chain::Wallet;
use synod_counter::Replica;
use synod_election::{Event, Notice};
use synod_net::paths::PeerPath;
use synod_replica::{Controller, Output, Wake};
use synod_wire::{ChainView, GroupKey, Message, Token};
use tasks::{OutboxSync, Report};
use tokio::sync::mpsc;
use trading::Trading;

/// Datagrams that are handled in one turn of the loop: a few milliseconds of signature checks.
const DATAGRAMS_AT_ONCE: usize = 32;

/// The event loop.
pub struct Driver {
    cx: Arc<Context>,
    clock: Clock,
    log: Replica,
    directory: Arc<PeerDirectory>,
    wallet: Arc<Wallet>,
    group: Arc<GroupKey>,
    pending: PendingSession,
    controller: Controller,
    notices: Notices,
    trading: Trading,
    history: History,
    trade_frames: mpsc::Receiver<Queued>,
    inbound: Inbound,
    outbound: Outbound<Sockets>,
    publisher: Publisher,
    outbox: OutboxSync,
    ended: Option<Ended>,
}

impl Driver {
    pub(crate) fn new(
        cx: Context,
        setup: Setup,
        identity: &Identity,
        membership: &Membership,
        me: synod_election::Identity,
    ) -> Self {
        let (cx, view) = (Arc::new(cx), &membership.view);
        let join = baseline::first_join(&me);
        let (proposals, queue) = Proposals::new();
        tokio::spawn(proposals::write_in_order(setup.log.clone(), queue));
        Self {
            clock: setup.clock,
            history: History::new(cx.clone(), setup.log.clone()),
            controller: host::controller(&cx, &setup, &identity.wallet, me, view.clone()),
            notices: Notices::default(),
            log: setup.log,
            directory: Arc::clone(&setup.sockets.directory),
            wallet: Arc::clone(&identity.wallet),
            group: Arc::clone(&identity.group),
            pending: setup.pending,
            trading: Trading::new(cx.clone(), join, proposals),
            trade_frames: setup.trade_frames,
            inbound: Inbound::new(
                cx.clone(),
                setup.filter,
                setup.heartbeats,
                membership.former,
            ),
            outbound: Outbound::new(cx.clone(), setup.sockets, &identity.group, view),
            publisher: Publisher::new(cx.clone()),
            outbox: OutboxSync::new(setup.reports),
            ended: None,
            cx,
        }
    }

    /// Runs until this incarnation ends.
    pub async fn run(mut self, mut from: Sources) -> Ended {
        self.on_view(self.controller.view().clone());
        self.trading.restore(self.clock.now_ms(), &self.log);
        let (mut datagrams, mut link_frames, mut trade_frames) =
            (Vec::new(), Vec::new(), Vec::new());
        let ended = loop {
            let ended = self.controller.ended().cloned().or(self.ended.take());
            if let Some(ended) = self.trading.failure.take().or(ended) {
                break ended;
            }
            let gathers_until = self.trading.gathers_until(self.clock.now_ms());
            let timers = [self.publisher.deadline(), gathers_until];
            let deadline = timers
                .into_iter()
                .flatten()
                .fold(self.trading.deadline(), u64::min);
            let (mut wake, mut is_routine) = (Wake::Event, false);
            tokio::select! {
                reason = self.controller.wait(deadline, self.trading.awaits_log(), &mut from.stop) => {
                    (wake, is_routine) = (reason, reason == Wake::Deadline);
                }
                1.. = from.datagrams.recv_many(&mut datagrams, DATAGRAMS_AT_ONCE) => {
                    is_routine = true;
                    for datagram in datagrams.drain(..) {
                        self.on_frame(&datagram.bytes, datagram.via.into(), Origin::Udp(datagram.from));
                    }
                }
                1.. = self.trade_frames.recv_many(&mut trade_frames, DATAGRAMS_AT_ONCE) => {
                    for queued in trade_frames.drain(..) {
                        self.trading.receive(self.clock.now_ms(), &self.log, queued.frame);
                    }
                }
                1.. = from.frames.recv_many(&mut link_frames, DATAGRAMS_AT_ONCE) => {
                    is_routine = true;
                    for waiting in link_frames.drain(..) {
                        self.on_frame(&waiting.frame, PeerPath::Link, Origin::Link(waiting.peer));
                    }
                }
                Some(peer) = from.refused.recv() => self.controller.handle(Event::Refused(peer.token, peer.incarnation)),
                Some(sight) = from.sights.recv() => self.on_sight(sight),
                Some(report) = from.reports.recv() => self.on_report(report),
                Some(change) = from.admitted.recv() => self.inbound.report_admission(&change),
                Some(ask) = from.asks.recv(), if gathers_until.is_none() => self.on_commands(ask, &mut from.asks).await,
                found = self.history.next() => self.trading.resolve(self.clock.now_ms(), &self.log, found),
            }
            if wake == Wake::Log {
                self.tick_trading(self.log.applied_index());
            }
            // Trades go first, because a client or a peer is waiting.
            self.perform_trading().await;
            self.offer_orders().await;
            self.tick(wake);
            self.perform().await;
            self.update_status(is_routine);
        };
        let mut shutdown = self.controller.shut_down(&ended).await;
        for message in std::mem::take(&mut shutdown.announcements) {
            self.send(None, message).await;
        }
        self.trading.save_reported(self.clock.now_ms());
        shutdown.close().await;
        ended
    }

    fn on_frame(&mut self, bytes: &[u8], path: PeerPath, from: Origin) {
        let (now, members) = (self.clock.now_ms(), self.directory.admitted());
        let Some(frame) = self.inbound.receive(now, &members, bytes, path, from) else {
            return;
        };
        let (author, message) = (frame.from(), frame.value());
        if !matches!(message, Message::Heartbeat(_)) {
            self.publisher.invalidate();
        }
        self.outbound.heard(now, author, path, message);
        from.udp()
            .inspect(|address| self.directory.learn(now, author, *address));
        if matches!(message, Message::CausalAsk(_) | Message::CausalBase { .. }) {
            let frame = TradeFrame::Single(frame, bytes.to_vec());
            return self.trading.receive(now, &self.log, frame);
        }
        self.inbound.compare_logs(&self.log, author, message);
        let leader = self.controller.cluster().leader();
        self.trading.baseline.receive(now, author, message, leader);
        if !matches!(message, Message::JoinResponse(answer) if answer.term == baseline::NO_TERM) {
            self.controller
                .handle(self.inbound.heartbeats.event(now, frame));
        }
    }

    fn on_sight(&mut self, sight: Sight) {
        match sight {
            Sight::View(view) => self.on_view(*view),
            Sight::Past(view) => self.controller.confirm_member_list(&view),
            Sight::Ended(token, ending) => {
                if let Some(text) = self.trading.removals.learn(token, ending) {
                    self.cx.say(Severity::Info, &text);
                }
            }
            Sight::Turned(block, resent) => {
                endpoint::reorganised(&self.cx, block.number, resent);
                self.controller.on_reorganisation();
            }
            Sight::Trouble(trouble) => {
                endpoint::unreachable(&self.cx, trouble);
                self.controller.handle(Event::ChainSilent);
            }
        }
    }

    fn on_view(&mut self, view: ChainView) {
        let known = self.controller.view().block.number;
        endpoint::answered(&self.cx, known, view.block.number);
        if !self.controller.accepts(&view) || !self.follow_own_session(&view) {
            return;
        }
        self.controller.on_view(view, &mut |controller, view| {
            let (before, outgoing) = (controller.view(), controller.lifecycle().is_outgoing());
            self.outbound.follow(before, view, outgoing);
            self.trading.removals.follow(before, view);
        });
    }

    /// Changes to this process's new registration if the view lists it. Returns false if that ends the incarnation.
    fn follow_own_session(&mut self, view: &ChainView) -> bool {
        let (now, own) = (self.clock.now_ms(), view.member(self.cx.config.token));
        let Some((own, next)) = own.zip(own.and_then(|own| self.pending.take_if_listed(own)))
        else {
            return true;
        };
        let mut nonce = [0; 16];
        OsRng.fill_bytes(&mut nonce);
        // Nothing may use the new key before the core has ruled out a clone.
        let Some(join) = self.controller.reregistered(next.key.clone(), nonce, view) else {
            return false;
        };
        (next.activate)(own);
        let (incarnation, session) = (own.incarnation, next.key);
        let text = format!("registered again as incarnation {incarnation}, without a restart");
        self.cx.say(Severity::Info, &text);
        let cx = Arc::new(Context {
            incarnation,
            session,
            ..Context::clone(&self.cx)
        });
        self.history.forget_queries();
        self.outbound.change_session(cx.clone(), &self.group);
        self.trading
            .change_session(now, &self.log, cx.clone(), join);
        (self.inbound.cx, self.publisher.cx, self.cx) = (cx.clone(), cx.clone(), cx);
        true
    }

    fn on_report(&mut self, report: Report) {
        match report {
            Report::BootAnew(why) => self.ended = Some(Ended::Fenced(why)),
            Report::Synced { upto, done } => self.trading.synced(self.clock.now_ms(), upto, done),
            // The controller receives these on a channel of its own.
            Report::Elected { .. } | Report::CannotPay { .. } | Report::Seated | Report::Done => {}
        }
    }

    /// Handles this command and those behind it. A reply is dropped if its client has gone.
    async fn on_commands(&mut self, first: Ask, queue: &mut mpsc::Receiver<Ask>) {
        let mut asks = vec![first];
        self.cx.commands.drain(queue, &mut asks);
        for ask in asks {
            match ask {
                Ask::Trade { ticket, order } => self.history.order(ticket, order),
                Ask::Decide {
                    id,
                    decision,
                    reply,
                } => {
                    let decided = self
                        .trading
                        .decide(self.clock.now_ms(), &self.log, id, decision);
                    self.perform_trading().await;
                    drop(reply.send(decided.and_then(|()| self.trading.confirm(id, decision))));
                }
                Ask::CallElection { reply } => {
                    if self.notices.await_election(reply) {
                        self.controller.handle(Event::CallElection);
                    }
                }
                Ask::Recover { reply } => drop(reply.send(self.accept_loss())),
            }
        }
    }

    fn accept_loss(&mut self) -> Result<String, String> {
        if !self.controller.accept_loss() {
            return Err(messages::NOTHING_LOST.to_owned());
        }
        self.cx.say(Severity::Warn, messages::LOSS_ACCEPTED);
        Ok(messages::LOSS_ACCEPTED.to_owned())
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

    fn tick(&mut self, wake: Wake) {
        let (now, applied) = (self.clock.now_ms(), self.log.applied_index());
        self.controller.tick(wake);
        if self.ended.is_none()
            && self.controller.ended().is_none()
            && let Some(closed) = self.trading.closed_sessions(&self.log)
        {
            self.ended = self.restart(now, &closed);
        }
        self.tick_trading(applied);
        self.history.poll(now, self.trading.ledger());
    }

    /// Ends this incarnation, whose trading session is closed, when a restart is safe and affordable.
    fn restart(&self, now: u64, closed: &[Token]) -> Option<Ended> {
        let (gas, budget_wei) = (
            self.cx.status.look(|status| status.gas)?,
            self.wallet.left_today(),
        );
        let (lifecycle, cluster) = (self.controller.lifecycle(), self.controller.cluster());
        let restarts = !self.cx.commands.is_leaving()
            && lifecycle.should_restart(now, cluster, closed)
            && synod_election::affords_restart(gas.election_wei, gas.balance_wei, budget_wei);
        restarts.then(|| {
            let why = "the cluster closed this node's trading session because the node was unreachable for too long";
            self.cx.say(Severity::Warn, &format!("restarting: {why}"));
            Ended::Anew(why.to_owned())
        })
    }

    fn tick_trading(&mut self, applied: u64) {
        let (now, controller) = (self.clock.now_ms(), &self.controller);
        let cluster = controller.cluster();
        let role = trading::Role {
            leader: cluster.leader(),
            accepts_writes: controller.accepts_writes(now) && self.cx.gate.paused().is_none(),
            may_trade: cluster.mute().may_speak() && !controller.lifecycle().is_outgoing(),
        };
        self.trading.tick(now, &self.log, applied, role);
    }

    async fn perform_trading(&mut self) {
        let (now, log, cluster) = (self.clock.now_ms(), &self.log, self.controller.cluster());
        if let Some(lines) = self
            .trading
            .perform(now, log, cluster, &mut self.outbound)
            .await
        {
            self.outbox.sync(lines);
        }
    }

    async fn perform(&mut self) {
        while let Some(output) = self.controller.poll() {
            self.perform_election(output).await;
        }
        self.notices.all_reported(self.controller.cluster());
        let (now, log, cluster) = (self.clock.now_ms(), &self.log, self.controller.cluster());
        self.trading
            .exchange_clocks(now, log, cluster, &mut self.outbound)
            .await;
        self.perform_trading().await;
        self.controller.manage_members();
        if let Some(log_id) = self.log.read_local(|state| state.log.log_id) {
            self.directory.set_log_id(log_id);
        }
    }

    async fn perform_election(&mut self, output: Output) {
        match output {
            Output::Send(to, message) => self.send(to, message).await,
            Output::Baseline(leader, clock) => {
                let hearsay = &mut self.trading.baseline.hearsay;
                hearsay.receive_from_leader(self.clock.now_ms(), leader, clock);
            }
            Output::Notice(notice) => {
                self.publisher.invalidate();
                // A client that sees this notice may read right away.
                if matches!(notice, Notice::Unmuted(_)) {
                    self.publish();
                }
                self.notices
                    .report(&self.cx, self.controller.cluster(), &notice);
            }
        }
    }

    /// Fills in what the election core does not know, and sends the message.
    async fn send(&mut self, to: Option<Token>, mut message: Message) {
        let now = self.clock.now_ms();
        match &mut message {
            Message::Heartbeat(beat) => {
                let wanted = |token| self.inbound.heartbeats.wants_link_heartbeat(now, token);
                beat.unheard = self.outbound.unheard(now, wanted);
            }
            Message::JoinResponse(answer) => answer.clock = self.trading.ledger().clock().clone(),
            _ => {}
        }
        self.outbound.send(now, to, &message).await;
    }

    /// Ends a turn. A routine one has handled only frames or a deadline, which seldom change the status.
    fn update_status(&mut self, is_routine: bool) {
        let now = self.clock.now_ms();
        let is_current = is_routine
            && self.trading.is_published()
            && !self.controller.writes_paused(now)
            && self.publisher.confirm(now, self.controller.cluster());
        if !is_current && self.publisher.is_due(now) {
            self.trading.save_reported(now);
            self.publish();
        }
    }

    fn publish(&mut self) {
        let (now, (listed, closed)) = (self.clock.now_ms(), self.trading.session(&self.log));
        let log = self.log.status();
        let observed = Observed {
            me: self.cx.config.token,
            cluster: self.controller.cluster(),
            view: self.controller.view(),
            outgoing: self.controller.lifecycle().is_outgoing(),
            writes_paused: self.controller.writes_paused(now),
            disk_full: log.full,
            fault: log.fault,
            listed,
            closed,
        };
        let damage = repair::condition(now, observed.me, &self.log, observed.cluster);
        self.cx.status.set_conditions(repair::CODE, damage);
        self.publisher.publish(now, &observed, &self.log);
        self.trading.publish(&self.log);
    }
}
