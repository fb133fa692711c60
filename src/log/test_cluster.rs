//! A cluster in one process, with real files and in-memory links. The test plays the contract: it decides who is
//! elected, who is a member, and which incarnations are current.
//!
//! This module is internal to Synod's tests. It is not in their support library, because this crate's unit tests could
//! not use its types from there.
#![allow(clippy::unwrap_used)] // A panic fails the test.

mod entries;
mod files;
mod links;

pub use entries::{key, member_list, member_list_of, start_of};
pub use files::copy;
pub use links::{Links, Post, Tap};

use crate::*;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_wire::{Address, BlockRef, ClusterId, Hash, Incarnation, Term, Token, Wh};
use tempfile::TempDir;
use tokio::time::Instant;

/// The application that a cluster runs. One of its state machines is a counter.
pub trait App: 'static {
    type Machine: StateMachine<Command: Clone, Response: Debug + PartialEq> + Clone + PartialEq;
    /// What a test holds for each node.
    type Replica: Clone + Send + Sync;

    fn application() -> Application;
    fn replica(log: &Log) -> Self::Replica;
    fn handle(replica: &Self::Replica) -> &Handle<Self::Machine>;
    /// An increment by one, in the name of this leader.
    fn up(token: u64) -> Body<Self>;
    fn is_counted(outcome: &Outcome<Response<Self>>) -> bool;
    fn value(machine: &Self::Machine) -> u64;
}

type Body<A> = Proposal<<<A as App>::Machine as StateMachine>::Command>;
type Response<A> = <<A as App>::Machine as StateMachine>::Response;

pub const CLUSTER: ClusterId = ClusterId(Hash([1; 32]));
/// A snapshot is due after at most 200 increments, so every longer test has some.
pub const SNAPSHOT_AFTER: u64 = 16 << 10;
pub const TIMEOUT: Duration = Duration::from_secs(15);

pub struct Node<A: App> {
    pub dir: TempDir,
    pub fence: Arc<Fence>,
    pub engine: A::Replica,
}

impl<A: App> Node<A> {
    fn handle(&self) -> &Handle<A::Machine> {
        A::handle(&self.engine)
    }
}

pub struct World<A: App> {
    pub links: Arc<Links<A>>,
    pub nodes: BTreeMap<u64, Node<A>>,
    pub term: u64,
    pub leader: u64,
    /// The voters in the contract.
    pub seated: BTreeSet<Token>,
    /// Grows with each membership.
    pub block: u64,
    /// The snapshot interval that Genesis sets, in bytes.
    pub snapshot_after: u64,
    /// The feature level that the cluster has from its first term on.
    pub initial_level: FeatureLevel,
}

pub fn settings(token: u64, dir: &Path) -> Settings {
    Settings {
        token: Token(token),
        cluster: CLUSTER,
        wallet: Address([u8::try_from(token).unwrap(); 20]),
        dir: dir.to_owned(),
        heartbeat: Duration::from_millis(50),
        lease: Duration::from_millis(300),
    }
}

/// A copy of the applied state.
pub fn state_of<M: StateMachine + Clone>(replica: &Handle<M>) -> (LogState, M) {
    replica.read_local(|state| (state.log.clone(), M::clone(state)))
}

/// Waits for a condition.
pub async fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

impl<A: App> World<A> {
    pub async fn open(
        settings: Settings,
        fence: Arc<Fence>,
        transport: Arc<dyn Transport>,
    ) -> Result<A::Replica, OpenError> {
        let files = Files::open(
            settings.dir.clone(),
            settings.cluster,
            settings.token,
            A::application(),
        );
        Self::open_on(files.await?, settings, fence, transport).await
    }

    pub async fn open_on(
        files: Files,
        settings: Settings,
        fence: Arc<Fence>,
        transport: Arc<dyn Transport>,
    ) -> Result<A::Replica, OpenError> {
        Ok(A::replica(&files.start(settings, fence, transport).await?))
    }

    /// Three nodes that are members and know of no election.
    pub async fn new() -> Self {
        Self::new_at(FeatureLevel::LATEST).await
    }

    /// As [`Self::new`], for a cluster that will bootstrap at this feature level.
    pub async fn new_at(level: FeatureLevel) -> Self {
        let mut world = Self::asleep();
        world.initial_level = level;
        for token in 1..=3 {
            world
                .start(token, TempDir::new().unwrap(), Mute::Unmuted)
                .await;
        }
        world
    }

    /// A cluster of three members that have not started.
    pub fn asleep() -> Self {
        let links = Links {
            incarnations: Mutex::new((1..=3).map(|token| (token, 1)).collect()),
            ..Links::default()
        };
        Self {
            links: Arc::new(links),
            nodes: BTreeMap::new(),
            term: 0,
            leader: 0,
            seated: (1..=3).map(Token).collect(),
            block: 1,
            snapshot_after: SNAPSHOT_AFTER,
            initial_level: FeatureLevel::LATEST,
        }
    }

    /// A bootstrapped log with Genesis, TermStart and Members, led by node 1.
    pub async fn bootstrapped() -> Self {
        Self::bootstrapped_at(FeatureLevel::LATEST).await
    }

    /// As [`Self::bootstrapped`], at this feature level.
    pub async fn bootstrapped_at(level: FeatureLevel) -> Self {
        let mut world = Self::new_at(level).await;
        world.bootstrap().await;
        world
    }

    /// Node 1 bootstraps the log.
    pub async fn bootstrap(&mut self) {
        self.name(1);
        let members = [Token(1), Token(2), Token(3)];
        self.handle(1).bootstrap(&members).await.unwrap();
        self.win().await;
        self.begin(&members).await;
        for node in self.nodes.values() {
            node.fence
                .update(|s| s.member_lists.see(member_list(1).1, Hash::ZERO, 0));
        }
        assert_eq!(
            self.propose(1, member_list(1).0).await.unwrap().outcome,
            Outcome::Members
        );
    }

    /// The leader writes Genesis, the initial level and the first TermStart, in the same order as a real node.
    pub async fn begin(&self, members: &[Token]) {
        let block = BlockRef {
            number: 1,
            ..BlockRef::default()
        };
        let genesis = Control::Genesis {
            cluster: CLUSTER,
            block,
            members: members.to_vec(),
            initial_credit: Wh(100_000),
            snapshot_after_bytes: self.snapshot_after,
        };
        assert_eq!(
            self.propose(self.leader, genesis).await.unwrap().outcome,
            Outcome::Genesis
        );
        if self.initial_level > FeatureLevel::V1 {
            let raise = Proposal::raise(self.initial_level);
            self.propose(self.leader, raise).await.unwrap();
        }
        assert_eq!(self.term_start().await, Outcome::TermStarted(true));
        assert_eq!(self.handle(self.leader).feature_level(), self.initial_level);
    }

    pub async fn start(&mut self, token: u64, dir: TempDir, mute: Mute) {
        let (fence, post) = self.door(token, mute);
        let engine = Self::open(settings(token, dir.path()), Arc::clone(&fence), post)
            .await
            .unwrap();
        self.enter(token, Node { dir, fence, engine });
    }

    /// The fence and the transport for a node.
    pub fn door(&self, token: u64, mute: Mute) -> (Arc<Fence>, Arc<Post<A>>) {
        let fence = Arc::new(Fence::new(Token(token)));
        fence.update(|s| s.mute = mute);
        let links = Arc::clone(&self.links);
        (fence, Arc::new(Post { from: token, links }))
    }

    /// Connects a node to the others, and tells it the contract's state.
    pub fn enter(&mut self, token: u64, node: Node<A>) {
        let engine = node.engine.clone();
        node.handle()
            .sign_with(Arc::new(key(token)), &[u8::try_from(token).unwrap(); 32]);
        self.links.engines.lock().unwrap().insert(token, engine);
        self.nodes.insert(token, node);
        self.announce();
    }

    pub async fn stop(&mut self, token: u64) -> TempDir {
        let node = self.nodes.remove(&token).unwrap();
        self.links.engines.lock().unwrap().remove(&token);
        assert_eq!(node.handle().unasked_elections(), 0);
        node.handle().close().await;
        node.dir
    }

    /// Restarts a node as recovering, with a new incarnation.
    pub async fn restart(&mut self, token: u64, dir: TempDir) {
        self.register(token);
        self.start(token, dir, Mute::Muted).await;
    }

    /// Registers the next incarnation. As in a real node, each log is told before it can reach that incarnation.
    pub fn register(&self, token: u64) {
        let mut incarnations = self.links.incarnations.lock().unwrap();
        *incarnations.get_mut(&token).unwrap() += 1;
        for node in self.nodes.values() {
            node.handle().readmit(Token(token));
        }
    }

    /// Sets the tap on all links.
    pub fn tap(
        &self,
        tap: impl Fn(u64, u64, &[u8], Option<&[u8]>) -> bool + Send + Sync + 'static,
    ) {
        *self.links.tap.lock().unwrap() = Some(Arc::new(tap));
    }

    /// Tells every fence the contract's state.
    pub fn announce(&self) {
        let incarnations: BTreeMap<Token, Incarnation> = self
            .links
            .incarnations
            .lock()
            .unwrap()
            .iter()
            .map(|(t, i)| (Token(*t), Incarnation(*i)))
            .collect();
        for (token, node) in &self.nodes {
            node.fence.update(|s| {
                s.term = Term(self.term);
                s.leader = (self.leader != 0).then_some(Token(self.leader));
                s.block = 1_000; // Every membership in these tests is from an earlier block.
                s.incarnations = incarnations.clone();
                s.seated = self.seated.clone();
            });
            node.handle()
                .claim((*token == self.leader).then_some((Term(self.term), self.term)));
        }
    }

    /// The contract elects.
    pub fn name(&mut self, leader: u64) {
        self.term += 1;
        self.leader = leader;
        self.announce();
    }

    pub fn engine(&self, token: u64) -> &A::Replica {
        &self.nodes[&token].engine
    }

    fn handle(&self, token: u64) -> &Handle<A::Machine> {
        self.nodes[&token].handle()
    }

    /// The elected node campaigns until it is Raft's leader.
    pub async fn win(&self) {
        let deadline = Instant::now() + TIMEOUT;
        let mut first = true;
        while self.handle(self.leader).status().role != Role::Leader {
            assert!(
                Instant::now() < deadline,
                "{} never won: {:#?}",
                self.leader,
                self.reported()
            );
            if !std::mem::take(&mut first) {
                self.handle(self.leader).campaign().await.unwrap();
            }
            tokio::time::sleep(Duration::from_millis(25)).await;
        }
    }

    pub async fn term_start(&self) -> Outcome<Response<A>> {
        let body = start_of(self.term, self.leader);
        let done = self.propose(self.leader, body).await;
        done.unwrap_or_else(|why| panic!("{why}: {:#?}", self.reported()))
            .outcome
    }

    /// Every node's refusals and Raft status.
    fn reported(&self) -> Vec<(u64, BTreeMap<&'static str, u64>, Status)> {
        let all = self.nodes.iter();
        all.map(|(token, node)| (*token, node.fence.refusals(), node.handle().status()))
            .collect()
    }

    pub async fn elect(&mut self, leader: u64) {
        self.name(leader);
        self.win().await;
        assert_eq!(self.term_start().await, Outcome::TermStarted(true));
    }

    pub async fn propose(
        &self,
        at: u64,
        body: impl Into<Body<A>>,
    ) -> Result<Committed<Response<A>>, ProposeError> {
        self.handle(at).propose(body, TIMEOUT).await
    }

    /// The leader raises the cluster to the highest feature level, and every running node applies that.
    pub async fn raise(&self) {
        let level = self.handle(self.leader).highest_level();
        let raise = Proposal::raise(level);
        let done = self.propose(self.leader, raise).await.unwrap();
        assert_eq!(done.outcome, Outcome::LevelRaised(true));
        for node in self.nodes.values() {
            let is_raised = || node.handle().feature_level() == level;
            eventually("the level is raised", is_raised).await;
        }
    }

    pub async fn count(&self, times: u64) {
        for _ in 0..times {
            let done = self.propose(self.leader, A::up(self.leader)).await.unwrap();
            assert!(A::is_counted(&done.outcome), "{done:?}");
        }
    }

    /// Grows the log quickly with batches of increments. Those that a busy machine leaves unwritten are retried.
    pub async fn grow(&self, by: u64) {
        let (mut left, deadline) = (usize::try_from(by).unwrap(), Instant::now() + TIMEOUT);
        while left > 0 {
            let bodies = vec![A::up(self.leader); left.min(PROPOSE_LEN_MAX)];
            let engine = self.handle(self.leader);
            for done in engine.propose_in_order(bodies, TIMEOUT).await {
                match done {
                    Ok(done) => {
                        assert!(A::is_counted(&done.outcome));
                        left -= 1;
                    }
                    Err(ProposeError::Unavailable { .. }) if Instant::now() < deadline => {}
                    Err(why) => panic!("{why}: {:#?}", self.reported()),
                }
            }
        }
    }

    /// Waits until every running node has the leader's whole state.
    pub async fn agree(&self, value: u64) {
        let leader = state_of(self.handle(self.leader));
        assert_eq!(A::value(&leader.1), value);
        for (token, node) in &self.nodes {
            eventually(
                &format!("node {token} has the state of node {}", self.leader),
                || {
                    // The leader may append an entry of its own meanwhile.
                    let log = state_of(self.handle(self.leader)).0;
                    node.handle()
                        .read_local(|s| *s.log == log && **s == leader.1)
                },
            )
            .await;
        }
    }

    /// Registers a new token, which starts as recovering with an empty disk.
    pub async fn join(&mut self, token: u64) {
        self.links.incarnations.lock().unwrap().insert(token, 1);
        self.start(token, TempDir::new().unwrap(), Mute::Muted)
            .await;
    }

    /// The contract ends a token's registration and seat.
    pub fn leave(&mut self, token: u64) {
        self.links.incarnations.lock().unwrap().remove(&token);
        self.seated.remove(&Token(token));
        self.announce();
    }

    /// Commits a membership that the chain shows to all nodes.
    pub async fn adopt(&mut self, tokens: &[u64]) {
        self.block += 1;
        let (body, hash) = member_list_of(self.block, tokens, 1);
        for node in self.nodes.values() {
            node.fence
                .update(|s| s.member_lists.see(hash, Hash::ZERO, 0));
        }
        let done = self.propose(self.leader, body).await.unwrap();
        assert_eq!(done.outcome, Outcome::Members);
    }

    /// Runs the membership loop until it takes this step. Returns all steps except waits, which depend on timing.
    pub async fn follow(&self, until: MembersStep) -> Vec<MembersStep> {
        let deadline = Instant::now() + TIMEOUT;
        let mut steps = Vec::new();
        while steps.last() != Some(&until) {
            let step = self.step().await;
            let counts = step == until || !matches!(step, MembersStep::Waiting(_));
            if counts && steps.last() != Some(&step) {
                steps.push(step);
            }
            assert!(Instant::now() < deadline, "never {until:?}: {steps:?}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        steps
    }

    /// One step of the leader's loop.
    pub async fn step(&self) -> MembersStep {
        let engine = self.handle(self.leader);
        engine.follow_members(Duration::from_secs(1)).await.unwrap()
    }

    /// How often a node has refused a request for this reason.
    pub fn refused(&self, token: u64, reason: &str) -> u64 {
        let refusals = self.nodes[&token].fence.refusals();
        refusals.get(reason).copied().unwrap_or(0)
    }

    /// The committed voters, as a node knows them.
    pub fn voters(&self, token: u64) -> Vec<u64> {
        let status = self.handle(token).status();
        status.voters.iter().map(|t| t.0).collect()
    }

    pub async fn end(mut self) {
        for token in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.stop(token).await;
        }
    }
}
