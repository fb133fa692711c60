//! One incarnation of a node: the real log, controller, store and etcd services, started in the order of the node's own boot.

mod driver;
mod machine;

pub use machine::Machine;

use crate::contract::DOMAIN;
use crate::disk::Disk;
use crate::history::{self, Property};
use crate::network::Links;
use crate::scheduler::{Process, now_ms, sleep_ms, spawn};
use crate::world::world;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_election::{Ended, Identity};
use synod_etcd::Etcd;
use synod_kv::{Kv, Namespaces};
use synod_log::runtime::simulated::Host as _;
use synod_log::{Application, Fence, Files, Handle, Mute, Peer, RESTORED_MARKER, Settings};
use synod_replica::{AnchorSettings, Controller, Genesis, Parts};
use synod_wire::{
    Address, Authentic, ChainView, ClusterId, LogPosition, Message, SessionKey, Token, Wh,
};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

#[derive(Clone)]
pub struct Replica {
    pub peer: Peer,
    pub session: Arc<SessionKey>,
    pub process: Rc<Process>,
    pub store: Handle<Kv>,
    pub etcd: Etcd,
    pub machine: Arc<Machine>,
    links: Arc<Links>,
    inbox: mpsc::UnboundedSender<Input>,
    stop: watch::Sender<bool>,
    leaving: watch::Sender<bool>,
}

pub enum Input {
    Frame(Box<Authentic<Message>>),
    /// The owner runs `synod recover`.
    Recover,
    CallElection,
    /// This peer's host has refused a connection.
    Refused(Peer),
}

impl Replica {
    pub fn tell(&self, input: Input) {
        drop(self.inbox.send(input));
    }

    /// As SIGTERM.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }

    pub fn is_stopping(&self) -> bool {
        *self.stop.borrow() || *self.leaving.borrow()
    }

    pub fn begin_leaving(&self) {
        self.leaving.send_replace(true);
    }

    pub fn move_leader(&self, to: Token) {
        self.machine.state().successor = Some(to);
    }

    /// A blind node cannot reach its RPC endpoint.
    pub fn set_blind(&self, is_blind: bool) {
        self.machine.state().is_blind = is_blind;
    }

    pub fn status(&self) -> machine::Status {
        self.machine.state().status.clone()
    }

    pub fn leads(&self) -> bool {
        self.status().leader == Some(self.peer.token)
    }
}

fn cluster_id() -> ClusterId {
    ClusterId::of(DOMAIN.chain_id, DOMAIN.contract)
}

fn etcd_settings(token: Token) -> synod_etcd::Settings {
    let world = world();
    let mut settings = synod_etcd::Settings::new(cluster_id(), token);
    (settings.quota_bytes, settings.app_quota_bytes) =
        (world.config.quota_bytes, world.config.quota_bytes);
    if let Some(bytes) = world.config.capacity_bytes.borrow().get(&token) {
        settings.capacity_bytes = *bytes;
    }
    settings.retention = world.config.retention.unwrap_or(settings.retention);
    let election = Duration::from_millis(2 * world.config.timing.fail_ms);
    settings.leader_timeout = settings.leader_timeout.max(election);
    settings
}

/// The main task of a node's process.
pub async fn run(token: Token, process: Rc<Process>, disk: Arc<Disk>) {
    let world = world();
    let session = Arc::new(SessionKey::from_bytes(&process.random_bytes()).unwrap());
    let settings = log_settings(token);
    let application = Application::default().with::<Kv>().with::<Namespaces>();
    let application = application.max_level(world.level.get());
    let files = match Files::simulated(disk.clone(), &settings, application) {
        Ok(files) => files,
        Err(why) => return world.history.fail(Property::Durability, why.to_string()),
    };
    disk.marks.lock().unwrap().is_founding |= world.chain.view().elected_block == 0;
    let key = session.public();
    let (incarnation, _) = world.chain.mine().await.register(now_ms(), token, key);
    let (peer, mut view) = (Peer { token, incarnation }, world.chain.view_of(token));
    let (epoch, machine) = (Instant::now(), Machine::new(disk.clone(), &view));
    let fence = Arc::new(Fence::since(token, epoch.into_std()));
    let (links, registered) = (Arc::new(Links(peer.into(), machine.clone())), view.clone());
    let Some(files) = repair(files, &process, &links, &mut view).await else {
        return process.kill();
    };
    let restarted = has_restarted(&registered, &disk, &files);
    if restarted {
        fence.update(|state| state.mute = Mute::Muted);
    }
    let log = match files.start(settings, fence.clone(), links.clone()).await {
        Ok(log) => log,
        // Raft has read damage that the checks had not. The node starts again, and then repairs the log.
        Err(synod_log::OpenError::Damaged { .. }) if disk.marks.lock().unwrap().was_damaged => {
            world.start(token, disk.image());
            return process.kill();
        }
        Err(why) => return world.history.fail(Property::Durability, why.to_string()),
    };
    log.keep_proofs_in(disk).await;
    configure(&log, registered.term);
    log.sign_with(session.clone(), &process.random_bytes());
    let (inbox, inputs) = mpsc::unbounded_channel();
    let replica = Rc::new(Replica {
        peer,
        session,
        process,
        store: log.handle(),
        etcd: Etcd::new(etcd_settings(token), machine.clone()),
        machine,
        links,
        inbox,
        stop: watch::Sender::new(false),
        leaving: watch::Sender::new(false),
    });
    let parts = Parts {
        log,
        fence: fence.clone(),
        host: Box::new(machine::Host(replica.machine.clone())),
        contracts: Arc::new(machine::Wallet(replica.links.clone())),
        epoch,
        leaving: replica.leaving.subscribe(),
    };
    let me = identity(&replica, &registered, restarted);
    let controller = Controller::new(controller_settings(), me, view, parts);
    let services = replica.etcd.clone().run(replica.store.clone());
    replica.process.run(services);
    world.add(replica.clone());
    spawn(history::observe(replica.clone()));
    let driver = driver::Driver::new(replica.clone(), controller, fence, epoch);
    exit(&replica, driver.run(inputs).await);
}

fn has_restarted(registered: &ChainView, disk: &Disk, files: &Files) -> bool {
    let is_refilling = disk.marks.lock().unwrap().is_refilling || disk.has(RESTORED_MARKER);
    registered.elected_block != 0 || !is_refilling && files.with_genesis(|_| ()).is_some()
}

fn configure(log: &synod_log::Log, registered_term: synod_wire::Term) {
    let config = &world().config;
    log.report_health(Default::default());
    if config.strict_signing {
        log.sign_strictly(registered_term);
        log.waive(config.waived);
    }
    if let Some(entries) = config.leaf_window {
        log.set_leaf_window(entries);
    }
}

/// Repairs a damaged log, and keeps `view` up to date meanwhile. `None` if the process has to end.
async fn repair(
    files: Files,
    process: &Rc<Process>,
    links: &Links,
    view: &mut ChainView,
) -> Option<Files> {
    let Some(repair) = files.pending_repair() else {
        return Some(files);
    };
    let (world, machine, Peer { token, incarnation }) =
        (world(), &links.1, *links.0.lock().unwrap());
    let was_damaged = machine.disk.marks.lock().unwrap().was_damaged;
    world
        .history
        .require(was_damaged, Property::Durability, || {
            repair.damage().to_owned()
        });
    world
        .repairing
        .borrow_mut()
        .insert((token, incarnation), (process.clone(), repair.clone()));
    let following = async {
        while view
            .member(token)
            .is_some_and(|it| it.incarnation == incarnation)
        {
            machine.follow(view, &[]);
            repair.follow(view);
            sleep_ms(500).await;
            if machine.reaches_chain() {
                *view = world.chain.view_of(token);
            }
        }
    };
    let repaired = tokio::select! {
        biased;
        () = following => None,
        files = files.repair(links) => Some(files),
    };
    world.repairing.borrow_mut().remove(&(token, incarnation));
    repaired?
        .map_err(|why| world.history.fail(Property::Durability, why.to_string()))
        .ok()
}

fn exit(replica: &Replica, ended: Ended) {
    tracing::info!("{ended:?}");
    // The node starts again. It sets a diverged log aside, and repairs a damaged one.
    if matches!(ended, Ended::Anew(_)) {
        let disk = (!replica.store.needs_rebuild()).then(|| replica.machine.disk.image());
        world().start(replica.peer.token, disk.unwrap_or_default());
    }
    replica.machine.state().ended = Some(ended);
    replica.process.kill();
}

fn identity(replica: &Replica, view: &ChainView, restarted: bool) -> Identity {
    let held = replica.store.status().position;
    let mut marks = replica.machine.disk.marks.lock().unwrap();
    let had_log = restarted && replica.peer.incarnation.0 > 1 && !marks.is_founding;
    marks.is_refilling |= had_log && held == LogPosition::default();
    let is_lost = marks.is_refilling || replica.machine.disk.has(RESTORED_MARKER);
    Identity {
        token: replica.peer.token,
        incarnation: replica.peer.incarnation,
        registered_term: view.term,
        restarted,
        founder: marks.is_founding,
        session: replica.session.clone(),
        domain: DOMAIN,
        lost: is_lost && !world().hides_damage.get(),
        nonce: *replica.process.random_bytes().first_chunk().unwrap(),
        http: String::new(),
        held,
    }
}

fn controller_settings() -> synod_replica::Settings {
    let config = &world().config;
    synod_replica::Settings {
        timing: config.timing.clone(),
        confirmations: config.confirmations,
        fast_elections: config.fast_elections,
        rollback_tolerance: config.tolerance,
        anchors: config.anchor_interval_ms.map(|interval_ms| AnchorSettings {
            interval_ms,
            request_interval_ms: 900_000,
            overdue_ms: 2 * interval_ms,
            pause: config.anchor_pause,
            final_after_s: 2,
        }),
        genesis: Genesis {
            cluster: cluster_id(),
            initial_credit: Wh(0),
            snapshot_after_bytes: config.snapshot_after_bytes,
        },
    }
}

fn log_settings(token: Token) -> Settings {
    let world = world();
    Settings {
        token,
        cluster: cluster_id(),
        wallet: Address::ZERO,
        dir: "log".into(),
        heartbeat: Duration::from_millis(world.config.timing.raft_heartbeat_ms()),
        lease: Duration::from_millis(world.config.timing.lease_ms()),
    }
}
