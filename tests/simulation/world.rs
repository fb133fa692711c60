//! One simulated cluster: its settings, its machines, and the steps that scenarios are written in.

use crate::chain::Chain;
use crate::client::Client;
use crate::disk::Disk;
use crate::history::{History, Property};
use crate::liar::Liar;
use crate::network::Network;
use crate::replica::{self, Replica};
use crate::scheduler::{self, Process, now_ms, sleep_ms};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use synod_cluster::{RollbackTolerance, Settings};
use synod_etcd::Retention;
use synod_kv::{Kv, Namespaces};
use synod_log::{FeatureLevel, SigningRule, StateMachine as _};
use synod_wire::{Address, Incarnation, Token};
use tracing_subscriber::fmt::format::Writer;

/// A cluster without faults has to recover within this time. Candidates back off after failed elections.
const RECOVERY_MS: u64 = 180_000;

thread_local! {
    static WORLD: RefCell<Option<Rc<World>>> = const { RefCell::new(None) };
}

#[derive(Clone, Debug)]
pub struct Config {
    pub nodes: u64,
    pub level: FeatureLevel,
    pub timing: Settings,
    pub fast_elections: bool,
    pub block_ms: u64,
    pub delay_ms: u64,
    pub tolerance: RollbackTolerance,
    pub anchor_interval_ms: Option<u64>,
    pub snapshot_after_bytes: u64,
    /// The entries whose Merkle leaves are always kept, or `None` for the default.
    pub leaf_window: Option<u64>,
    pub quota_bytes: u64,
    /// The capacity of the nodes that have little memory, from their next start on.
    pub capacity_bytes: RefCell<BTreeMap<Token, u64>>,
    /// `None` for the default.
    pub retention: Option<Retention>,
    /// The clients' namespace, or `None` for the shared keyspace.
    pub app: Option<Address>,
    pub strict_signing: bool,
    /// A rule of strict signing that the nodes ignore.
    pub waived: Option<SigningRule>,
}

impl Config {
    /// Three nodes with the default timing.
    pub fn local() -> Self {
        Self {
            nodes: 3,
            level: FeatureLevel::LATEST,
            timing: Settings {
                preempt_after_ms: None,
                ..Settings::lan()
            },
            fast_elections: false,
            block_ms: 50,
            delay_ms: 1,
            tolerance: RollbackTolerance::Default,
            anchor_interval_ms: None,
            snapshot_after_bytes: 8 << 20,
            leaf_window: None,
            quota_bytes: 256 << 10,
            capacity_bytes: RefCell::default(),
            retention: None,
            app: None,
            strict_signing: false,
            waived: None,
        }
    }

    /// The settings of `app-compose.yaml`, with blocks of two seconds.
    pub fn shipped() -> Self {
        let timing = Settings {
            ok_wait_ms: 500,
            ..Self::local().timing
        };
        Self {
            timing,
            fast_elections: true,
            block_ms: 2_000,
            ..Self::local()
        }
    }

    /// A deployment that elects through the contract, with the long timeouts that suit that.
    pub fn deployed() -> Self {
        let timing = Settings {
            heartbeat_ms: 1_000,
            suspect_ms: 3_000,
            fail_ms: 6_000,
            ok_wait_ms: 2_000,
            ..Self::local().timing
        };
        Self {
            timing,
            block_ms: 2_000,
            ..Self::local()
        }
    }
}

pub struct World {
    pub config: Config,
    pub chain: Chain,
    pub network: Network,
    pub history: History,
    pub liar: RefCell<Option<Rc<Liar>>>,
    /// The process that was started last for each token, and its disk.
    machines: RefCell<BTreeMap<Token, Machine>>,
    /// Oldest first. After a disk is cloned, a token has two for a while.
    replicas: RefCell<Vec<Rc<Replica>>>,
}

type Machine = (Rc<Process>, Arc<Disk>);

#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    pub violation: Option<(Property, String)>,
    pub elapsed_ms: u64,
    pub revision: i64,
    pub trace: u64,
}

pub fn world() -> Rc<World> {
    WORLD.with_borrow(|it| it.clone().expect("a simulation is running"))
}

/// Starts a cluster and runs a scenario in it, until that ends or a property is violated.
pub fn simulate(
    seed: u64,
    config: impl FnOnce() -> Config + 'static,
    scenario: impl AsyncFnOnce(&World) + 'static,
) -> Outcome {
    let _log = std::env::var("SIMULATION_LOG").map(|filter| {
        let time: fn(&mut Writer) -> std::fmt::Result = |out| write!(out, "{:7}", now_ms());
        let lines = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_timer(time)
            .with_ansi(false);
        tracing::subscriber::set_default(lines.finish())
    });
    let (elapsed_ms, trace) = scheduler::run(seed, async move {
        let config = config();
        tracing::info!("{config:?}");
        let world = Rc::new(World {
            chain: Chain::new(config.nodes, config.block_ms),
            config,
            network: Network::default(),
            history: History::default(),
            liar: RefCell::default(),
            machines: RefCell::default(),
            replicas: RefCell::default(),
        });
        WORLD.set(Some(world.clone()));
        world.network.delay_ms.set(world.config.delay_ms);
        for token in world.tokens() {
            world.start(token, Arc::default());
        }
        world.until_ready().await;
        scenario(&world).await;
        scheduler::stop();
    });
    let history = &WORLD.take().unwrap().history;
    Outcome {
        violation: history.violation.take(),
        elapsed_ms,
        revision: history.revision(),
        trace,
    }
}

impl World {
    pub fn tokens(&self) -> Vec<Token> {
        (1..=self.config.nodes).map(Token).collect()
    }

    /// Starts a process. One that already runs for this token is left running.
    pub fn start(&self, token: Token, disk: Arc<Disk>) {
        tracing::info!("starting node {token}");
        let process = Process::new(tracing::error_span!(parent: None, "node", token = token.0));
        process.run(replica::run(token, process.clone(), disk.clone()));
        self.machines.borrow_mut().insert(token, (process, disk));
    }

    pub fn lies(&self, token: Token) -> bool {
        self.liar
            .borrow()
            .as_ref()
            .is_some_and(|it| it.token == token)
    }

    pub fn add(&self, replica: Rc<Replica>) {
        let mut replicas = self.replicas.borrow_mut();
        replicas.retain(|it| !Rc::ptr_eq(&it.process, &replica.process));
        replicas.push(replica);
    }

    pub fn process(&self, token: Token) -> Rc<Process> {
        self.machines.borrow()[&token].0.clone()
    }

    pub fn copy_disk(&self, token: Token) -> Arc<Disk> {
        self.machines.borrow()[&token].1.image()
    }

    /// Cuts a node's power, and returns its disk.
    pub fn power_off(&self, token: Token) -> Arc<Disk> {
        tracing::info!("node {token} loses power");
        let disk = self.copy_disk(token);
        self.process(token).kill();
        disk
    }

    /// Stops a node as SIGTERM does, and returns its disk.
    pub async fn shut_down(&self, token: Token) -> Arc<Disk> {
        if let Some(replica) = self.replica(token) {
            replica.tell(replica::Input::Stop);
            self.until("the node has stopped", async || replica.process.is_dead())
                .await;
        }
        self.power_off(token)
    }

    pub async fn until_window_opens(&self) {
        let is_open = async || {
            self.replicas()
                .iter()
                .all(|it| it.status().can_elect_without_chain && it.status().round == 0)
        };
        self.until("the window is open", is_open).await;
    }

    pub fn replicas(&self) -> Vec<Rc<Replica>> {
        self.replicas
            .borrow_mut()
            .retain(|it| !it.process.is_dead());
        self.replicas.borrow().clone()
    }

    pub fn replica(&self, token: Token) -> Option<Rc<Replica>> {
        let process = self.process(token);
        self.replicas()
            .into_iter()
            .find(|it| Rc::ptr_eq(&it.process, &process))
    }

    pub fn incarnation(&self, token: Token, incarnation: Incarnation) -> Option<Rc<Replica>> {
        self.replicas()
            .into_iter()
            .find(|it| (it.peer.token, it.peer.incarnation) == (token, incarnation))
    }

    /// The working leader first, or else the contract's.
    pub fn by_role(&self) -> Vec<Token> {
        let working = self
            .replicas()
            .iter()
            .find(|it| it.leads() && it.status().round > 0)
            .map(|it| it.peer.token);
        let (mut tokens, leader) = (self.tokens(), working.or(self.chain.view().leader));
        tokens.sort_by_key(|token| Some(*token) != leader);
        tokens
    }

    pub fn leader(&self) -> Token {
        self.by_role()[0]
    }

    /// The clients' keyspace, as a replica has applied it.
    pub fn keyspace(&self, replica: &Replica) -> Kv {
        replica.store.with_state(|state| match self.config.app {
            None => Kv::clone(&state.get::<Kv>()),
            Some(app) => state.get::<Namespaces>().get(app).clone(),
        })
    }

    pub async fn until(&self, what: &str, mut holds: impl AsyncFnMut() -> bool) {
        let deadline = now_ms() + RECOVERY_MS;
        while !holds().await {
            self.history
                .require(now_ms() < deadline, Property::Progress, || {
                    format!("timed out until {what}")
                });
            sleep_ms(50).await;
        }
    }

    pub fn has_caught_up(&self, token: Token) -> bool {
        self.replica(token)
            .is_some_and(|it| it.status().has_caught_up)
    }

    /// Waits until a write commits through this node.
    pub async fn write_through(&self, token: Token) {
        let client = Client::at(token);
        self.until(&format!("node {token} commits"), async || {
            client.put("probe", 8, 0).await.is_ok()
        })
        .await;
    }

    /// Waits until a write has committed through each running node.
    pub async fn until_ready(&self) {
        for token in self
            .tokens()
            .into_iter()
            .filter(|it| !self.process(*it).is_dead())
        {
            self.write_through(token).await;
        }
    }

    /// Checks that the cluster works, has every acknowledged write, and has one state.
    pub async fn verify(&self) {
        self.until_ready().await;
        self.until("a read succeeds", async || {
            Client::at(self.leader()).read_all(0).await.is_ok()
        })
        .await;
        let applied = || Vec::from_iter(self.replicas().iter().map(|it| it.store.root().0));
        self.until("all have applied the log", async || {
            applied().iter().min() == applied().iter().max()
        })
        .await;
        let encode = |replica: &Rc<Replica>| {
            replica.store.with_state(|state| {
                let (kv, namespaces) = (
                    state.get::<Kv>().snapshot(),
                    state.get::<Namespaces>().snapshot(),
                );
                postcard::to_stdvec(&(state.log.tree.root(), state.log.schedule, kv, namespaces))
                    .unwrap()
            })
        };
        let states = Vec::from_iter(self.replicas().iter().map(encode));
        let are_equal = states.iter().all(|it| *it == states[0]);
        self.history.require(are_equal, Property::Agreement, || {
            "the final states differ".to_owned()
        });
    }
}
