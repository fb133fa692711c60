//! A registered node: opens the log and the peer links, starts the background tasks, and runs the driver.

mod background;
mod registrar;
mod repair;
mod rotation;

use super::NodeError;
use super::listeners::PeerSockets;
use super::node::Node;
use crate::config::advertised;
use crate::contract::watcher::{AnchorReads, PollControl};
use crate::driver::commands::Ask;
use crate::driver::{Context, Driver, Ended, Setup, Sockets, Sources};
use crate::identity::boot::{self, BootError, Identity, Membership};
use crate::observe::status::Phase;
use crate::peers::admission::Admissions;
use crate::peers::directory::PeerDirectory;
use crate::peers::heartbeats::Heartbeats;
use crate::peers::packet_filter::PacketFilter;
use crate::peers::raft_transport::{Inbox, LinkTransport, PeerService};
use crate::peers::reception::{Queued, Reception, TradeQueue};
use background::Background;
use rand_core::{OsRng, RngCore};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use synod_chain::Chain;
use synod_counter::Replica;
use synod_log::storage::folder::Directory;
use synod_log::{Fence, Files, Log, OpenError};
use synod_net::links::{LinkListener, LinkSettings, Links};
use synod_net::send_queue::SendQueues;
use synod_net::udp::{Datagram, Udp};
use synod_wire::LogPosition;
use synod_wire::signed::Opener;
use tokio::sync::mpsc;

/// Capacity of the channel that reports peers' closed ports to the driver.
const REFUSALS_MAX: usize = 256;
const REPORTS_MAX: usize = 64;

pub(super) struct Member<'a> {
    node: &'a Node,
    chain: Chain,
    identity: Arc<Identity>,
    membership: Membership,
    polls: Arc<PollControl>,
}

struct OpenLog {
    replica: Replica,
    gate: Arc<Fence>,
    /// The end of the log before any link could append to it.
    held: LogPosition,
}

type Peers<'a> = (&'a Arc<Admissions>, &'a Arc<PeerDirectory>);

impl<'a> Member<'a> {
    /// Connects to the chain, derives the keys and registers. This is the first step that spends gas.
    pub(super) async fn register(node: &'a Node) -> Result<Self, NodeError> {
        let (config, disk, status) = (&node.config, &node.disk, &node.status);
        node.metrics.follow_disk(&config.data_dir);
        let chain = boot::connect(config, status).await?;
        node.backend.follow(&chain);
        node.metrics.follow_chain(&chain);
        let mut anchors = None;
        if let Some(options) = node.config.anchor {
            let connected = boot::connect_anchors(config, status, &chain, options.contract).await;
            let misconfigured = |why| NodeError::Contradicted(format!("--anchor-contract: {why}"));
            anchors = Some(connected.map_err(misconfigured)?);
        }
        let identity = boot::identify(config, disk, &chain, status, node.tls.clone()).await?;
        node.backend.attest(identity.attester.clone());
        node.backend.identify(&identity.wallet);
        node.backend.session.set(identity.session.clone());
        let membership =
            boot::register(config, &identity, &chain, disk, status, &node.adoption).await?;
        Ok(Self {
            node,
            chain,
            identity: Arc::new(identity),
            membership,
            polls: Arc::new(PollControl::new(config, AnchorReads::new(anchors))),
        })
    }

    /// Runs until the driver ends.
    pub(super) async fn run(
        mut self,
        files: Files,
        PeerSockets { links, udp }: PeerSockets,
        mut asks: mpsc::Receiver<Ask>,
        opened: impl FnOnce(Replica, Arc<Identity>),
    ) -> Result<Ended, NodeError> {
        let node = self.node;
        self.log_notices();
        let (admissions, directory) = self.peer_directory();
        let (inbox, frames) = Inbox::new(node.clock, node.metrics.clone());
        let heartbeats = Heartbeats::new(inbox.link_heartbeats());
        let (refusals, refused) = mpsc::channel(REFUSALS_MAX);
        let (reception, trade_frames) = self.reception(&directory);
        let service = PeerService::new(&files, inbox, reception.clone(), refusals);
        let peers = (&admissions, &directory);
        let (log, links) = match self
            .connect(files, links, service, peers, &mut asks)
            .await?
        {
            Ok(connected) => connected,
            Err(ended) => return Ok(self.finish_rotation(self.confirm_end(ended).await).await),
        };
        opened(log.replica.clone(), self.identity.clone());
        self.allow_reads(&log, &links, &admissions);

        let (reporter, reports) = mpsc::channel(REPORTS_MAX);
        let mut background = Background::new(&self);
        let admitted = background.verify_peers(admissions, &links);
        let sights = background.watch_contract(&log.gate, &links);
        background.monitor_health();
        background.monitor_members(&log.replica, &log.gate, &links);
        background.serve_etcd(&log.replica);
        background.schedule_backups(&log.replica);
        let datagrams = self.receive_udp(&udp, reception.clone());
        let me = self.cluster_identity(log.held)?;
        let setup = Setup {
            clock: node.clock,
            pending: background.stay_registered(&log.replica, &links, reporter.clone()),
            chain: self.chain.clone(),
            reports: reporter,
            log: log.replica.clone(),
            sockets: Sockets {
                udp,
                queues: SendQueues::new(links.clone()),
                directory,
            },
            filter: reception.filter.clone(),
            trade_frames,
            heartbeats,
            fast_elections: node.config.fast_elections,
            rollback_tolerance: node.config.rollback_tolerance,
            anchor: node.config.anchor,
        };
        let sources = Sources {
            datagrams,
            frames,
            refused,
            sights,
            reports,
            admitted,
            asks,
            stop: node.stop.clone(),
        };
        let ended = self.driver(setup, me, log.gate).run(sources).await;
        let ended = self.confirm_end(ended).await;
        // The webhook goes last, so that it can deliver the reason for the stop.
        let drain_webhook = background.stop();
        links.close_all();
        drain_webhook.await;
        self.set_diverged_log_aside(&log.replica)?;
        Ok(self.finish_rotation(ended).await)
    }

    /// Starts the log and the links. The inner error is the end of a node that has stopped during a repair.
    async fn connect(
        &mut self,
        files: Files,
        listener: LinkListener,
        service: PeerService,
        peers: Peers<'_>,
        asks: &mut mpsc::Receiver<Ask>,
    ) -> Result<Result<(OpenLog, Links), Ended>, NodeError> {
        let (transport, served) = (Arc::new(LinkTransport::default()), service.log.clone());
        let Some(repair) = files.pending_repair() else {
            let log = self.open_log(files, &transport, &served).await?;
            let links = self.open_links(listener, peers.1, service)?;
            transport.connect(links.clone());
            return Ok(Ok((log, links)));
        };
        let links = self.open_links(listener, peers.1, service)?;
        transport.connect(links.clone());
        repair.follow(&self.membership.view);
        let starting = async {
            let files = tokio::select! {
                files = files.repair(&*transport) => files?,
                ended = self.attend_repair(&repair, &links, peers, asks) => return Ok(Err(ended)),
            };
            super::check_genesis(self.node, &files)?;
            self.node
                .status
                .enter(Phase::Joining, "starting the repaired log");
            Ok(Ok((
                self.open_log(files, &transport, &served).await?,
                links.clone(),
            )))
        };
        let started = starting.await;
        if !matches!(started, Ok(Ok(_))) {
            links.close_all();
        }
        started
    }

    async fn confirm_end(&self, ended: Ended) -> Ended {
        if matches!(ended, Ended::Superseded(_)) {
            let (token, wallet) = (self.node.config.token, self.identity.wallet.address());
            let absence = &self.node.adoption.absence;
            absence.confirm(&self.chain, token, wallet).await;
        }
        ended
    }

    fn set_diverged_log_aside(&self, log: &Log) -> Result<(), BootError> {
        if log.needs_rebuild() {
            self.node.disk.set_log_aside()?;
        }
        Ok(())
    }

    fn log_notices(&self) {
        let (config, view) = (&self.node.config, &self.membership.view);
        for notice in &config.notices {
            tracing::info!("{notice}");
        }
        for token in &config.expected {
            if view.member(*token).is_none_or(|m| !m.active) {
                tracing::warn!(
                    "--nodes names {token}, which is not an active member of the contract (yet)"
                );
            }
        }
    }

    fn peer_directory(&self) -> (Arc<Admissions>, Arc<PeerDirectory>) {
        let (config, attester) = (&self.node.config, self.identity.attester.clone());
        let mut admissions = Admissions::new(config.token, config.insecure_unattested_peers);
        if self.node.backend.allowed_hashes.get().is_some() {
            admissions = admissions.following_contract();
        }
        let admissions = Arc::new(admissions);
        let directory = PeerDirectory::new(admissions.clone(), attester, config.gateways.clone());
        directory.hint(&config.peers);
        directory.follow(&self.membership.view, &[]);
        (admissions, Arc::new(directory))
    }

    /// After a restart the disk may be stale, so Raft starts without a vote.
    async fn open_log(
        &mut self,
        files: Files,
        transport: &Arc<LinkTransport>,
        served: &OnceLock<Log>,
    ) -> Result<OpenLog, NodeError> {
        // A reorganisation can remove the first election, so the log counts as evidence of one too.
        if !self.membership.restarted && !self.node.disk.is_refilling() {
            self.membership.restarted = files.with_genesis(|_| ()).is_some();
        }
        let config = &self.node.config;
        let gate = Arc::new(Fence::since(config.token, self.node.clock.epoch()));
        if self.membership.restarted {
            gate.update(|standing| standing.mute = synod_log::Mute::Muted);
        }
        let settings = synod_log::Settings {
            token: config.token,
            cluster: config.cluster(),
            wallet: self.identity.wallet.address(),
            dir: self.node.disk.log_dir(),
            heartbeat: Duration::from_millis(config.timing.raft_heartbeat_ms()),
            lease: Duration::from_millis(config.timing.lease_ms()),
        };
        let log = match files.start(settings, gate.clone(), transport.clone()).await {
            // Replay has found damage that the checks of the files had not. The next start repairs it.
            Err(OpenError::Damaged { what, .. }) => {
                return Err(NodeError::Anew(format!("the log needs a repair: {what}")));
            }
            started => started?,
        };
        log.keep_proofs_in(Arc::new(Directory(config.data_dir.clone())))
            .await;
        if self.node.config.strict_signing {
            log.sign_strictly(self.membership.term);
        }
        if let Some(entries) = self.node.config.leaf_window {
            log.set_leaf_window(entries);
        }
        registrar::sign_log_with(&log, self.identity.session.clone());
        let held = log.status().position;
        Ok(OpenLog {
            replica: Replica::new(served.get_or_init(|| log)),
            gate,
            held,
        })
    }

    fn open_links(
        &self,
        listener: LinkListener,
        directory: &Arc<PeerDirectory>,
        service: PeerService,
    ) -> Result<Links, NodeError> {
        let config = &self.node.config;
        let settings = LinkSettings {
            cluster: config.cluster(),
            me: config.token,
            incarnation: self.membership.incarnation,
            behind_gateway: !config.gateways.is_empty(),
        };
        let (session, tls) = (self.identity.session.clone(), self.identity.tls.clone());
        Ok(listener.start(settings, session, tls, directory.clone(), Arc::new(service))?)
    }

    /// Attaches the log to the API. The status must say first that a restarted node is recovering.
    fn allow_reads(&self, log: &OpenLog, links: &Links, admissions: &Arc<Admissions>) {
        let Node {
            status, backend, ..
        } = self.node;
        status.update(|status| status.muted = self.membership.restarted);
        let (replica, gate) = (log.replica.clone(), log.gate.clone());
        backend.connect(replica, links.clone(), gate, admissions.clone());
        let own = self.membership.view.member(self.node.config.token);
        status.update(|status| status.registered_for = own.map(|member| member.owner));
    }

    fn reception(
        &self,
        directory: &Arc<PeerDirectory>,
    ) -> (Arc<Reception>, mpsc::Receiver<Queued>) {
        let node = self.node;
        let (cluster, me) = (node.config.cluster(), node.config.token);
        let (group, former) = (self.identity.group.clone(), self.membership.former);
        let (queue, driver) = TradeQueue::new();
        let reception = Reception {
            filter: Arc::new(PacketFilter::new(Opener { cluster, me }, group, former)),
            directory: directory.clone(),
            metrics: node.metrics.clone(),
            clock: node.clock,
            poll_chain: self.polls.unknown_peers.clone(),
            queue,
        };
        (Arc::new(reception), driver)
    }

    fn receive_udp(&self, udp: &Arc<Udp>, reception: Arc<Reception>) -> mpsc::Receiver<Datagram> {
        udp.ignore_own();
        self.node.metrics.follow_udp(udp.clone());
        udp.receive_what(reception)
    }

    fn cluster_identity(&self, held: LogPosition) -> Result<synod_election::Identity, BootError> {
        let (config, disk, membership) = (&self.node.config, &self.node.disk, &self.membership);
        // A node that was registered before had a log, unless the cluster had none yet.
        let first = membership.incarnation.0 == 1 || membership.founder || !membership.restarted;
        if !first && held == LogPosition::default() && !disk.is_refilling() {
            disk.begin_refilling()?;
        }
        let mut nonce = [0; 16];
        OsRng.fill_bytes(&mut nonce);
        let api = advertised::own(config, Some(self.identity.instance_id));
        Ok(synod_election::Identity {
            token: config.token,
            incarnation: membership.incarnation,
            registered_term: membership.term,
            restarted: membership.restarted,
            founder: membership.founder,
            lost: disk.is_refilling(),
            session: self.identity.session.clone(),
            domain: self.chain.domain(),
            nonce,
            http: advertised::short(&api.unwrap_or_default()),
            held,
        })
    }

    fn driver(&self, setup: Setup, me: synod_election::Identity, gate: Arc<Fence>) -> Driver {
        let node = self.node;
        let context = Context {
            config: node.config.clone(),
            incarnation: self.membership.incarnation,
            session: self.identity.session.clone(),
            disk: node.disk.clone(),
            holds_backup: node.disk.holds_backup(),
            status: node.status.clone(),
            metrics: node.metrics.clone(),
            commands: node.commands.clone(),
            gate,
            polls: self.polls.clone(),
        };
        Driver::new(context, setup, &self.identity, &self.membership, me)
    }
}
