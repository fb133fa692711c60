//! One simulated cluster: its settings, its machines, and the steps that scenarios are written in.

use crate::chain::Chain;
use crate::client::Client;
use crate::disk::Disk;
use crate::history::{History, Property};
use crate::liar::Liar;
use crate::network::Network;
use crate::replica::{self, Replica};
use crate::scheduler::{self, Process, now_ms, sleep_ms};
use futures_util::future::join_all;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use synod_election::{Ended, RollbackTolerance, Settings};
use synod_etcd::Retention;
use synod_kv::{Kv, Namespaces};
use synod_log::{FeatureLevel, PendingRepair, SigningRule, StateMachine as _};
use synod_wire::{Address, Incarnation, Token};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::layer::SubscriberExt as _;

/// A cluster without faults has to recover within this time. Candidates back off after failed elections.
const RECOVERY_MS: u64 = 180_000;

thread_local! {
    static WORLD: RefCell<Option<Rc<World>>> = const { RefCell::new(None) };
}

#[derive(Clone, Debug)]
pub struct Config {
    /// The number of founders.
    pub nodes: u64,
    /// The highest feature level that the founders support.
    pub level: FeatureLevel,
    pub timing: Settings,
    pub fast_elections: bool,
    pub block_ms: u64,
    /// The chain makes one block for each transaction and each idle second.
    pub confirmations: u64,
    pub delay_ms: u64,
    pub tolerance: RollbackTolerance,
    pub anchor_interval_ms: Option<u64>,
    /// Whether writes are refused once an entry has been unanchored for two intervals.
    pub anchor_pause: bool,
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
    /// This node's first start finds a damaged log.
    pub starts_damaged: Option<Token>,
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
            confirmations: 0,
            delay_ms: 1,
            tolerance: RollbackTolerance::Default,
            anchor_interval_ms: None,
            anchor_pause: false,
            snapshot_after_bytes: 8 << 20,
            leaf_window: None,
            quota_bytes: 256 << 10,
            capacity_bytes: RefCell::default(),
            retention: None,
            app: None,
            starts_damaged: None,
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
    /// The highest feature level that a node supports from its next start on.
    pub level: Cell<FeatureLevel>,
    /// The nodes whose disks a random fault has made stale or has damaged, until they have caught up.
    pub bad_disks: RefCell<BTreeSet<Token>>,
    /// Each random fault of the network, the machines or the chain holds this for reading. The owners exclude them.
    pub disturbances: tokio::sync::RwLock<()>,
    /// A planted fault: nodes do not tell the election core that damage has cost them entries.
    pub hides_damage: Cell<bool>,
    /// How often the owners had to recover the cluster.
    pub owner_recoveries: Cell<u64>,
    /// The nodes that have been started and not removed.
    members: RefCell<BTreeSet<Token>>,
    /// The process that was started last for each token, and its disk.
    machines: RefCell<BTreeMap<Token, Started>>,
    /// Oldest first. After a disk is cloned, a token has two for a while.
    replicas: RefCell<Vec<Rc<Replica>>>,
    /// The registered processes that repair their logs before they start.
    pub repairing: RefCell<BTreeMap<(Token, Incarnation), Repairing>>,
}

type Repairing = (Rc<Process>, Arc<PendingRepair>);
type Started = (Rc<Process>, Arc<Disk>);

#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    pub violation: Option<(Property, String)>,
    pub elapsed_ms: u64,
    pub revision: i64,
    pub trace: u64,
    pub owner_recoveries: u64,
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
    simulate_bootstrap(seed, config, async move |world| {
        world.until_ready().await;
        scenario(world).await;
    })
}

/// Like [`simulate`], but the scenario begins before the founders have registered.
pub fn simulate_bootstrap(
    seed: u64,
    config: impl FnOnce() -> Config + 'static,
    scenario: impl AsyncFnOnce(&World) + 'static,
) -> Outcome {
    let _log = std::env::var("SIMULATION_LOG").map(|filter| {
        let time: fn(&mut Writer) -> std::fmt::Result = |out| write!(out, "{:7}", now_ms());
        let filter: Targets = filter.parse().expect("SIMULATION_LOG is a log filter");
        let lines = tracing_subscriber::fmt::layer()
            .with_timer(time)
            .with_ansi(false);
        tracing::subscriber::set_default(tracing_subscriber::registry().with(lines).with(filter))
    });
    let (elapsed_ms, trace) = scheduler::run(seed, async move {
        let config = config();
        tracing::info!("{config:?}");
        let world = Rc::new(World {
            chain: Chain::new(config.nodes, config.block_ms),
            level: config.level.into(),
            bad_disks: RefCell::default(),
            disturbances: tokio::sync::RwLock::default(),
            hides_damage: Cell::default(),
            owner_recoveries: Cell::default(),
            members: RefCell::default(),
            config,
            network: Network::default(),
            history: History::default(),
            liar: RefCell::default(),
            machines: RefCell::default(),
            replicas: RefCell::default(),
            repairing: RefCell::default(),
        });
        WORLD.set(Some(world.clone()));
        world.network.delay_ms.set(world.config.delay_ms);
        for token in (1..=world.config.nodes).map(Token) {
            let disk = Arc::<Disk>::default();
            if world.config.starts_damaged == Some(token) {
                // A segment without a manifest.
                disk.file("segment.00000001");
                disk.marks.lock().unwrap().was_damaged = true;
            }
            world.start(token, disk);
        }
        scenario(&world).await;
        scheduler::stop();
    });
    let world = WORLD.take().unwrap();
    Outcome {
        violation: world.history.violation.take(),
        elapsed_ms,
        revision: world.history.revision(),
        trace,
        owner_recoveries: world.owner_recoveries.get(),
    }
}

impl World {
    /// The members, running or not.
    pub fn tokens(&self) -> Vec<Token> {
        self.members.borrow().iter().copied().collect()
    }

    /// The members and the former members.
    pub fn machines(&self) -> Vec<Token> {
        self.machines.borrow().keys().copied().collect()
    }

    /// Starts a process, which registers. One that already runs for this token is left running.
    pub fn start(&self, token: Token, disk: Arc<Disk>) {
        self.members.borrow_mut().insert(token);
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

    pub fn disk(&self, token: Token) -> Arc<Disk> {
        self.machines.borrow()[&token].1.clone()
    }

    pub fn copy_disk(&self, token: Token) -> Arc<Disk> {
        self.disk(token).image()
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
            replica.stop();
            self.until_ended(&replica).await;
        }
        self.power_off(token)
    }

    /// Stops all members at the same moment, and returns their disks.
    pub async fn shut_down_all(&self) -> Vec<(Token, Arc<Disk>)> {
        let stops = self.tokens().into_iter();
        join_all(stops.map(async |token| (token, self.shut_down(token).await))).await
    }

    /// Restarts a node cleanly.
    pub async fn restart(&self, token: Token) {
        self.start(token, self.shut_down(token).await);
    }

    /// Starts a new member with an empty disk.
    pub fn join(&self) -> Token {
        let token = Token(self.machines().len() as u64 + 1);
        self.start(token, Arc::default());
        token
    }

    /// The owners sell or deactivate these tokens at the same moment. The nodes are not told.
    pub async fn remove(&self, tokens: &[Token]) {
        let mut contract = self.chain.mine().await;
        // A reorganisation could otherwise bring back a leader that is no member.
        self.chain.revertible.set(None);
        for token in tokens {
            tracing::info!("node {token} is removed");
            contract.deactivate(now_ms(), *token);
            self.members.borrow_mut().remove(token);
        }
    }

    /// Takes the steps of `POST /leave`, and returns how the process ended.
    pub async fn leave(&self, token: Token) -> Option<Ended> {
        let replica = self.replica(token).unwrap();
        replica.begin_leaving();
        for _ in 0..25 {
            sleep_ms(200).await;
            let log = replica.store.status();
            if log.committed >= log.position.index {
                break;
            }
        }
        self.remove(&[token]).await;
        let is_released = async || replica.machine.state().is_released || replica.process.is_dead();
        self.until("the log has released the node", is_released)
            .await;
        replica.stop();
        self.until_ended(&replica).await
    }

    /// Returns why the process has exited, or `None` if it was killed.
    pub async fn until_ended(&self, replica: &Replica) -> Option<Ended> {
        self.until("the node has stopped", async || replica.process.is_dead())
            .await;
        replica.machine.state().ended.clone()
    }

    /// Waits until the leader's Raft voters and the contract's seats are exactly the members.
    pub async fn until_members_vote(&self) {
        let all_vote = async || {
            let (view, members) = (self.chain.view(), self.members.borrow());
            let seated = view.members.iter().filter(|it| it.seated);
            let leader = self.replica(self.leader());
            seated.map(|it| it.token).eq(members.iter().copied())
                && leader.is_some_and(|it| it.store.status().needed == *members)
        };
        self.until("the members are the voters", all_vote).await;
    }

    pub async fn until_window_opens(&self) {
        let is_open = async || {
            self.running_members()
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

    /// The replicas, without those that have been removed.
    pub fn running_members(&self) -> Vec<Rc<Replica>> {
        let mut replicas = self.replicas();
        replicas.retain(|it| self.members.borrow().contains(&it.peer.token));
        replicas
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

    /// Writes until every running node has compacted the entries that exist now, and the next one.
    pub async fn compact_logs(&self) {
        let next = self.replica(self.leader()).unwrap().store.status().appended + 1;
        let is_compacted = async || {
            drop(Client::at(self.leader()).put("key", 500, 0).await);
            let replicas = self.replicas();
            replicas.iter().all(|it| it.store.status().begins > next)
        };
        self.until("the logs are compacted", is_compacted).await;
    }

    /// Checks that the cluster works, has every acknowledged write, and has one state.
    pub async fn verify(&self) {
        self.until_ready().await;
        self.until("a read succeeds", async || {
            Client::at(self.leader()).read_all(0).await.is_ok()
        })
        .await;
        let applied = || Vec::from_iter(self.running_members().iter().map(|it| it.store.root().0));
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
        let states = Vec::from_iter(self.running_members().iter().map(encode));
        let are_equal = states.iter().all(|it| *it == states[0]);
        self.history.require(are_equal, Property::Agreement, || {
            "the final states differ".to_owned()
        });
    }
}
