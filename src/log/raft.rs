//! What the node holds of the replicated log. The engine never campaigns on its own, never takes an office back
//! after a restart and writes only while the gate says that this node holds the office.

use crate::backfill;
use crate::barrier::Barrier;
use crate::clerk::{self, WAITING_LEN_MAX, Waiting};
use crate::compaction::Compaction;
use crate::disk::OpenError;
use crate::files::Files;
use crate::gate::{Gate, Mute, Peer, lock};
use crate::install::Incoming;
use crate::lease;
use crate::machine::{Machine, Shown, read};
use crate::network::{Courier, Outbound, Wires};
use crate::peers::{Peers, TIMEOUT_MAX};
use crate::propose::Stamp;
use crate::raft::{LogId, Raft, RaftEntry, Types, Vote, Voters};
use crate::reads::Confirmations;
use crate::roots::{Difference, Roots};
use crate::snapshot::Snapshots;
use crate::state::State;
use crate::view::{Sight, View, millis};
use openraft::entry::RaftEntry as _;
use openraft::errors::{InitializeError, RaftError};
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse};
use openraft::{Config, EmptyNode, SnapshotPolicy, StepDownPolicy};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use synod_wire::{Address, ClusterId, Hash, Term, Token};
use tokio::sync::{mpsc, watch};

/// How to open a log.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Whose log.
    pub token: Token,
    /// Of which cluster.
    pub cluster: ClusterId,
    /// Our wallet: the author of our increments.
    pub wallet: Address,
    /// The directory; made when missing.
    pub dir: PathBuf,
    /// Interval between a leader's heartbeats.
    pub heartbeat: Duration,
    /// A follower refuses votes for this long after an append. A leader accepts writes for this long, plus the measured
    /// round trip, after a quorum has acknowledged it.
    pub lease: Duration,
}

/// The engine cannot do that.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EngineError {
    /// Only the node that the highest known term names may do this, after it claimed the office.
    #[error("this node is not the elected leader, so it cannot bootstrap a log or request votes")]
    NotInOffice,
    /// There is a log, or a vote.
    #[error("the log is already bootstrapped: {0}")]
    AlreadyBorn(String),
    /// A voter set without us.
    #[error("the first voter set must contain this node")]
    NotAMember,
    /// It takes no part any more.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
}

/// The replicated log. Clones are one engine.
#[derive(Clone)]
pub struct Engine(pub(crate) Arc<Inner>);

pub(crate) struct Inner {
    pub token: Token,
    pub cluster: ClusterId,
    pub raft: Raft,
    pub out: Arc<Outbound>,
    pub last_append: Mutex<Option<Instant>>,
    /// As [`View::asked_age_ms`].
    pub last_asked: Mutex<Option<Instant>>,
    /// When the last append of the current Raft leader arrived.
    pub lease_renewed: Mutex<Option<Instant>>,
    /// An election lasts at most this long.
    campaign: Duration,
    /// Who answered within this time is there.
    pub lease: Duration,
    /// Held while an entry is handed over, so that log order is time order.
    pub stamp: tokio::sync::Mutex<Stamp>,
    pub applied: watch::Receiver<u64>,
    /// Increments that wait for an entry.
    pub adds: mpsc::Sender<Waiting>,
    pub confirmations: Confirmations,
    pub snapshots: Arc<Snapshots>,
    /// A snapshot that is on its way to us.
    pub incoming: Mutex<Option<Incoming>>,
    roots: Arc<Mutex<Roots>>,
    pub closed: watch::Sender<bool>,
}

impl Engine {
    /// Opens the newest snapshot and the log behind it, applies that up to the saved commit index and waits for appends. Leads nobody.
    pub async fn open(
        settings: Settings,
        gate: Arc<Gate>,
        courier: Arc<dyn Courier>,
    ) -> Result<Self, OpenError> {
        let files = Files::open(settings.dir.clone(), settings.cluster, settings.token).await?;
        Self::on(files, settings, gate, courier).await
    }

    /// The same on files that are open.
    pub async fn on(
        files: Files,
        settings: Settings,
        gate: Arc<Gate>,
        courier: Arc<dyn Courier>,
    ) -> Result<Self, OpenError> {
        let refused = |e: &dyn std::fmt::Display| OpenError::Engine(e.to_string());
        let config = Arc::new(config(&settings).validate().map_err(|e| refused(&e))?);
        gate.update(|standing| standing.lease_ms = millis(settings.lease));
        let Files {
            mut store,
            snapshots,
        } = files;
        if let Some((last, hash)) = snapshots.last() {
            store
                .go_on_from(last, hash)
                .await
                .map_err(|e| refused(&e))?;
        }
        // up to here whoever opens the log is told that the disk is full
        store.room().be_patient();
        let shown = Shown::default();
        let (state, roots) = (Arc::clone(&shown.state), Arc::clone(&shown.roots));
        let applied = shown.applied.subscribe();
        let log_id = Arc::clone(&shown.log_id);
        let events = shown.events.clone();
        let machine = Machine::new(shown, store.clone(), Arc::clone(&snapshots));
        let out = Arc::new(Outbound {
            courier,
            gate,
            store: store.clone(),
            snapshots: Arc::clone(&snapshots),
            state,
            log_id,
            office: Mutex::new(None),
            fault: Mutex::new(None),
            events,
            asked_until: Mutex::new(None),
            unasked: AtomicU64::new(0),
            round: Mutex::default(),
            barrier: Barrier::default(),
            peers: Peers::default(),
            heartbeat: settings.heartbeat.max(Duration::from_millis(1)),
            lease: settings.lease,
            readmitting: Mutex::default(),
        });
        let wires = Wires(Arc::clone(&out));
        let raft = Raft::new(settings.token.0, config, wires, store, machine).await;
        let raft = raft.map_err(|e| refused(&e))?;
        let (adds, waiting) = mpsc::channel(WAITING_LEN_MAX);
        let engine = Self(Arc::new(Inner {
            adds,
            confirmations: Confirmations::default(),
            snapshots,
            incoming: Mutex::default(),
            roots,
            token: settings.token,
            cluster: settings.cluster,
            raft,
            out,
            last_append: Mutex::new(None),
            last_asked: Mutex::new(None),
            lease_renewed: Mutex::new(None),
            campaign: settings.lease * 2 + TIMEOUT_MAX,
            lease: settings.lease,
            stamp: tokio::sync::Mutex::default(),
            applied,
            closed: watch::channel(false).0,
        }));
        engine.spawn_tasks(settings.wallet, waiting);
        Ok(engine)
    }

    /// Each task ends when the engine is closed or dropped.
    fn spawn_tasks(&self, wallet: Address, waiting: mpsc::Receiver<Waiting>) {
        let engine = || Arc::downgrade(&self.0);
        tokio::spawn(let_go(engine()));
        tokio::spawn(clerk::serve(engine(), wallet, waiting));
        tokio::spawn(lease::send_heartbeats(engine(), self.0.out.heartbeat));
        tokio::spawn(backfill::serve(engine()));
    }

    /// With ages as of now.
    pub fn view(&self) -> View {
        self.0.look()
    }

    /// Upon the first election, its winner – nobody else ever – makes the log. The engine campaigns at once.
    pub async fn birth(&self, members: &[Token]) -> Result<(), EngineError> {
        self.0.in_office()?;
        if !members.contains(&self.0.token) {
            return Err(EngineError::NotAMember);
        }
        let voters: BTreeMap<u64, EmptyNode> =
            members.iter().map(|t| (t.0, EmptyNode::new())).collect();
        self.0.ask();
        match self.0.raft.initialize(voters.clone()).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(why)))
                if why.last_log_id.is_none() =>
            {
                self.begin_after(why.vote, voters).await
            }
            Err(RaftError::APIError(InitializeError::NotAllowed(why))) => {
                Err(EngineError::AlreadyBorn(why.to_string()))
            }
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => {
                Err(EngineError::NotAMember)
            }
            Err(RaftError::Fatal(why)) => Err(EngineError::Stopped(why.to_string())),
        }
    }

    /// The winner before us died between our vote for it and its first append, and the engine makes no log where there is a vote. So we
    /// write that append for it: its first entry holds the voters and nothing else, and was the same whoever made it. The vote stays, and nobody votes
    /// twice in that Raft term. Whoever had more than that entry would outrank us in the ballots.
    async fn begin_after(
        &self,
        mut vote: Vote,
        voters: BTreeMap<u64, EmptyNode>,
    ) -> Result<(), EngineError> {
        vote.committed = true;
        let names = voters.keys().copied().collect();
        let voters = Voters::new(vec![names], voters);
        let voters = voters.map_err(|why| EngineError::AlreadyBorn(why.to_string()))?;
        let nowhere = LogId {
            leader_id: 0.into(),
            index: 0,
        };
        let first = RaftEntry::new_membership(nowhere, voters);
        let append = AppendEntriesRequest {
            vote,
            prev_log_id: None,
            entries: vec![first],
            leader_commit: None,
        };
        match self.0.raft.append_entries(append).await {
            Ok(AppendEntriesResponse::Success) => Ok(()),
            Ok(other) => Err(EngineError::AlreadyBorn(format!("{other:?}"))),
            Err(why) => Err(EngineError::Stopped(why.to_string())),
        }
    }

    /// Asks for votes once, pre-vote first; says nothing about the result. Repeat it until won or overtaken.
    pub async fn seek(&self) -> Result<(), EngineError> {
        self.0.in_office()?;
        self.0.ask();
        self.0
            .campaign()
            .await
            .map_err(|e| EngineError::Stopped(e.to_string()))
    }

    /// Term and newest block that our requests name from now on; `None` = we send none.
    pub fn claim(&self, office: Option<(Term, u64)>) {
        *lock(&self.0.out.office) = office;
    }

    /// Look at what the log says.
    pub fn with_state<R>(&self, look: impl FnOnce(&State) -> R) -> R {
        look(&read(&self.0.out.state))
    }

    /// How much is applied here, and the root of the tree over it.
    pub fn root(&self) -> (u64, Hash) {
        self.with_state(|state| (state.applied_index, state.tree.root()))
    }

    /// A member says what the root of its log is. Whoever differs from the majority is wrong: if it is we, this engine stops.
    pub fn compare(&self, from: Token, index: u64, root: Hash) -> Option<Difference> {
        let voters = self.view().voters;
        if !voters.contains(&from) || self.fault().is_some() {
            return None;
        }
        let difference = lock(&self.0.roots).hear(from, index, root, &voters);
        if let Some(Difference::Ours(index)) = difference {
            self.0.stop_taking_part(format!(
                "this node's log differs from the majority's at entry {index}. Stop this node, move the folder `log` out of its data directory, and start it again. Keep that folder: it may hold writes that the other nodes lack"
            ));
        }
        difference
    }

    /// Why this engine takes no part any more; what it has applied may be wrong.
    pub fn fault(&self) -> Option<String> {
        lock(&self.0.out.fault).clone()
    }

    /// Upon a request that came over a link, the answer to send back; it may be a refusal.
    pub async fn answer(&self, from: Peer, request: &[u8]) -> Vec<u8> {
        crate::answer::answer(&self.0, from, request).await
    }

    /// A member came back with a new incarnation: its disk may be older than what it acknowledged. Only the leader's
    /// engine cares; the next conflict of this member is repaired instead of taken for a fault. Call it before that incarnation can be reached.
    pub fn readmit(&self, token: Token) {
        let (raft, out) = (self.0.raft.clone(), Arc::clone(&self.0.out));
        lock(&out.readmitting).push(token);
        tokio::spawn(async move {
            // not the leader, or nobody that gets the log (voter or learner): there is nothing to allow
            if let Ok(Err(why)) = raft.trigger().allow_next_revert(&token.0, true).await {
                tracing::debug!(%token, %why, "no replication to allow a revert for");
            }
            let mut readmitting = lock(&out.readmitting);
            if let Some(at) = readmitting.iter().position(|each| *each == token) {
                readmitting.swap_remove(at);
            }
        });
    }

    /// Votes that the engine wanted to send without birth or seek; they were held back. Must stay 0.
    pub fn unasked_elections(&self) -> u64 {
        self.0.out.unasked.load(Ordering::Relaxed)
    }

    /// How often the log's file was flushed since it was opened: entries that come together share one.
    pub fn flushes(&self) -> u64 {
        self.0.out.store.flushes()
    }

    /// Stops the engine, flushes and lets go of the file.
    pub async fn close(&self) {
        self.claim(None);
        self.0.out.store.room().give_up();
        self.0.closed.send_replace(true);
        if let Err(why) = self.0.raft.shutdown().await {
            tracing::warn!(%why, "Raft did not shut down cleanly");
        }
        self.0.snapshots.idle().await;
        self.0.out.store.close().await;
    }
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
        // the contract decides who campaigns
        enable_elect: false,
        // a restarted leader asks for votes like everybody else
        enable_leader_restore: Some(false),
        // it would hand over without the contract
        removed_leader_step_down: StepDownPolicy::Never,
        // one member at a time, see `Engine::readmit`
        allow_log_reversion: Some(false),
        max_payload_entries: 256,
        // `let_go` says what may go
        max_in_snapshot_log_to_keep: u64::MAX,
        ..Config::default()
    }
}

impl Inner {
    /// The highest id known to be committed, whether or not it is applied.
    pub fn committed(&self) -> Option<LogId> {
        let metrics = self.raft.metrics();
        let known = openraft::async_runtime::watch::WatchReceiver::borrow_watched(&metrics);
        known.local_committed.max(self.out.store.committed())
    }

    pub fn in_office(&self) -> Result<(), EngineError> {
        let claimed = lock(&self.out.office).map(|(term, _)| term);
        // our own engine grants its own vote without asking the gate: a muted one must not even ask
        let may_vote = self.out.gate.read(|standing| standing.mute != Mute::Muted);
        let has_room = self.out.store.room().full().is_none();
        if may_vote && has_room && claimed.is_some() && claimed == self.out.gate.office() {
            Ok(())
        } else {
            Err(EngineError::NotInOffice)
        }
    }

    fn ask(&self) {
        *lock(&self.out.asked_until) = Some(Instant::now() + self.campaign);
    }

    pub fn stop_taking_part(&self, why: String) {
        lock(&self.out.fault).get_or_insert(why);
        *lock(&self.out.office) = None;
        self.out.events.send_replace(());
    }

    /// The engine's own view of itself.
    pub fn metrics(&self) -> openraft::RaftMetrics<Types> {
        openraft::async_runtime::watch::WatchReceiver::borrow_watched(&self.raft.metrics()).clone()
    }

    pub fn look(&self) -> View {
        let sight = Sight {
            durable: *self.out.store.durable().borrow(),
            purged: self.out.store.purged(),
            cut: self.out.store.cut(),
            applied: *self.applied.borrow(),
            last_append: *lock(&self.last_append),
            last_asked: *lock(&self.last_asked),
            fault: lock(&self.out.fault).clone(),
            full: self.out.store.room().full(),
        };
        let metrics = self.raft.metrics();
        let metrics = openraft::async_runtime::watch::WatchReceiver::borrow_watched(&metrics);
        View::of(&metrics, sight, &self.out.peers)
    }
}

/// Upon a new snapshot lets old entries go; until the engine is closed or dropped. Its metrics change a dozen times for each entry, so they wake nobody while
/// there is nothing to let go.
async fn let_go(engine: Weak<Inner>) {
    let Some((mut metrics, mut snapshots, mut closed)) = engine
        .upgrade()
        .map(|e| (e.raft.metrics(), e.snapshots.news(), e.closed.subscribe()))
    else {
        return;
    };
    let mut written = *snapshots.borrow_and_update();
    let mut compaction = Compaction::since(written);
    loop {
        let changed = openraft::async_runtime::watch::WatchReceiver::changed(&mut metrics);
        let more = tokio::select! {
            changed = changed, if compaction.is_behind(written) => changed.is_ok(),
            changed = snapshots.changed() => changed.is_ok(),
            _ = closed.changed() => false,
        };
        let Some(engine) = engine.upgrade().filter(|_| more) else {
            return;
        };
        written = *snapshots.borrow_and_update();
        compaction.go_on(&engine, written).await;
    }
}

/// Unix milliseconds: what entries are stamped with and what stamps are compared to.
pub(crate) fn wall_ms() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// What the engine's types are called inside, for the compiler's sake.
const _: fn() = || {
    fn send_sync<T: Send + Sync>() {}
    send_sync::<Engine>();
    send_sync::<openraft::RaftMetrics<Types>>();
};
