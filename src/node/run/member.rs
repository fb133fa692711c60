//! A registered node: its log, its links, its loop. The engine starts only now, muted if it must be.

use crate::clock::Clock;
use crate::config::Config;
use crate::config::advertised;
use crate::contract::gas;
use crate::contract::watcher::{PollControl, Registration, Watcher, short_max};
use crate::datadir::DataDir;
use crate::driver::commands::{Ask, CommandQueue};
use crate::driver::tasks::{BackgroundTasks, Report};
use crate::driver::watchdog;
use crate::driver::{Context, Driver, Ended, Setup, Sockets, Sources};
use crate::http::NodeBackend;
use crate::identity::boot::{BootError, Identity, Membership};
use crate::identity::renewal::Renewer;
use crate::identity::tcb;
use crate::observe::metrics::Metrics;
use crate::observe::status::SharedStatus;
use crate::observe::webhook;
use crate::observe::webhook::Webhook;
use crate::peers::admission::Admissions;
use crate::peers::admission::appraiser;
use crate::peers::admission::appraiser::Appraiser;
use crate::peers::directory::PeerDirectory;
use crate::peers::heartbeats::Heartbeats;
use crate::peers::packet_filter::{PacketFilter, UdpFilter};
use crate::peers::raft_transport::{Inbox, LinkTransport, Service};
use crate::run::{Inside, NodeError};
use rand_core::{OsRng, RngCore};
use std::sync::Arc;
use std::time::Duration;
use synod_chain::Chain;
use synod_cluster::RollbackTolerance;
use synod_counter::{Engine, Files, Gate};
use synod_net::links::{LinkListener, LinkSettings, Links};
use synod_net::send_queue::SendQueues;
use synod_net::udp::Udp;
use synod_wire::ballot::Domain;
use synod_wire::seal::Opener;
use synod_wire::{Address, LogPosition};
use tokio::sync::{mpsc, oneshot, watch};

/// Closed ports of members that links have met, and that wait for the loop.
const REFUSALS_MAX: usize = 256;
const REPORTS_MAX: usize = 64;
const SIGHTS_MAX: usize = 16;
const CHANGES_MAX: usize = 64;

/// What was ready before the registration.
pub(crate) struct Parts {
    pub config: Arc<Config>,
    pub rollback_tolerance: RollbackTolerance,
    pub disk: Arc<DataDir>,
    pub links: LinkListener,
    pub udp: Arc<Udp>,
    pub board: Arc<SharedStatus>,
    pub metrics: Arc<Metrics>,
    pub clock: Clock,
    pub desk: Arc<CommandQueue>,
    pub asks: mpsc::Receiver<Ask>,
    pub files: Files,
    pub inside: Box<dyn FnOnce(Inside) + Send>,
}

/// Open the log, then the links, then run the loop until it ends.
#[expect(
    clippy::too_many_lines,
    reason = "the order of a start, and one list of parts: best read in one piece"
)]
pub(crate) async fn live(
    parts: Parts,
    chain: Chain,
    identity: Arc<Identity>,
    membership: Membership,
    backend: &NodeBackend,
    stop: watch::Receiver<bool>,
) -> Result<Ended, NodeError> {
    let Parts {
        config,
        rollback_tolerance,
        disk,
        links: listener,
        udp,
        board,
        metrics,
        clock,
        desk,
        asks,
        files,
        inside,
    } = parts;
    for notice in &config.notices {
        tracing::info!("{notice}");
    }
    for token in &config.expected {
        if membership.view.member(*token).is_none_or(|m| !m.active) {
            tracing::warn!(
                "--nodes names {token}, which is not an active member of the contract (yet)"
            );
        }
    }
    let attester = Arc::clone(&identity.attester);
    let admissions = Arc::new(Admissions::new(
        config.token,
        config.insecure_unattested_peers,
    ));
    let book = Arc::new(PeerDirectory::new(
        Arc::clone(&admissions),
        Arc::clone(&attester),
        config.gateways.clone(),
    ));
    book.hint(&config.peers);
    book.follow(&membership.view, &[]);
    let courier = Arc::new(LinkTransport::default());
    let (gate, engine) = open_log(
        &config,
        &disk,
        files,
        &membership,
        clock,
        courier.clone(),
        identity.wallet.address(),
    )
    .await?;
    inside(Inside {
        engine: engine.clone(),
        identity: Arc::clone(&identity),
    });
    // before any link brings more
    let held = engine.view().position;
    let me = LinkSettings {
        cluster: config.cluster(),
        me: config.token,
        incarnation: membership.incarnation,
        behind_gateway: !config.gateways.is_empty(),
    };
    let (inbox, frames) = Inbox::new(clock, Arc::clone(&metrics));
    let firsthand = inbox.link_heartbeats();
    let (refusals, refused) = mpsc::channel(REFUSALS_MAX);
    let service = Service {
        engine: engine.clone(),
        frames: inbox,
        refused: refusals,
    };
    let links = open_links(listener, me, &identity, Arc::clone(&book), service)?;
    courier.connect(links.clone());
    let wallet = Arc::clone(&identity.wallet);
    // before anything can be read: what was on the disk may be old
    board.update(|facts| facts.muted = membership.restarted);
    backend.connect(
        engine.clone(),
        links.clone(),
        Arc::clone(&gate),
        Arc::clone(&admissions),
    );
    let registered = membership.view.member(config.token);
    let owner = registered.map(|member| member.owner);
    board.update(|facts| facts.registered_for = owner);

    let (change_sender, admitted) = mpsc::channel(CHANGES_MAX);
    let appraiser = Arc::new(Appraiser {
        chain_id: config.chain_id,
        contract: config.contract,
        chain: chain.clone(),
        links: links.clone(),
        attester: Arc::clone(&attester),
    });
    let judging = tokio::spawn(appraiser::keep(admissions, appraiser, clock, change_sender));
    let (report_sender, reports) = mpsc::channel(REPORTS_MAX);
    let (sight_sender, sights) = mpsc::channel(SIGHTS_MAX);
    let attention = Arc::new(PollControl::new(&config));
    let look = Arc::clone(&attention.unknown_peers);
    let hinting = tokio::spawn(Arc::clone(&attention).follow_handshakes(links.clone()));
    let watcher = Watcher {
        chain: chain.clone(),
        wallet: Arc::clone(&wallet),
        gate: Arc::clone(&gate),
        driver: Arc::clone(&attention.members),
        confirmations: match config.confirmations {
            0 => 0,
            blocks => blocks + 4,
        },
        short_max: short_max(config.stale_after),
    };
    let incarnation = membership.incarnation;
    let registration = Registration {
        token: config.token,
        incarnation,
        block: membership.view.block,
    };
    let watching =
        tokio::spawn(watcher.follow_from(Some(registration), Arc::clone(&attention), sight_sender));
    let keeper = Renewer {
        token: config.token,
        incarnation,
        attester: Arc::clone(&attester),
        chain: chain.clone(),
        wallet: Arc::clone(&wallet),
        notifier: Arc::clone(&desk.notifier),
        status: Arc::clone(&board),
        metrics: Arc::clone(&metrics),
    };
    let registered_until = membership
        .view
        .member(config.token)
        .map_or(0, |m| m.expires_at);
    let gauge = gas::GasMonitor {
        token: config.token,
        chain: chain.clone(),
        wallet: Arc::clone(&wallet),
        board: Arc::clone(&board),
        notifier: Arc::clone(&desk.notifier),
    };
    let gauging = tokio::spawn(gas::keep_every(gauge, gas::interval(attention.is_frugal())));
    let telling = config.webhook.clone().map(|url| {
        let webhook = Webhook {
            url,
            token: config.token,
            incarnation,
            session: Arc::clone(&identity.session),
            roots: config.webhook_roots.clone(),
            pause: webhook::PAUSE,
        };
        let (end, ends) = oneshot::channel();
        let telling = tokio::spawn(webhook::deliver(webhook, desk.notifier.topics(), ends));
        (end, telling)
    });
    let monitor = tcb::Monitor {
        config: Arc::clone(&config),
        attester,
        metrics: Arc::clone(&metrics),
        notifier: Arc::clone(&desk.notifier),
    };
    let monitoring = tokio::spawn(monitor.run());
    let ending = report_sender.clone();
    let renewing = tokio::spawn(async move {
        let why = keeper.run(registered_until).await;
        // a driver that has stopped needs no report
        let _ = ending.send(Report::BootAnew(why)).await;
    });
    let errands = BackgroundTasks::new(
        Arc::clone(&config),
        incarnation,
        chain,
        wallet,
        engine.clone(),
        report_sender,
    );
    let opener = Opener {
        cluster: config.cluster(),
        me: config.token,
    };
    let (group, former) = (Arc::clone(&identity.group), membership.former);
    let porter = Arc::new(PacketFilter::new(opener, group, former));
    let door = UdpFilter {
        filter: Arc::clone(&porter),
        directory: Arc::clone(&book),
        metrics: Arc::clone(&metrics),
        clock,
        poll_chain: Arc::clone(&look),
    };
    udp.ignore_own();
    let sources = Sources {
        datagrams: udp.receive_what(Arc::new(door)),
        frames,
        refused,
        sights,
        reports,
        admitted,
        asks,
        stop,
    };
    metrics.follow_udp(Arc::clone(&udp));
    let lost = has_lost_log(&disk, &membership, held)?;
    let speaker = speaker(&config, &identity, &membership, held, lost);
    let guarding = tokio::spawn(watchdog::run(
        Arc::clone(&board),
        Arc::clone(&desk.notifier),
    ));
    let context = Context {
        config,
        incarnation,
        session: Arc::clone(&identity.session),
        disk,
        status: board,
        metrics,
        commands: desk,
        gate,
        polls: attention,
    };
    let sockets = Sockets {
        udp,
        queues: SendQueues::new(links.clone()),
        directory: book,
    };
    let setup = Setup {
        clock,
        engine,
        sockets,
        filter: porter,
        heartbeats: Heartbeats::new(firsthand),
        tasks: errands,
        me: speaker,
        rollback_tolerance,
    };
    let driver = Driver::new(context, setup, &identity, membership);
    let ended = driver.run(sources).await;
    guarding.abort();
    watching.abort();
    hinting.abort();
    judging.abort();
    renewing.abort();
    gauging.abort();
    monitoring.abort();
    links.close_all();
    if let Some((end, telling)) = telling {
        drop(end);
        // it ends by itself, and a panic in it is in the log
        let _ = telling.await;
    }
    Ok(ended)
}

async fn open_log(
    config: &Config,
    disk: &DataDir,
    files: Files,
    membership: &Membership,
    clock: Clock,
    courier: Arc<LinkTransport>,
    wallet: Address,
) -> Result<(Arc<Gate>, Engine), NodeError> {
    let gate = Arc::new(Gate::since(config.token, clock.epoch()));
    if membership.restarted {
        gate.update(|standing| standing.mute = synod_counter::Mute::Muted);
    }
    let lease = Duration::from_millis(config.timing.lease_ms());
    let settings = synod_counter::Settings {
        token: config.token,
        cluster: config.cluster(),
        wallet,
        dir: disk.log_dir(),
        heartbeat: Duration::from_millis(config.timing.engine_heartbeat_ms()),
        lease,
    };
    let engine = Engine::on(files, settings, Arc::clone(&gate), courier).await?;
    Ok((gate, engine))
}

/// Whoever was registered before held a log, unless it founded the cluster and none was born yet.
fn has_lost_log(
    disk: &DataDir,
    membership: &Membership,
    held: LogPosition,
) -> Result<bool, BootError> {
    let first = membership.incarnation.0 == 1 || membership.founder || !membership.restarted;
    if !first && held == LogPosition::default() && !disk.is_refilling() {
        disk.begin_refilling()?;
    }
    Ok(disk.is_refilling())
}

fn open_links(
    listener: LinkListener,
    me: LinkSettings,
    identity: &Identity,
    book: Arc<PeerDirectory>,
    service: Service,
) -> Result<Links, NodeError> {
    let session = Arc::clone(&identity.session);
    let tls = identity.tls.clone();
    Ok(listener.start(me, session, tls, book, Arc::new(service))?)
}

fn speaker(
    config: &Config,
    identity: &Identity,
    membership: &Membership,
    held: LogPosition,
    lost: bool,
) -> synod_cluster::Identity {
    let mut nonce = [0; 16];
    OsRng.fill_bytes(&mut nonce);
    synod_cluster::Identity {
        token: config.token,
        incarnation: membership.incarnation,
        registered_term: membership.term,
        restarted: membership.restarted,
        founder: membership.founder,
        lost,
        session: Arc::clone(&identity.session),
        domain: Domain {
            chain_id: config.chain_id,
            contract: config.contract,
        },
        nonce,
        http: advertised::short(
            &advertised::own(config, Some(identity.instance_id)).unwrap_or_default(),
        ),
        held,
    }
}
