//! Runs the election core: feeds it the contract's and Raft's state, keeps the log's fencing in step with it, and
//! carries out its effects.

use crate::anchors::{Anchors, Stopping};
use crate::contract_view::ContractView;
use crate::host::{Concern, Warning};
use crate::interface::{Output, Parts, Wake};
use crate::probes::Probes;
use crate::round_reports::{self, RoundReports};
use crate::settings::Settings;
use crate::shutdown::Shutdown;
use crate::tasks::{Report, Tasks};
use crate::{bridge, repair};
use std::sync::Arc;
use std::time::Duration;
use synod_election::{Cluster, Effect, Ended, Event, Identity, Lifecycle, Notice};
use synod_log::{Changes, Recovery, Status};
use synod_wire::message::Join;
use synod_wire::{Anchor, ChainView, Message, SessionKey, Token};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

const LEAVE_COPIES_MAX: u32 = 3;
/// Raft's heartbeat leaves with the node's if that has such an interval. Raft's own stays between 50 and 500 ms.
const SHARED_HEARTBEAT_MS: std::ops::RangeInclusive<u64> = 50..=400;

/// The elections, fencing, voter changes and anchors of one replica.
///
/// The caller passes in the first view, and then takes turns until [`Self::ended`]:
///
/// 1. It awaits [`Self::wait`] or an input of its own, and passes that input in.
/// 2. It calls [`Self::tick`].
/// 3. It carries out each output of [`Self::poll`].
/// 4. It calls [`Self::manage_members`].
///
/// [`Self::shut_down`] comes last.
pub struct Controller {
    token: Token,
    confirmations: u64,
    leave_copies: u32,
    shares_heartbeat: bool,
    parts: Parts,
    changes: Changes,
    cluster: Cluster,
    lifecycle: Lifecycle,
    contract: ContractView,
    anchors: Option<Anchors>,
    probes: Probes,
    round_reports: RoundReports,
    tasks: Tasks,
    reports: mpsc::Receiver<Report>,
    /// Something has happened since the core's last tick.
    needs_tick: bool,
    /// The data directory still says that no log has existed.
    founding: bool,
    /// The log was repaired before the first election. No catching up clears that mark, because the node votes at once.
    repaired_early: bool,
    was_leader: bool,
    /// A clean shutdown has begun.
    is_stopping: bool,
    /// This node has led since then, so the last anchor is its duty.
    stops_as_leader: bool,
    ended: Option<Ended>,
}

impl Controller {
    /// `view` is the one that showed this node's registration.
    pub fn new(settings: Settings, me: Identity, view: ChainView, parts: Parts) -> Self {
        let (token, founding, log) = (me.token, me.founder, &parts.log);
        let repaired_early = me.lost && !me.restarted;
        let (tasks, reports) = Tasks::new(
            (token, me.incarnation),
            settings.genesis,
            log.clone(),
            Arc::clone(&parts.contracts),
        );
        let leave_copies = settings.timing.join_copies.min(LEAVE_COPIES_MAX);
        let shares_heartbeat = SHARED_HEARTBEAT_MS.contains(&settings.timing.heartbeat_ms);
        let mut cluster = Cluster::new(settings.timing, me, elapsed_ms(parts.epoch));
        cluster.set_rollback_tolerance(settings.rollback_tolerance);
        cluster.set_confirmations(settings.confirmations);
        cluster.set_stale_by_damage(log.stale_by_damage());
        if settings.fast_elections {
            cluster.enable_fast_elections();
        }
        Self {
            token,
            confirmations: settings.confirmations,
            leave_copies,
            shares_heartbeat,
            changes: log.subscribe(),
            cluster,
            lifecycle: Lifecycle::default(),
            contract: ContractView::new(token, view),
            anchors: Anchors::new(token, settings.anchors, log, &parts.fence, &parts.contracts),
            probes: Probes::default(),
            round_reports: RoundReports::default(),
            tasks,
            reports,
            needs_tick: true,
            founding,
            repaired_early,
            was_leader: false,
            is_stopping: false,
            stops_as_leader: false,
            ended: None,
            parts,
        }
    }

    fn now(&self) -> u64 {
        elapsed_ms(self.parts.epoch)
    }

    fn is_leaving(&self) -> bool {
        *self.parts.leaving.borrow()
    }

    /// The election core.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }

    /// The rules for this incarnation's end.
    pub fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    /// The newest view of the contract.
    pub fn view(&self) -> &ChainView {
        &self.contract.view
    }

    /// Why this incarnation takes no further turn.
    pub fn ended(&self) -> Option<&Ended> {
        self.ended.as_ref()
    }

    /// A leaving node pauses writes too, because another one is about to lead.
    pub fn writes_paused(&self, now: u64) -> bool {
        self.lifecycle.pauses_writes(now, &self.cluster) || self.is_leaving()
    }

    /// Whether this node leads and may append entries.
    pub fn accepts_writes(&self, now: u64) -> bool {
        self.cluster.is_leading() && !self.writes_paused(now)
    }

    /// Sleeps until the next turn is due, and at most `until` that time. With `awaits_log`, every change of the log
    /// begins a turn. A clean shutdown begins when `stop` turns true or its sender is dropped. It is safe to cancel.
    pub async fn wait(
        &mut self,
        until: u64,
        awaits_log: bool,
        stop: &mut watch::Receiver<bool>,
    ) -> Wake {
        let is_busy =
            self.needs_tick || self.lifecycle.is_outgoing() || self.writes_paused(self.now());
        let deadline = match is_busy {
            true => self.cluster.deadline(),
            false => self.cluster.idle_deadline(),
        };
        let deadline = self.parts.epoch + Duration::from_millis(deadline.min(until));
        // A pending tick reads the log anyway, so a busy log wakes the loop only for a waiting client.
        let follows_log = !self.needs_tick || awaits_log;
        // The deadline cannot starve, because every turn runs the ticks that are due.
        tokio::select! {
            biased;
            changed = stop.changed(), if !self.is_stopping => {
                if changed.is_err() || *stop.borrow() {
                    (self.is_stopping, self.stops_as_leader) = (true, self.cluster.is_leading());
                    self.cluster.begin_shutdown(self.now());
                }
            }
            Ok(()) = self.parts.leaving.changed() => {}
            Some(report) = self.reports.recv() => self.on_report(report),
            () = self.changes.changed(), if follows_log => {
                self.tasks.log_changed();
                return Wake::Log;
            }
            () = sleep_until(deadline) => return Wake::Deadline,
        }
        Wake::Event
    }

    /// Passes an event to the election core. Views and ticks have their own methods.
    pub fn handle(&mut self, event: Event) {
        self.cluster.handle(self.now(), event);
    }

    /// As [`Cluster::accept_loss`].
    pub fn accept_loss(&mut self) -> bool {
        self.cluster.accept_loss()
    }

    fn on_report(&mut self, report: Report) {
        match report {
            Report::Elected { term, mined } => {
                self.parts.host.read_chain();
                self.handle(Event::Elected { term, mined });
            }
            Report::CannotPay { term, why } => {
                self.parts.host.warn(Warning::CannotPay(why));
                self.handle(Event::CannotPay(term));
            }
            Report::Seated => self.parts.host.read_chain(),
            Report::Done => {}
        }
    }

    /// Whether this view is at least as new as the last one. [`Self::on_view`] ignores any other.
    pub fn accepts(&self, view: &ChainView) -> bool {
        self.contract.accepts(view)
    }

    /// Changes to this process's new registration. Call it before [`Self::on_view`], with an accepted view that lists
    /// the key. `None` means that the incarnation has ended, and that nothing may use the key.
    pub fn reregistered(
        &mut self,
        key: Arc<SessionKey>,
        nonce: [u8; 16],
        view: &ChainView,
    ) -> Option<Join> {
        let own = view.member(self.token)?;
        let join = self.cluster.reregistered(key, nonce, view);
        let join = join.map_err(|ended| self.ended = Some(ended)).ok()?;
        self.tasks.incarnation = own.incarnation;
        Some(join)
    }

    /// Takes a new view of the contract. Unless the view ends this incarnation, `before` runs first, while
    /// [`Self::view`] is still the old one.
    pub fn on_view(&mut self, view: ChainView, before: &mut dyn FnMut(&Self, &ChainView)) {
        if !self.accepts(&view) {
            return;
        }
        if let Err(ended) = self.lifecycle.observe(self.now(), &self.cluster, &view) {
            self.ended = Some(ended);
            return;
        }
        before(self, &view);
        // Raft must forget a restarted member's progress before the directory allows links to it.
        for token in self.contract.advance(view.clone()) {
            self.parts.log.readmit(token);
        }
        let raft = self.parts.log.status();
        self.confirm_member_list(&view);
        self.parts.log.follow_registrations(&view);
        self.handle(Event::Chain(view));
        if self.cluster.take_removed_election() {
            self.parts.log.abandon_raft_term();
        }
        round_reports::restrict(&self.cluster, &self.parts.log);
        let host = &mut self.parts.host;
        host.follow_peers(&self.contract.view, &raft.replicas());
        self.update_anchors(&raft);
        self.update_log(&raft);
    }

    /// Lets fencing accept the member list of this view, which may be of a past block.
    pub fn confirm_member_list(&self, view: &ChainView) {
        let (member_list, tokens, block) = (
            view.member_list_hash(),
            view.tokens_hash(),
            view.block.number,
        );
        let fence = &self.parts.fence;
        fence.update(|state| state.member_lists.see(member_list, tokens, block));
        self.parts.log.see_registrations(view);
    }

    /// The last block that was read is no longer on the chain, so every member list has to be seen again.
    pub fn on_reorganisation(&mut self) {
        self.parts.fence.update(|state| state.member_lists.forget());
        self.contract.reorganised();
        self.tasks.forget_election();
        self.lifecycle.reorganised(self.now());
        self.handle(Event::ChainTurned);
    }

    /// Runs the core's tick if it is due, and passes the core's decisions to the log.
    pub fn tick(&mut self, wake: Wake) {
        self.needs_tick |= wake != Wake::Deadline;
        let (now, raft) = (self.now(), self.parts.log.status());
        round_reports::receive(&mut self.cluster, &self.parts.log);
        if now >= self.cluster.deadline() {
            self.update_anchors(&raft);
            self.tick_core(now, &raft);
        }
        self.update_log(&raft);
        let ended = self.review(now, &raft);
        let Parts { log, host, .. } = &self.parts;
        let ended = bridge::ending(log).or(ended).or(self.ended.take());
        self.ended = ended.or_else(|| repair::advance(&mut self.cluster, log, &**host));
        let (host, view, replicas) = (&mut self.parts.host, &self.contract.view, raft.replicas());
        // The peers depend on the log's replicas only after a removal from the contract.
        if view.former.iter().any(|m| replicas.contains(&m.token))
            || !host.removed_peers().is_empty()
        {
            host.follow_peers(view, &replicas);
        }
    }

    fn tick_core(&mut self, now: u64, raft: &Status) {
        let (leaving, cluster, view) = (self.is_leaving(), &mut self.cluster, &self.contract.view);
        let Parts { log, host, .. } = &mut self.parts;
        let logged = log.with_state(|state| state.log.members.as_ref().map(|m| m.member_list_hash));
        host.set_concern(if cluster.expects_election() {
            Some(Concern::Election)
        } else if cluster.doubts_leader() {
            Some(Concern::Suspicion)
        } else {
            (cluster.awaits_membership(logged) || leaving).then_some(Concern::Membership)
        });
        cluster.set_view_outdated(host.is_outdated(view.block.hash));
        self.probes.poll(now, cluster, log);
        cluster.set_leaving(leaving);
        if let Some(to) = host.take_successor() {
            cluster.move_leader(to);
        }
        if let Some(term) = cluster.deferred_win() {
            self.tasks.look_up_election(view, term);
        }
        cluster.set_known_election(self.tasks.known_election(view));
        cluster.set_quorum_status(now, bridge::quorum_status(now, log));
        let fail_ms = cluster.fail_ms();
        let facts = log.with_state(|state| {
            let start = state.log.term.as_ref();
            cluster.set_started_by(start.map(|it| (it.term, it.incarnation, it.block)));
            bridge::raft_status(raft, &state.log, view, fail_ms)
        });
        cluster.handle(now, Event::Tick(facts));
        self.needs_tick = false;
    }

    fn update_anchors(&mut self, raft: &Status) {
        let (now, view) = (self.now(), &self.contract.view);
        if let Some(anchors) = &mut self.anchors {
            anchors.update(now, view, raft, &mut self.cluster, &mut *self.parts.host);
        }
    }

    /// Tells the log which Raft requests it may accept, which votes it needs, and in which term this node may lead.
    fn update_log(&mut self, raft: &Status) {
        let (now, view) = (self.now(), &self.contract.view);
        let (cluster, fence, log) = (&self.cluster, &self.parts.fence, &self.parts.log);
        let is_disputed = |timeout| fence.is_disputed(&raft.voters, timeout);
        if self.lifecycle.rest_if_disputed(now, cluster, is_disputed) {
            self.parts.host.warn(Warning::Disputed);
        }
        let inherits = self.lifecycle.inherits(cluster);
        let removed = || self.parts.host.removed_peers();
        let mut ended = inherits.then(removed).unwrap_or_default();
        ended.retain(|token, _| raft.needed.contains(token));
        let accepts_writes = self.accepts_writes(now);
        bridge::require_votes(self.token, cluster, log);
        bridge::update_fence(fence, cluster, view, |fence| {
            (fence.confirmations, fence.ended, fence.pen_down) =
                (self.confirmations, ended, !accepts_writes);
        });
        round_reports::restrict(cluster, log);
        bridge::update_confidence(&mut self.cluster, log);
        let cluster = &self.cluster;
        let term = self.lifecycle.claimed_term(now, cluster);
        log.claim(term.map(|term| (term, view.block.number)));
        self.round_reports
            .send(now, self.token, cluster, view, (log, raft));
    }

    /// Follows up on changes of the log and the leader. Returns the end of an outgoing node that is no longer needed.
    fn review(&mut self, now: u64, raft: &Status) -> Option<Ended> {
        let (leaving, cluster, host) = (self.is_leaving(), &self.cluster, &mut self.parts.host);
        if self.is_stopping {
            self.stops_as_leader |= cluster.is_leading();
            return cluster.may_exit().then_some(Ended::Stopped);
        }
        // From its first entry on, a missing log is a lost log.
        if self.founding && raft.bootstrapped {
            match host.end_founding() {
                Ok(()) => self.founding = false,
                Err(why) => tracing::warn!("{why}"),
            }
        }
        if self.repaired_early && raft.bootstrapped {
            match host.end_refilling() {
                Ok(()) => self.repaired_early = false,
                Err(why) => tracing::warn!("{why}"),
            }
        }
        let leads = cluster.leader() == Some(self.token);
        if std::mem::replace(&mut self.was_leader, leads) && !leads && !leaving {
            let (term, successor) = (cluster.highest_term(), cluster.leader());
            host.warn(Warning::Deposed { term, successor });
        }
        let (asked, blocks) = (raft.asked_age_ms, self.confirmations);
        let ended = self
            .lifecycle
            .removal(now, cluster, &raft.needed, asked, blocks)?;
        // A node that leaves may still have to refund its owner, and then stops by itself.
        if leaving {
            host.release();
        }
        (!leaving).then_some(ended)
    }

    /// Carries out the core's effects up to the next one that needs the caller.
    pub fn poll(&mut self) -> Option<Output> {
        let (tasks, view) = (&self.tasks, &self.contract.view);
        let Parts { log, host, .. } = &mut self.parts;
        loop {
            match self.cluster.poll()? {
                Effect::Send { to, mut message } => {
                    if let Message::Heartbeat(beat) = &mut message {
                        let (index, root) = log.root();
                        beat.applied = Anchor { index, root };
                        if self.shares_heartbeat {
                            log.send_heartbeat();
                        }
                    }
                    return Some(Output::Send(to, message));
                }
                Effect::Elect(certificate) => tasks.elect(view, certificate),
                Effect::Bootstrap(members) => tasks.bootstrap(members),
                Effect::Seek if self.cluster.has_outdated_raft_leadership() => tasks.resign(),
                Effect::Seek => tasks.campaign(),
                Effect::StartTerm { term, .. } if self.cluster.round() > 0 => {
                    tasks.start_round(term);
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
                Effect::LookAtChain => host.read_chain(),
                Effect::Baseline { leader, clock } => return Some(Output::Baseline(leader, clock)),
                Effect::Notice(notice) => {
                    match notice {
                        Notice::Unmuted(_) => {
                            if let Err(why) = host.end_refilling() {
                                tracing::warn!("{why}");
                            }
                        }
                        // A member falls silent when the contract ends its registration.
                        Notice::Failed(_) | Notice::Left(_) => host.read_chain(),
                        _ => {}
                    }
                    return Some(Output::Notice(notice));
                }
            }
        }
    }

    /// The leader keeps the log's members, Raft's voters and the contract's seats in step. It also raises a
    /// feature level that is too low.
    pub fn manage_members(&self) {
        let (now, view, tasks) = (self.now(), &self.contract.view, &self.tasks);
        if self.accepts_writes(now) {
            tasks.raise_level();
            let blocks = synod_election::leader_confirmations(self.confirmations);
            tasks.adopt_member_list(view, &|member_list| {
                self.parts
                    .fence
                    .read(|s| s.member_lists.confirm(member_list, blocks))
            });
            tasks.change_voters();
        }
        let seats = self.accepts_writes(now) || self.lifecycle.restores_seats(now, &self.cluster);
        // The contract takes seats only from the leader that it has recorded.
        if seats && self.cluster.round() == 0 {
            tasks.seat(view, &|token| self.parts.host.keeps_out(token));
        }
    }

    /// Follows the last turn. Only a clean shutdown collects a last anchor.
    pub async fn shut_down(&mut self, ended: &Ended) -> Shutdown {
        let (now, view, has_led) = (self.now(), &self.contract.view, self.stops_as_leader);
        let anchors = match self.anchors.take().filter(|_| *ended == Ended::Stopped) {
            Some(anchors) => {
                let host = &*self.parts.host;
                anchors.stop(now, view, &self.cluster, has_led, host).await
            }
            None => Stopping::default(),
        };
        Shutdown {
            announcements: Vec::from_iter((0..self.leave_copies).map(|_| Message::Leave)),
            log: self.parts.log.clone(),
            anchors,
        }
    }
}

fn elapsed_ms(epoch: Instant) -> u64 {
    u64::try_from(epoch.elapsed().as_millis()).unwrap_or(u64::MAX)
}
