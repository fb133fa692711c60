//! The released `Engine`, as a facade over [`Replica`].

use super::application;
use super::entry::Body;
use super::state::{Outcome, State};
use crate::increment::{Add, Added};
use crate::replica::Replica;
use crate::state::Counter;
use std::ops::Deref;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use synod_log::{
    Difference, Fence, LogError, MembersStep, NoProof, OpenError, Peer, Proof, ProposeError,
    Settings, Status, Transport,
};
use synod_wire::{ClusterId, Hash, Term, Token, TraceContext};

/// The open files of a log that runs the built-in application.
pub struct Files(synod_log::Files);

impl Files {
    /// As [`synod_log::Files::open`].
    pub async fn open(dir: PathBuf, cluster: ClusterId, token: Token) -> Result<Self, OpenError> {
        synod_log::Files::open(dir, cluster, token, application())
            .await
            .map(Self)
    }
}

/// A written entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its index.
    pub index: u64,
    /// What applying it did.
    pub outcome: Outcome,
}

/// The replicated log with the built-in application.
#[derive(Clone)]
pub struct Engine(Replica);

impl From<Replica> for Engine {
    fn from(replica: Replica) -> Self {
        Self(replica)
    }
}

impl From<Engine> for Replica {
    fn from(engine: Engine) -> Self {
        engine.0
    }
}

impl Deref for Engine {
    type Target = Replica;

    fn deref(&self) -> &Replica {
        &self.0
    }
}

impl Engine {
    /// Opens the files and starts the log.
    pub async fn open(
        settings: Settings,
        gate: Arc<Fence>,
        courier: Arc<dyn Transport>,
    ) -> Result<Self, OpenError> {
        let files = Files::open(settings.dir.clone(), settings.cluster, settings.token).await?;
        Self::on(files, settings, gate, courier).await
    }

    /// As [`synod_log::Files::start`].
    pub async fn on(
        files: Files,
        settings: Settings,
        gate: Arc<Fence>,
        courier: Arc<dyn Transport>,
    ) -> Result<Self, OpenError> {
        let log = files.0.start(settings, gate, courier).await?;
        Ok(Self(Replica::new(&log)))
    }

    /// Looks at a copy of the whole state. [`synod_log::Handle::read_local`] makes no copy.
    pub fn with_state<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        look(
            &self
                .0
                .read_local(|state| State::join(state.log.clone(), Counter::clone(state))),
        )
    }

    /// As [`synod_log::Handle::propose`].
    pub async fn propose(&self, body: Body, deadline: Duration) -> Result<Committed, ProposeError> {
        let mut results = self.propose_in_order(vec![body], deadline).await;
        results.pop().expect("one entry has one result")
    }

    /// As [`synod_log::Handle::propose_in_order`].
    pub async fn propose_in_order(
        &self,
        bodies: Vec<Body>,
        deadline: Duration,
    ) -> Vec<Result<Committed, ProposeError>> {
        let proposals = bodies.into_iter().map(Into::into).collect();
        let results = self.0.propose_in_order(proposals, deadline).await;
        let released = |done: synod_log::Committed<_>| Committed {
            index: done.index,
            outcome: Outcome::of(done.index, done.outcome),
        };
        results
            .into_iter()
            .map(|result| result.map(released))
            .collect()
    }

    /// Increments on the leader.
    pub async fn add(&self, add: Add, deadline: Duration) -> Result<Added, ProposeError> {
        self.0.increments().submit_as_leader(add, deadline).await
    }

    /// Increments on any node.
    pub async fn forward(&self, add: Add, deadline: Duration) -> Result<Added, ProposeError> {
        self.forward_traced(add, None, deadline).await
    }

    /// Increments on any node, with a trace context.
    pub async fn forward_traced(
        &self,
        add: Add,
        traced: Option<TraceContext>,
        deadline: Duration,
    ) -> Result<Added, ProposeError> {
        self.0.increments().submit(add, traced, deadline).await
    }

    /// The number of queued increments.
    pub fn increments_waiting(&self) -> u64 {
        self.0.increments().waiting()
    }

    /// As [`synod_log::Log::status`].
    pub fn view(&self) -> Status {
        self.0.status()
    }

    /// As [`synod_log::Log::bootstrap`].
    pub async fn birth(&self, members: &[Token]) -> Result<(), LogError> {
        self.0.bootstrap(members).await
    }

    /// As [`synod_log::Log::campaign`].
    pub async fn seek(&self) -> Result<(), LogError> {
        self.0.campaign().await
    }

    /// As [`synod_log::Log::claim`].
    pub fn claim(&self, office: Option<(Term, u64)>) {
        self.0.claim(office);
    }

    /// As [`synod_log::Log::root`].
    pub fn root(&self) -> (u64, Hash) {
        self.0.root()
    }

    /// As [`synod_log::Log::compare`].
    pub fn compare(&self, from: Token, index: u64, root: Hash) -> Option<Difference> {
        self.0.compare(from, index, root)
    }

    /// As [`synod_log::Log::fault`].
    pub fn fault(&self) -> Option<String> {
        self.0.fault()
    }

    /// As [`synod_log::Log::serve`].
    pub async fn answer(&self, from: Peer, request: &[u8]) -> Vec<u8> {
        self.0.serve(from, request).await
    }

    /// As [`synod_log::Log::readmit`].
    pub fn readmit(&self, token: Token) {
        self.0.readmit(token);
    }

    /// As [`synod_log::Log::unasked_elections`].
    pub fn unasked_elections(&self) -> u64 {
        self.0.unasked_elections()
    }

    /// As [`synod_log::Log::flushes`].
    pub fn flushes(&self) -> u64 {
        self.0.flushes()
    }

    /// As [`synod_log::Log::close`].
    pub async fn close(&self) {
        self.0.close().await;
    }

    /// As [`synod_log::Log::prove`].
    pub async fn prove(&self, index: u64) -> Result<Proof, NoProof> {
        self.0.prove(index).await
    }

    /// As [`synod_log::Log::follow_members`].
    pub async fn follow_members(&self, deadline: Duration) -> Result<MembersStep, LogError> {
        self.0.follow_members(deadline).await
    }

    /// As [`synod_log::Log::entries_unsynced`].
    pub fn entries_unsynced(&self) -> u64 {
        self.0.entries_unsynced()
    }

    /// As [`synod_log::Log::read_barrier`].
    pub async fn catch_up(
        &self,
        traced: Option<TraceContext>,
        deadline: Duration,
    ) -> Result<u64, ProposeError> {
        self.0.read_barrier(traced, deadline).await
    }

    /// As [`synod_log::Log::wait_applied`].
    pub async fn applied(&self, index: u64, deadline: Duration) -> Result<u64, ProposeError> {
        self.0.wait_applied(index, deadline).await
    }
}
