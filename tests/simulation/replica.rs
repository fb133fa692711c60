//! One incarnation of a node: the real log, store and etcd services, started in the order of the node's own boot.

mod driver;

use crate::contract::DOMAIN;
use crate::disk::Disk;
use crate::history::{self, Property};
use crate::network::Links;
use crate::scheduler::{Process, now_ms, spawn};
use crate::world::world;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_cluster::Identity;
use synod_etcd::{Etcd, Member, Node};
use synod_kv::{Kv, Namespaces};
use synod_log::runtime::simulated::Host as _;
use synod_log::{Application, Fence, Files, Handle, Peer, Settings};
use synod_wire::{Address, Authentic, ClusterId, LogPosition, Message, SessionKey, Term, Token};
use tokio::sync::mpsc;

#[derive(Clone)]
pub struct Replica {
    pub peer: Peer,
    pub session: Arc<SessionKey>,
    pub process: Rc<Process>,
    pub store: Handle<Kv>,
    pub etcd: Etcd,
    /// It cannot read the chain.
    pub is_blind: Cell<bool>,
    pub stall: RefCell<Option<synod_cluster::Stall>>,
    links: Arc<Links>,
    status: Arc<Published>,
    inbox: mpsc::UnboundedSender<Input>,
}

pub enum Input {
    Frame(Box<Authentic<Message>>),
    Elected {
        term: Term,
        mined: bool,
    },
    /// The owner runs `synod recover`.
    Recover,
    Stop,
    MoveLeader(Token),
    CallElection,
}

#[derive(Clone, Copy, Default)]
pub struct Status {
    pub has_caught_up: bool,
    pub sees_commits: bool,
    pub round: u64,
    pub can_elect_without_chain: bool,
    pub leader: Option<Token>,
}

#[derive(Default)]
struct Published(Mutex<Status>);

impl Node for Published {
    fn readable(&self) -> Result<(), String> {
        self.0
            .lock()
            .unwrap()
            .has_caught_up
            .then_some(())
            .ok_or_else(String::new)
    }

    fn leader(&self) -> Option<Token> {
        self.0.lock().unwrap().leader
    }

    fn sees_commits(&self) -> bool {
        self.0.lock().unwrap().sees_commits
    }

    fn members(&self, _: Option<&str>) -> Vec<Member> {
        Vec::new()
    }
}

impl Replica {
    pub fn tell(&self, input: Input) {
        drop(self.inbox.send(input));
    }

    pub fn status(&self) -> Status {
        *self.status.0.lock().unwrap()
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
    let (world, session) = (
        world(),
        Arc::new(SessionKey::from_bytes(&process.random_bytes()).unwrap()),
    );
    let settings = log_settings(token);
    let application = Application::default().with::<Kv>().with::<Namespaces>();
    let files = match Files::simulated(disk, &settings, application) {
        Ok(files) => files,
        Err(why) => return world.history.fail(Property::Durability, why.to_string()),
    };
    let (incarnation, _) = world
        .chain
        .mine()
        .await
        .register(now_ms(), token, session.public());
    let (peer, view) = (Peer { token, incarnation }, world.chain.view());
    let (fence, began_ms) = (Arc::new(Fence::new(token)), now_ms());
    let links = Arc::new(Links(peer.into(), fence.clone()));
    let log = files
        .start(settings, fence.clone(), links.clone())
        .await
        .unwrap();
    if world.config.strict_signing {
        log.sign_strictly(view.term);
        log.waive(world.config.waived);
    }
    log.sign_with(session.clone(), &process.random_bytes());
    let (held, restarted) = (log.status().position, incarnation.0 > 1);
    let identity = Identity {
        token,
        incarnation,
        registered_term: view.term,
        restarted,
        founder: !restarted,
        session,
        domain: DOMAIN,
        lost: restarted && held == LogPosition::default(),
        nonce: *process.random_bytes().first_chunk().unwrap(),
        http: String::new(),
        held,
    };
    let settings = etcd_settings(token);
    let (status, (inbox, inputs)) = (Arc::new(Published::default()), mpsc::unbounded_channel());
    let (etcd, store) = (Etcd::new(settings, status.clone()), log.handle());
    process.run(etcd.clone().run(store.clone()));
    let replica = Rc::new(Replica {
        peer,
        session: identity.session.clone(),
        process,
        store,
        etcd,
        is_blind: false.into(),
        stall: None.into(),
        links,
        status,
        inbox,
    });
    world.add(replica.clone());
    spawn(history::observe(replica.clone()));
    driver::Driver::new(replica.clone(), fence, identity, began_ms)
        .run(inputs)
        .await;
    replica.process.kill();
}

fn log_settings(token: Token) -> Settings {
    let world = world();
    Settings {
        token,
        cluster: cluster_id(),
        wallet: Address::ZERO,
        dir: "log".into(),
        heartbeat: Duration::from_millis(world.config.timing.engine_heartbeat_ms()),
        lease: Duration::from_millis(world.config.timing.lease_ms()),
    }
}
