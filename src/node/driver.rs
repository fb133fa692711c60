//! The loop: everything that happens to a registered node comes in here, goes through the pure machines of
//! `cluster` and `ledger`, and leaves as effects that are performed in one place. The driver decides nothing.
//! Its other halves: `hearing` (what comes), `seeing` (what the contract says), `speak` (what leaves), `trading` (the ledger's part), `shown` (what people see).

pub(crate) mod alarms;
mod baseline;
pub mod commands;
mod contract_view;
pub mod departure;
pub(crate) mod fencing;
mod inbound;
mod outbound;
pub(crate) mod probes;
mod publish;
pub(crate) mod quorum;
pub(crate) mod stalls;
pub mod tasks;
mod trading;
pub(crate) mod watchdog;

use crate::clock::Clock;
use crate::config::Config;
use crate::contract::removals::Removals;
use crate::contract::watcher::{PollControl, Sight};
use crate::datadir::{DataDir, Outbox};
use crate::driver::alarms::Alarms;
use crate::driver::commands::{Ask, CommandQueue};
use crate::driver::fencing::Outgoing;
use crate::driver::probes::Probes;
use crate::driver::quorum::Majority;
use crate::driver::stalls::Stalls;
use crate::driver::tasks::{BackgroundTasks, Report};
use crate::driver::trading::Unkept;
use crate::identity::boot::{Identity, Membership};
use crate::observe::alerts::Alert;
use crate::observe::messages;
use crate::observe::metrics::Metrics;
use crate::observe::status::SharedStatus;
use crate::peers::admission::{Change, Standing, appraiser};
use crate::peers::directory::PeerDirectory;
use crate::peers::heartbeats::Heartbeats;
use crate::peers::packet_filter::PacketFilter;
use crate::peers::raft_transport::Waiting;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use synod_cluster::{Cluster, Effect, EngineFacts, Event, Health, Mute, Notice};
use synod_counter::{Engine, Gate, Recovery, Role as EngineRole, RosterAt};
use synod_ledger::{Hearsay, Ledger};
use synod_net::links::LinkPeer;
use synod_net::paths::{PathSelector, PeerPath};
use synod_net::send_queue::SendQueues;
use synod_net::udp::{Datagram, Udp};
use synod_wire::group::FrameKey;
use synod_wire::message::Join;
use synod_wire::seal::{Opener, Sealer, Windows};
use synod_wire::{ChainView, Incarnation, Message, Token};
use tokio::sync::{Notify, mpsc, oneshot, watch};

/// The log moves without telling the driver: it looks at least so often.
const LONGEST_SLEEP_MS: u64 = 20;

/// What a burst brings is heard before anything else is looked at: a few milliseconds' worth of signatures.
const DATAGRAMS_AT_ONCE: usize = 32;

/// Why the loop ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ended {
    /// Asked to stop.
    Stopped,
    /// The token's rights ended, or its registration.
    Fenced(String),
    /// Another boot of this token has registered: this one must not come back, or both would end each other for ever.
    Superseded(String),
    /// Only another session can go on; this process begins it.
    Anew(String),
    /// A setting contradicts what the cluster has agreed on.
    Contradicted(String),
    /// The disk does not keep what must be kept.
    Broken(String),
}

/// Everything the loop holds.
pub struct Driver {
    pub(crate) config: Arc<Config>,
    pub(crate) identity: Arc<Identity>,
    pub(crate) membership: Membership,
    pub(crate) board: Arc<SharedStatus>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) clock: Clock,
    pub(crate) book: Arc<PeerDirectory>,
    pub(crate) engine: Engine,
    pub(crate) gate: Arc<Gate>,
    pub(crate) udp: Arc<Udp>,
    pub(crate) post: SendQueues,
    pub(crate) ways: PathSelector,
    pub(crate) disk: Arc<DataDir>,
    pub(crate) desk: Arc<CommandQueue>,
    pub(crate) cluster: Cluster,
    pub(crate) ledger: Ledger,
    /// What we say when we join.
    pub(crate) join: Join,
    /// What members answered.
    pub(crate) hearsay: Hearsay,
    /// Who joins, until it is answered.
    pub(crate) joiners: BTreeMap<Token, [u8; 16]>,
    /// What the ledger was told last: applied index; leader, in office, may speak.
    pub(crate) ledger_seen: (u64, (Option<Token>, bool, bool)),
    /// The last entry of which people have been told, until the disk knows it.
    pub(crate) told: Option<u64>,
    pub(crate) outbox: Outbox,
    /// An outbox that found no room on the disk.
    pub(crate) unkept: Option<Unkept>,
    /// When somebody will have waited for the outbox for long enough.
    pub(crate) sync_at: Option<u64>,
    /// Which heartbeats are news.
    pub(crate) beats: Heartbeats,
    /// When a fault of a member is said again.
    pub(crate) refusals_said: BTreeMap<(Token, &'static str), u64>,
    pub(crate) sealer: Sealer,
    /// Over what leaves as a datagram.
    pub(crate) seal: FrameKey,
    pub(crate) opener: Opener,
    pub(crate) windows: Windows,
    /// Looks at datagrams before us.
    pub(crate) porter: Arc<PacketFilter>,
    pub(crate) errands: BackgroundTasks,
    /// Asks for a poll of the chain on behalf of an unknown sender.
    pub(crate) look: Arc<Notify>,
    pub(crate) attention: Arc<PollControl>,
    pub(crate) view: ChainView,
    pub(crate) published_at: u64,
    /// Another process runs under our token: said once.
    pub(crate) double_said: bool,
    /// The chain was reorganised: until then our registration may come back.
    pub(crate) turned_until: u64,
    /// The newest incarnation of each other member that the contract ever showed.
    pub(crate) newest: BTreeMap<Token, Incarnation>,
    /// The contract has ended us, and the log has not yet.
    pub(crate) outgoing: Option<Outgoing>,
    /// See [`Driver::rests`].
    pub(crate) resting_until: u64,
    /// For people: whether enough members are there.
    pub(crate) majority: Majority,
    pub(crate) stalls: Stalls,
    pub(crate) probes: Probes,
    /// Entries that did not fit, until people know of them.
    pub(crate) alarms: Alarms,
    /// Members that are gone, for whoever trades with them.
    pub(crate) partings: Removals,
    /// We were in office when we looked last.
    pub(crate) led: bool,
    /// Who waits for word about the election that he called.
    pub(crate) caller: Option<oneshot::Sender<Result<String, String>>>,
    pub(crate) ended: Option<Ended>,
}

/// Where events come from.
pub struct Sources {
    /// Frames over UDP, their seals opened.
    pub datagrams: mpsc::Receiver<Datagram>,
    /// Frames over links.
    pub frames: mpsc::Receiver<Waiting>,
    /// Processes that are gone, as their machines say.
    pub refused: mpsc::Receiver<LinkPeer>,
    /// The contract.
    pub sights: mpsc::Receiver<Sight>,
    /// Ends of errands.
    pub reports: mpsc::Receiver<Report>,
    /// Who was let in, and who was not.
    pub admitted: mpsc::Receiver<Change>,
    /// What people want.
    pub asks: mpsc::Receiver<Ask>,
    /// True = stop.
    pub stop: watch::Receiver<bool>,
}

impl Driver {
    /// Until told to stop, or fenced.
    pub async fn run(mut self, mut from: Sources) -> Ended {
        let first = self.membership.view.clone();
        self.see(first);
        self.restore_outbox();
        let mut datagrams = Vec::new();
        while self.ended.is_none() {
            let wake = self.cluster.deadline().min(self.ledger.deadline());
            let wake = self.sync_at.map_or(wake, |at| at.min(wake));
            let deadline = self
                .clock
                .at(wake.min(self.clock.now_ms() + LONGEST_SLEEP_MS));
            let awaits = self.awaits_log();
            let (engine, seen) = (self.engine.clone(), self.ledger_seen.0);
            let moved = engine.applied(seen + 1, Duration::from_millis(LONGEST_SLEEP_MS));
            tokio::select! {
                () = tokio::time::sleep_until(deadline) => {}
                1.. = from.datagrams.recv_many(&mut datagrams, DATAGRAMS_AT_ONCE) => {
                    datagrams.drain(..).for_each(|datagram| self.hear_datagram(&datagram));
                }
                Some(waiting) = from.frames.recv() => self.hear(&waiting.frame, PeerPath::Link, None),
                Some(peer) = from.refused.recv() => {
                    let gone = Event::Refused(peer.token, peer.incarnation);
                    self.cluster.handle(self.clock.now_ms(), gone);
                }
                Some(sight) = from.sights.recv() => self.sight(sight),
                Some(report) = from.reports.recv() => self.report(report),
                Some(change) = from.admitted.recv() => self.standing_changed(&change),
                Some(ask) = from.asks.recv() => self.ask(ask).await,
                Ok(_) = moved, if awaits => self.tick_ledger(self.clock.now_ms()),
                changed = from.stop.changed() => {
                    if changed.is_err() || *from.stop.borrow() {
                        self.ended = Some(Ended::Stopped);
                    }
                }
            }
            // a trade's other side waits for this, and for nothing that we look at next
            self.perform_trades().await;
            self.attend();
            self.tick();
            self.perform().await;
            if !self.cluster.is_calling() {
                self.tell_caller(Ok("an election is in progress"));
            }
            self.publish();
        }
        self.leave().await;
        self.ended.unwrap_or(Ended::Stopped)
    }

    fn tick(&mut self) {
        let now = self.clock.now_ms();
        if now >= self.cluster.deadline() {
            let facts = self.engine_facts();
            self.probes.poll(now, &mut self.cluster, &self.engine);
            self.cluster.handle(now, Event::Tick(facts));
        }
        self.stand();
        self.end_founding();
        self.end_outgoing();
        self.begin_anew();
        let replicas = self.engine.view().replicas();
        if self.book.heeds(&self.view, &replicas) {
            self.book.follow(&self.view, &replicas);
        }
        self.watch_office();
        self.tick_ledger(now);
    }

    /// From its first entry on the log is missed if it is gone.
    fn end_founding(&mut self) {
        if self.membership.founder && self.engine.view().born {
            match self.disk.end_founding() {
                Ok(()) => self.membership.founder = false,
                Err(why) => tracing::warn!("{why}"),
            }
        }
    }

    /// We led, and do not any more, although nobody asked us to stop.
    fn watch_office(&mut self) {
        let leads = self.cluster.leader() == Some(self.config.token);
        let led = std::mem::replace(&mut self.led, leads);
        if led && !leads && !self.desk.is_leaving() {
            let (term, now) = (self.cluster.highest_term(), self.cluster.leader());
            let now = now.map_or("there is no leader".to_owned(), |now| {
                format!("node {now} is the leader")
            });
            let text = format!("no longer the leader: in term {term}, {now}");
            self.desk.notifier.alert(Alert::Deposed, &text);
        }
    }

    fn engine_facts(&self) -> EngineFacts {
        let view = self.engine.view();
        let fail_ms = self.config.timing.fail_ms;
        let leads = view.role == EngineRole::Leader;
        let acknowledged = view.quorum_ack_age_ms.is_some_and(|age| age < fail_ms);
        let anchor = self.view.anchor;
        let (log_term, begun, holds) = self.engine.with_state(|state| {
            let term = state.term.as_ref();
            let begun = term.map(|t| (t.index, t.anchor));
            let log_term = term.map(|t| (t.term, t.leader));
            (log_term, begun, state.has_anchor(anchor))
        });
        EngineFacts {
            position: view.position,
            appended: view.appended,
            committed: view.committed,
            applied: view.applied,
            born: view.born,
            leading: leads && acknowledged,
            stalled: leads && !acknowledged,
            stopped: view.role == EngineRole::Stopped,
            append_age_ms: view.append_age_ms,
            voters: view.electorate,
            log_term,
            begun,
            held_anchor: holds.then_some(anchor),
        }
    }

    /// Somebody's evidence was judged.
    fn standing_changed(&mut self, change: &Change) {
        let loudness = match change.standing {
            Standing::Admitted => messages::Severity::Debug,
            Standing::Pending | Standing::Refused | Standing::Unattested => {
                messages::Severity::Warn
            }
        };
        self.say(loudness, &appraiser::line(change));
        // whoever was kept out may have had something to say
        self.attention.ask();
    }

    /// Nothing new is written here: another one takes over, or will because we leave. What we alone had would keep him from the engine's lead.
    pub(crate) fn pen_down(&self) -> bool {
        self.cluster.pen_down()
            || self.desk.is_leaving()
            || self.clock.now_ms() < self.resting_until
    }

    /// What the gate before the engine goes by, and what our own engine names as its office.
    pub(crate) fn stand(&mut self) {
        let (cluster, pen_down) = (&self.cluster, self.pen_down());
        let ended = self.ended_voters();
        self.gate.update(|standing| {
            standing.term = cluster.highest_term();
            standing.leader = cluster.leader();
            standing.block = self.view.block.number;
            standing.confirmations = self.config.confirmations;
            standing.incarnations = self
                .view
                .members
                .iter()
                .filter(|m| m.active)
                .map(|m| (m.token, m.incarnation))
                .collect();
            standing.ended = ended;
            standing.seated = self
                .view
                .members
                .iter()
                .filter(|m| m.active && m.seated)
                .map(|m| m.token)
                .collect();
            let heard = cluster
                .peers()
                .filter(|(_, health, ..)| *health != Health::Failed);
            let speak = heard.filter_map(|(token, _, _, beat)| {
                let beat = beat.filter(|beat| !beat.muted)?;
                Some((token, beat.committed))
            });
            standing.committed = speak.collect();
            standing.mute = match cluster.mute() {
                Mute::Unmuted => synod_counter::Mute::Unmuted,
                Mute::Muted { .. } => synod_counter::Mute::Muted,
                Mute::ColdStart { .. } => synod_counter::Mute::ColdStart,
            };
            standing.accepts_loss = cluster.accepts_loss();
            standing.pen_down = !cluster.in_office() || pen_down;
            standing.promise = cluster.promise().map(|p| synod_counter::Promise {
                term: p.term,
                until_ms: p.until_ms,
            });
        });
        let may_vote = self.cluster.mute().may_vote()
            && !self.rests()
            && !self.cluster.has_outdated_raft_leadership();
        let required = self.cluster.required_votes();
        self.engine
            .require_votes(self.cluster.highest_term(), required);
        self.engine.claim(
            self.claimed()
                .filter(|_| may_vote)
                .map(|term| (term, self.view.block.number)),
        );
    }

    fn report(&mut self, report: Report) {
        match report {
            Report::Elected { term, mined } => {
                self.attention.ask();
                let now = self.clock.now_ms();
                self.cluster.handle(now, Event::Elected { term, mined });
            }
            Report::CannotPay { term, why } => {
                // a day's limit shows in no balance: nobody else would tell
                self.desk.notifier.alert(Alert::GasLow, &why);
                let now = self.clock.now_ms();
                self.cluster.handle(now, Event::CannotPay(term));
            }
            Report::Seated => self.attention.ask(),
            Report::BootAnew(why) => self.ended = Some(Ended::Fenced(why)),
            Report::Synced { upto, done } => self.outbox_synced(upto, done),
            Report::Done => {}
        }
    }

    async fn perform(&mut self) {
        while let Some(effect) = self.cluster.poll() {
            match effect {
                Effect::Send { to, message } => self.send(to, message).await,
                Effect::Elect(certificate) => self.errands.elect(&self.view, certificate),
                Effect::Birth(members) => self.errands.birth(members),
                Effect::Seek if self.cluster.has_outdated_raft_leadership() => {
                    self.errands.resign()
                }
                Effect::Seek => self.errands.seek(),
                Effect::StartTerm {
                    term,
                    voted_muted,
                    recovered,
                } => {
                    let recovery = (!recovered.is_empty()).then_some(Recovery {
                        by: recovered,
                        let_go: self.view.anchor,
                    });
                    self.errands
                        .start_term(&self.view, term, voted_muted, recovery);
                }
                Effect::LookAtChain => self.attention.ask(),
                Effect::Baseline { leader, clock } => self.hear_baseline(leader, clock),
                Effect::Notice(notice) => self.notice(&notice),
            }
        }
        self.take_baseline().await;
        self.bear_witness().await;
        self.perform_trades().await;
        if self.cluster.in_office() && !self.pen_down() {
            // others may read the chain a moment later than we
            let slack = if self.config.confirmations == 0 { 0 } else { 2 };
            let wait = self.config.confirmations + slack;
            let settled = |asked: &RosterAt| self.gate.read(|s| s.rosters.confirm(asked, wait));
            self.errands.adopt_roster(&self.view, settled);
            self.errands.follow_members();
            self.errands.seat(&self.view, &self.book);
        } else if self.cluster.won().is_some() && self.clock.now_ms() < self.resting_until {
            // The followers may be refusing a roster whose seats a reorganisation removed. Only the leader can give
            // them again, and with two seats nobody else can be elected.
            self.errands.seat(&self.view, &self.book);
        }
        if let Some(log_id) = self.engine.with_state(|state| state.log_id) {
            self.book.set_log_id(log_id);
        }
    }

    fn notice(&mut self, notice: &Notice) {
        // whoever reads that we answer again may ask in the same breath
        if matches!(notice, Notice::Unmuted(_)) {
            if let Err(why) = self.disk.end_refilling() {
                tracing::warn!("{why}");
            }
            self.publish_now();
        }
        let (loudness, text) = messages::of_cluster(self.cluster.leader(), notice);
        match notice {
            Notice::Suspected(token) => self.desk.notifier.alert(Alert::Suspected(*token), &text),
            Notice::OlderDisk { token, .. } => {
                self.desk.notifier.alert(Alert::OlderDisk(*token), &text)
            }
            // A member falls silent when the contract ends its registration.
            Notice::Failed(_) | Notice::Left(_) => self.attention.ask(),
            _ => {}
        }
        match notice {
            Notice::HandsOver { .. } => self.tell_caller(Ok(&text)),
            Notice::CallRefused(_) => self.tell_caller(Err(&text)),
            _ => {}
        }
        self.say(loudness, &text);
    }

    /// What became of the election that somebody wants.
    fn tell_caller(&mut self, word: Result<&str, &str>) {
        if let Some(caller) = self.caller.take() {
            // he may have gone
            let _ = caller.send(word.map(str::to_owned).map_err(str::to_owned));
        }
    }

    /// A line for people: in the log, and above every prompt.
    pub(crate) fn say(&self, loudness: messages::Severity, text: &str) {
        let line = format!("Node {}: {text}", self.config.token);
        match loudness {
            messages::Severity::Warn => tracing::warn!("{line}"),
            messages::Severity::Info => tracing::info!("{line}"),
            messages::Severity::Debug => return tracing::debug!("{line}"),
        }
        self.desk.notifier.say(line);
    }

    async fn leave(&mut self) {
        for _ in 0..self.config.timing.join_copies.min(3) {
            self.send(None, Message::Leave).await;
        }
        self.keep_told();
        self.engine.claim(None);
        self.engine.close().await;
    }
}
