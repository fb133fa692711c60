//! Runs Raft. This is the only module that uses openraft.
//!
//! Raft never starts an election by itself, never resumes leadership after a restart, and accepts writes only while
//! the fence says that the contract has elected this node.
//!
//! Public methods that call into openraft return boxed futures. The body of an `async fn` would be compiled again in
//! every crate that awaits it, together with the generic code of openraft that it uses.

mod apply;
mod archive;
mod audit;
mod backfill;
mod barrier;
mod batcher;
mod changes;
mod compaction;
mod contradictions;
mod cosign;
mod damage;
mod divergence;
mod election;
mod error;
mod extra_vote;
mod features;
mod health;
mod in_order;
mod inbound;
mod install;
mod invariants;
mod lease;
mod log_store;
mod member_list_check;
mod membership;
mod messages;
mod network;
mod no_confidence;
mod operations;
mod pacing;
mod past_root;
mod peers;
mod pins;
mod proof_file;
mod propose;
mod pruning;
mod reads;
pub(crate) mod repair;
mod restriction;
mod rounds;
mod scrub;
mod signer;
#[cfg(all(feature = "simulation", debug_assertions))]
mod simulated;
mod snapshot_signatures;
mod status;
mod strict;
#[cfg(test)]
mod tests;
mod types;
mod upgrade;

#[cfg(test)]
pub(crate) use batcher::WAITING_BYTES_MAX;
pub use batcher::{Batchable, Recalled, Reservation, Screened, WAITING_LEN_MAX, Writer};
pub(crate) use batcher::{StartBatcher, start_batcher};
pub use changes::Changes;
pub use cosign::{CheckpointError, CheckpointStats};
pub(crate) use damage::Repaired;
pub use error::{LogError, ProposeError};
pub use extra_vote::ExtraVote;
pub use features::Support;
pub use membership::MembersStep;
pub use network::{Transport, TransportError};
pub use propose::{Committed, PROPOSE_LEN_MAX};
pub use status::{Role, Status};
#[cfg(all(feature = "simulation", debug_assertions))]
pub use strict::Rule as SigningRule;
pub use upgrade::RaiseError;

use crate::backup::{Backup, RestoredLog};
use crate::fencing::{Fence, Mute};
use crate::format::level::FeatureLevel;
use crate::format::snapshot::Decoded;
use crate::format::types::LogId;
use crate::machines::{State, View};
use crate::merkle::leaves::NoProof;
use crate::merkle::proof::Proof;
use crate::merkle::roots::Difference;
use crate::runtime;
use crate::snapshot::Snapshots;
use crate::state::LogState;
use crate::storage::disk::Owner;
use crate::storage::{LogStore, OpenError};
use crate::util::{lock, millis, read};
use apply::Applier;
use futures_util::future::BoxFuture;
use log_store::RaftStore;
use network::{Network, Outbound};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Config, Raft, RaftMetrics, SnapshotPolicy, StepDownPolicy};
use peers::TIMEOUT_MAX;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use synod_wire::{Address, ClusterId, Hash, Token};
use tokio::sync::{Semaphore, watch};
use tokio::time::Instant;
use types::Types;

/// The settings of a log.
#[derive(Clone, Debug)]
pub struct Settings {
    /// This node's token.
    pub token: Token,
    /// The cluster that the log belongs to.
    pub cluster: ClusterId,
    /// This node's wallet, which a batch may name as its author.
    pub wallet: Address,
    /// The log's directory, which is created if it is missing.
    pub dir: PathBuf,
    /// Interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// A follower refuses votes for this long after an append. A leader accepts writes for this long, plus the measured
    /// round trip, after a quorum has acknowledged it.
    pub lease: Duration,
}

/// A running replicated log. Clones refer to the same log.
#[derive(Clone)]
pub struct Log(Arc<Inner>);

pub(crate) struct Inner {
    token: Token,
    cluster: ClusterId,
    raft: Raft<Types, Applier>,
    out: Arc<Outbound>,
    last_append: Mutex<Option<Instant>>,
    /// As [`Status::asked_age_ms`].
    last_asked: Mutex<Option<Instant>>,
    lease: lease::Lease,
    /// Appends with entries are checked one at a time, in the order of their arrival.
    append_order: tokio::sync::Mutex<Option<inbound::Appending>>,
    /// Held while entries are handed to Raft, so that log order is time order.
    stamp: tokio::sync::Mutex<propose::Stamp>,
    batchers: BTreeMap<Option<u8>, Box<dyn batcher::Queue>>,
    /// Permits for writes that are on their way to the leader.
    forwarding: Semaphore,
    unsent_results: batcher::UnsentResults,
    levels: features::Levels,
    confirmations: reads::Confirmations,
    keys: Mutex<Option<Arc<signer::Keys>>>,
    on_message: OnceLock<messages::Handler>,
    before_membership_step: OnceLock<membership::Hook>,
    reports: Mutex<Vec<(crate::Peer, Vec<u8>)>>,
    /// No file holds an entry up to this index.
    erased: watch::Sender<u64>,
    collector: cosign::Collector,
    /// `None` without strict signing.
    strict: Mutex<Option<strict::Strict>>,
    oversight: no_confidence::Oversight,
    divergence: Mutex<divergence::Divergence>,
    pruning: pruning::Pruning,
    scrubber: scrub::Scrubber,
    repair: damage::Repair,
    /// The snapshot that is being received.
    incoming: Arc<tokio::sync::Mutex<install::Incoming>>,
    closed: watch::Sender<bool>,
}

impl Log {
    pub(crate) async fn start(
        (store, snapshots, restored): (LogStore, Arc<Snapshots>, Option<Decoded<State>>),
        schema: State,
        batchers: BTreeMap<Option<u8>, StartBatcher>,
        settings: Settings,
        fence: Arc<Fence>,
        transport: Arc<dyn Transport>,
    ) -> Result<Self, OpenError> {
        let refused = |e: &dyn std::fmt::Display| OpenError::Engine(e.to_string());
        let config = Arc::new(config(&settings).validate().map_err(|e| refused(&e))?);
        fence.update(|state| state.lease_ms = millis(settings.lease));
        let applier = resume(&store, &snapshots, restored, schema).await?;
        let out = Arc::new(Outbound {
            transport,
            fence,
            store: store.clone(),
            snapshots,
            applied: Arc::clone(&applier.shared),
            leadership: Mutex::default(),
            fault: Mutex::default(),
            confidence: Mutex::default(),
            asked_until: Mutex::default(),
            unasked: 0.into(),
            round: Mutex::default(),
            barrier: barrier::Barrier::default(),
            votes: extra_vote::Votes::default(),
            restriction: restriction::Restriction::default(),
            accepted_transfers: Arc::default(),
            peers: peers::Peers::default(),
            heartbeat: settings.heartbeat.max(Duration::from_millis(1)),
            lease: settings.lease,
            readmitting: Mutex::default(),
            pins: pins::Pins::default(),
            seated_match: Default::default(),
            is_at_latest_level: false.into(),
            delays_notice: false.into(),
        });
        let network = Network(Arc::clone(&out));
        let raft = Raft::new(settings.token.0, config, network, RaftStore(store), applier).await;
        let raft = raft.map_err(|e| refused(&e))?;
        let inner = Arc::new_cyclic(|weak| Inner {
            token: settings.token,
            cluster: settings.cluster,
            raft,
            out,
            last_append: Mutex::default(),
            last_asked: Mutex::default(),
            lease: lease::Lease::default(),
            append_order: tokio::sync::Mutex::default(),
            stamp: tokio::sync::Mutex::default(),
            batchers: batcher::start_all(batchers, weak, settings.wallet),
            forwarding: Semaphore::new(batcher::FORWARDED_MAX),
            unsent_results: batcher::UnsentResults::default(),
            levels: features::Levels::default(),
            confirmations: reads::Confirmations::default(),
            keys: Mutex::default(),
            on_message: OnceLock::new(),
            before_membership_step: OnceLock::new(),
            reports: Mutex::default(),
            erased: watch::Sender::default(),
            collector: cosign::Collector::default(),
            strict: Mutex::default(),
            oversight: no_confidence::Oversight::default(),
            divergence: Mutex::default(),
            pruning: pruning::Pruning::default(),
            scrubber: scrub::Scrubber::default(),
            repair: damage::Repair::default(),
            incoming: Arc::default(),
            closed: watch::Sender::default(),
        });
        inner.spawn_tasks();
        Ok(Self(inner))
    }

    /// Reads the applied state. No entry is applied while `look` runs.
    pub fn with_state<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        look(&read(&self.0.out.applied.state))
    }

    /// The cluster's feature level, as far as this node has applied the log.
    pub fn feature_level(&self) -> FeatureLevel {
        self.0.out.level()
    }

    /// The contract's term as far as this node has applied the log, or 0. It takes no lock.
    pub fn applied_term(&self) -> u64 {
        self.0.out.applied.term.load(Ordering::Acquire)
    }

    pub(crate) fn ensure_level(&self, needed: FeatureLevel) -> Result<(), String> {
        match self.feature_level() {
            level if level >= needed => Ok(()),
            level => Err(format!(
                "this write needs feature level {needed}, but the cluster is at level {level}. Run `synod upgrade`"
            )),
        }
    }

    /// Captures the applied state for a backup. The schedule of the replicated snapshots does not change.
    pub(crate) async fn snapshot_view(&self) -> Result<View, LogError> {
        let raft = &self.0.raft;
        let view = raft.with_state_machine(|applier| Box::pin(applier.view()));
        let view = view.await.map_err(error::stopped)?;
        view.map_err(error::stopped)
    }

    /// Captures the applied state. Call [`Self::read_barrier`] first to include every acknowledged write.
    pub fn backup(&self) -> BoxFuture<'_, Result<Backup, LogError>> {
        Box::pin(async {
            let (view, snapshots) = (self.snapshot_view().await?, self.0.out.snapshots.clone());
            Ok(Backup { view, snapshots })
        })
    }

    /// Builds a log from the content of a [`Backup`], beside this log's directory `dir`. Bad content is reported as
    /// `InvalidData`. Call it on a blocking thread of the runtime, and only once at a time.
    pub fn restore(&self, dir: &Path, input: &mut dyn io::Read) -> io::Result<RestoredLog> {
        let schema = &self.0.out.applied.schema;
        let owner = Owner {
            cluster: self.0.cluster,
            token: self.0.token,
            layout: schema.layout(),
            highest: schema.highest_level(),
        };
        RestoredLog::build(dir, &owner, schema, input)
    }

    /// The applied index, and the Merkle root at that index.
    pub fn root(&self) -> (u64, Hash) {
        self.with_state(|state| (state.log.applied_index, state.log.tree.root()))
    }

    /// Proves that an entry is included under [`Log::root`]. A process's first proof reads all unpruned leaves.
    pub async fn prove(&self, index: u64) -> Result<Proof, NoProof> {
        let ((size, root), snapshots) = (self.root(), Arc::clone(&self.0.out.snapshots));
        let proving = runtime::spawn_blocking(move || snapshots.leaves.prove(index, size, root));
        let proven = proving.await;
        proven.unwrap_or_else(|why| Err(NoProof::Disk(why.to_string())))
    }

    /// Compares a member's Merkle root with this node's. If this node differs from the majority, its log stops.
    pub fn compare(&self, from: Token, index: u64, root: Hash) -> Option<Difference> {
        let voters = self.status().voters;
        if !voters.contains(&from) || self.fault().is_some() {
            return None;
        }
        self.0.pruning.hear(from, index, &voters);
        let difference = lock(&self.0.out.applied.roots).hear(from, index, root, &voters);
        if let Some(Difference::Ours(index) | Difference::Theirs(_, index)) = difference {
            self.0.suspect_fork(index);
        }
        if let Some(Difference::Ours(index)) = difference {
            self.0.stop_taking_part(format!(
                "this node's log differs from the majority's at entry {index}. Stop this node, move the folder `log` out of its data directory, and start it again. Keep that folder: it may hold writes that the other nodes lack"
            ));
        }
        difference
    }

    /// Why this log has stopped taking part. Its applied state may be wrong.
    pub fn fault(&self) -> Option<String> {
        lock(&self.0.out.fault).clone()
    }

    /// Tells a leader that a member has a new incarnation, whose disk may lack acknowledged entries. Its next conflict
    /// is then repaired instead of treated as a fault. Call it before the incarnation is reachable.
    pub fn readmit(&self, token: Token) {
        let (raft, out) = (self.0.raft.clone(), Arc::clone(&self.0.out));
        lock(&out.readmitting).push(token);
        runtime::spawn(async move {
            // This fails harmlessly if this node does not lead, or the member is neither a voter nor a learner.
            if let Ok(Err(why)) = raft.trigger().allow_next_revert(&token.0, true).await {
                tracing::debug!(%token, %why, "no replication to allow a revert for");
            }
            let mut readmitting = lock(&out.readmitting);
            if let Some(at) = readmitting.iter().position(|each| *each == token) {
                readmitting.swap_remove(at);
            }
        });
    }

    /// The number of vote requests that were blocked because no bootstrap or campaign caused them. It must stay 0.
    pub fn unasked_elections(&self) -> u64 {
        self.0.out.unasked.load(Ordering::Relaxed)
    }

    /// The number of syncs since the log was opened. Entries that arrive together share one.
    pub fn flushes(&self) -> u64 {
        self.0.out.store.flushes()
    }

    /// The number of entries that are not durable yet.
    pub fn entries_unsynced(&self) -> u64 {
        self.0.out.store.unsynced()
    }

    /// Stops Raft, flushes the log and releases its file.
    pub fn close(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            self.claim(None);
            self.0.out.store.space().give_up();
            self.0.closed.send_replace(true);
            if let Err(why) = self.0.raft.shutdown().await {
                tracing::warn!(%why, "Raft did not shut down cleanly");
            }
            self.0.stop_receiving().await;
            self.0.out.snapshots.queue.clear();
            self.0.out.snapshots.idle().await;
            lock(&self.0.out.snapshots.signatures).release();
            self.0.out.snapshots.operations.flush();
            self.0.out.snapshots.operations.idle().await;
            let snapshots = Arc::clone(&self.0.out.snapshots);
            // A panic there is already in the log output.
            let _ = runtime::spawn_blocking(move || snapshots.archive.close()).await;
            self.0.out.store.close().await;
            self.0.store_repair_request().await;
        })
    }
}

/// Continues from the newest snapshot on disk.
async fn resume(
    store: &LogStore,
    snapshots: &Arc<Snapshots>,
    restored: Option<Decoded<State>>,
    schema: State,
) -> Result<Applier, OpenError> {
    let refused = |e: &dyn std::fmt::Display| OpenError::Engine(e.to_string());
    if let Some(restored) = &restored {
        // A leader's snapshot can reach the disk before the entry that raised the level.
        let marked = store.record_level(restored.state.log.level).await;
        marked.map_err(|e| refused(&e))?;
    }
    if let Some((last, hash)) = snapshots.last() {
        let resumed = store.go_on_from(last, hash).await;
        resumed.map_err(|e| refused(&e))?;
    }
    // Until here, a full disk is an error for the caller.
    store.space().be_patient();
    let mut applier = Applier::new(schema, store.clone(), Arc::clone(snapshots));
    if let Some(restored) = restored {
        applier.adopt(restored);
    }
    Ok(applier)
}

fn config(settings: &Settings) -> Config {
    // openraft also uses these three as hard limits on requests. They exceed the timeouts in `peers`, and `lease`
    // applies the configured heartbeat and lease.
    let request_max = millis(TIMEOUT_MAX + Duration::from_secs(1));
    let lease = millis(settings.lease).saturating_add(2 * request_max);
    Config {
        cluster_name: settings.cluster.to_string(),
        heartbeat_interval: request_max,
        election_timeout_min: lease - 1,
        election_timeout_max: lease,
        snapshot_policy: SnapshotPolicy::Never,
        // The contract decides who campaigns.
        enable_elect: false,
        // A restarted leader must not campaign by itself.
        enable_leader_restore: Some(false),
        // Stepping down would change the leader without the contract.
        removed_leader_step_down: StepDownPolicy::Never,
        // `Log::readmit` allows this for one member at a time.
        allow_log_reversion: Some(false),
        max_payload_entries: 256,
        // `compaction` decides what is purged.
        max_in_snapshot_log_to_keep: u64::MAX,
        ..Config::default()
    }
}

impl Inner {
    /// Each task ends when the log is closed or dropped.
    fn spawn_tasks(self: &Arc<Self>) {
        let weak = || Arc::downgrade(self);
        runtime::spawn(compaction::run(weak()));
        let ticks = self.lease.ticks.subscribe();
        runtime::spawn(lease::send_heartbeats(weak(), self.out.heartbeat, ticks));
        runtime::spawn(install::expire_partials(weak()));
        runtime::spawn(backfill::serve(weak()));
        runtime::spawn(reads::confirm_all(
            weak(),
            self.confirmations.wake.subscribe(),
        ));
        runtime::spawn(cosign::collect(weak()));
        runtime::spawn(no_confidence::run(weak()));
        runtime::spawn(snapshot_signatures::collect(weak()));
        self.archive().started();
        runtime::spawn(archive::maintain(weak()));
        runtime::spawn(scrub::run(weak()));
        runtime::spawn(repair::run(weak()));
    }

    /// The highest id known to be committed, whether or not it is applied.
    fn committed(&self) -> Option<LogId> {
        let known = self.raft.metrics().borrow_watched().local_committed;
        known.map(LogId::from).max(self.out.store.committed())
    }

    /// Succeeds if the contract has elected this node, and it has claimed that term and is able to lead.
    fn ensure_elected(&self) -> Result<(), LogError> {
        let claimed = lock(&self.out.leadership).map(|(term, _)| term);
        // Raft grants its own vote without passing the fence, so a recovering node must not even ask.
        let may_vote = self.out.fence.read(|state| state.mute != Mute::Muted);
        let has_space = self.out.store.space().full().is_none();
        if may_vote && has_space && claimed.is_some() && claimed == self.out.fence.leadership() {
            Ok(())
        } else {
            Err(LogError::NotLeading)
        }
    }

    fn stop_taking_part(&self, why: String) {
        lock(&self.out.fault).get_or_insert(why);
        *lock(&self.out.leadership) = None;
        self.out.applied.events.send_replace(());
    }

    fn log_state<R>(&self, look: impl FnOnce(&LogState) -> R) -> R {
        look(&read(&self.out.applied.state).log)
    }

    fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }
}
