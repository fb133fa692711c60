//! What the supervisor, the engine, the freezer and the health server share. Any thread may call any method, and none
//! waits for the network or the file system.

use super::control::Control;
use crate::lock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Condvar, Mutex};
use std::time::{Duration, Instant};
use synod_api::types::{CopyState, ServiceOutcomes};
use synod_volume::PackId;
use synod_volume::failover::{Health, STANDBY_LIFETIME_MS};

const APPROVALS_MAX: usize = 16;
const STANDBY_LIFETIME: Duration = Duration::from_millis(STANDBY_LIFETIME_MS);

/// How far the supervisor is.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    Starting,
    /// Another copy held the lease at this time.
    Standby(Instant),
    Running,
    Stopping,
}

/// Whether the services of an application work, or else why not. A single program is always up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Readiness {
    Starting(String),
    Up,
    Unhealthy(String),
}

/// A series without labels. It is a counter if its name ends in `_total`, and otherwise a gauge.
pub(crate) struct Metric {
    pub name: &'static str,
    pub help: &'static str,
    pub value: f64,
}

/// It runs for each scrape, and must not wait for the network or for a lock that a commit holds.
pub(crate) type Metrics = Box<dyn Fn() -> Vec<Metric> + Send + Sync>;

/// Returns a line while the bucket is stuck, which `/health` adds in any state. It must not wait.
pub(crate) type Warning = Arc<dyn Fn() -> Option<String> + Send + Sync>;

/// The calls of a running program that wait for the bucket.
#[derive(Clone, Default)]
pub(crate) struct Stall {
    pub reason: String,
    pub reads: usize,
    pub writes: usize,
    /// The packs that reads wait for, each with one word for its fault.
    pub packs: Vec<(PackId, &'static str)>,
    pub takes_approval: bool,
    /// Set if a standby should take over, with the packs that it must be able to read.
    pub hand_over: Option<Vec<PackId>>,
}

pub(super) enum Refusal {
    NotBlocked,
    QueueFull,
}

pub(crate) struct Status {
    pub control: Arc<Control>,
    shared: Mutex<Shared>,
    changed: Condvar,
    uptime: File,
}

struct Shared {
    phase: Phase,
    /// When the lease ends, on the clock of [`Status::now_ms`].
    lease_until_ms: u64,
    /// When the program must be frozen.
    runs_until_ms: u64,
    blocked: Option<String>,
    stall: Option<Stall>,
    readiness: Readiness,
    /// Guard has been asked to stop.
    is_leaving: bool,
    warning: Option<Warning>,
    conditions: Vec<String>,
    /// One line for each failing service of an application, apart from the reason of its readiness.
    failing_services: Vec<String>,
    outcomes: ServiceOutcomes,
    approvals: Vec<String>,
    standbys: Vec<String>,
    is_checkpoint_overdue: bool,
    has_failed: bool,
    /// The engine has not yet followed the holder, which would show a wrong bucket.
    is_unchecked: bool,
    metrics: Option<Arc<Metrics>>,
    freezes: u64,
    /// The last renewal of the lease that let the program run.
    renewed_at: Instant,
    /// When each of the engine's open requests began, oldest first.
    requests: BTreeMap<u64, Instant>,
}

/// Counts as an open request until it is dropped.
pub(crate) struct Waiting<'a>(&'a Status, u64);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        lock(&self.0.shared).requests.remove(&self.1);
    }
}

impl Status {
    pub(super) fn new() -> io::Result<Self> {
        let uptime = File::open("/proc/uptime").map_err(|why| {
            io::Error::other(format!("cannot open /proc/uptime: {why}. Mount /proc"))
        })?;
        Ok(Self {
            control: Arc::default(),
            shared: Mutex::new(Shared {
                phase: Phase::Starting,
                lease_until_ms: 0,
                runs_until_ms: 0,
                blocked: None,
                stall: None,
                readiness: Readiness::Up,
                is_leaving: false,
                warning: None,
                conditions: Vec::new(),
                failing_services: Vec::new(),
                outcomes: ServiceOutcomes::default(),
                approvals: Vec::new(),
                standbys: Vec::new(),
                is_checkpoint_overdue: false,
                has_failed: false,
                is_unchecked: false,
                metrics: None,
                freezes: 0,
                renewed_at: Instant::now(),
                requests: BTreeMap::new(),
            }),
            changed: Condvar::new(),
            uptime,
        })
    }

    /// While there is a reason, the program is frozen, `/health` fails with that text, and the lease is kept.
    pub(crate) fn set_blocked(&self, reason: Option<String>) {
        lock(&self.shared).blocked = reason;
        self.changed.notify_all();
    }

    /// While there is a stall, `/health` fails with its reason, but the program runs.
    pub(crate) fn set_stall(&self, stall: Option<Stall>) {
        lock(&self.shared).stall = stall;
    }

    pub(crate) fn set_readiness(&self, readiness: Readiness) {
        lock(&self.shared).readiness = readiness;
    }

    pub(crate) fn set_services(&self, failing: Vec<String>, outcomes: ServiceOutcomes) {
        let mut shared = lock(&self.shared);
        (shared.failing_services, shared.outcomes) = (failing, outcomes);
    }

    pub(super) fn outcomes(&self) -> ServiceOutcomes {
        lock(&self.shared).outcomes.clone()
    }

    /// Closes an application's ports for good.
    pub(crate) fn leave(&self) {
        lock(&self.shared).is_leaving = true;
    }

    /// Whether an application's ports may be open.
    pub(crate) fn takes_clients(&self) -> bool {
        let (now_ms, shared) = (self.now_ms(), lock(&self.shared));
        shared.phase == Phase::Running && !shared.is_leaving && shared.time_to_run(now_ms).is_some()
    }

    pub(super) fn stall(&self) -> Stall {
        lock(&self.shared).stall.clone().unwrap_or_default()
    }

    pub(crate) fn health(&self) -> Health {
        let runs = self.phase() == Phase::Running;
        Health {
            is_blocked: self.is_blocked(),
            is_bucket_stuck: self.warning().is_some(),
            stalled_on: self.stall().hand_over.filter(|_| runs),
        }
    }

    pub(crate) fn set_warning(&self, warning: Warning) {
        lock(&self.shared).warning = Some(warning);
    }

    pub(crate) fn warning(&self) -> Option<String> {
        let read = lock(&self.shared).warning.clone()?;
        read()
    }

    /// Sets what the owner should know although the program runs, one line each.
    pub(crate) fn set_conditions(&self, conditions: Vec<String>) {
        lock(&self.shared).conditions = conditions;
    }

    /// The lines that follow the state and its reason in `/health`.
    pub(super) fn warnings(&self) -> Vec<String> {
        let conditions = {
            let shared = lock(&self.shared);
            [&shared.conditions[..], &shared.failing_services].concat()
        };
        self.warning().into_iter().chain(conditions).collect()
    }

    /// The unverified signatures that `POST /approval` has received since the last call. It takes them only while this
    /// copy is blocked, or its reads wait for a pack.
    pub(crate) fn take_approvals(&self) -> Vec<String> {
        std::mem::take(&mut lock(&self.shared).approvals)
    }

    /// The names of the standbys that publish themselves. It is empty unless this copy publishes too.
    pub(crate) fn standbys(&self) -> Vec<String> {
        lock(&self.shared).standbys.clone()
    }

    pub(crate) fn is_blocked(&self) -> bool {
        lock(&self.shared).blocked.is_some()
    }

    /// Whether the program does not run, and no takeover is under way.
    pub(crate) fn is_waiting(&self) -> bool {
        self.phase() != Phase::Running && (self.is_blocked() || self.is_standby())
    }

    /// Whether this copy has found the lease taken, and has not got it since.
    pub(crate) fn is_standby(&self) -> bool {
        matches!(self.phase(), Phase::Standby(_))
    }

    pub(crate) fn set_metrics(&self, metrics: Metrics) {
        lock(&self.shared).metrics = Some(Arc::new(metrics));
    }

    /// Marks a wait for the cluster or the bucket. After a request to stop, one that lasts `--commit-timeout` ends guard.
    pub(crate) fn waiting(&self) -> Waiting<'_> {
        let requests = &mut lock(&self.shared).requests;
        let id = requests.last_key_value().map_or(0, |(last, _)| last + 1);
        requests.insert(id, Instant::now());
        Waiting(self, id)
    }

    /// How long the lease has not been renewed, the program has been frozen, or a request has been open.
    pub(crate) fn stalled_for(&self) -> Duration {
        let shared = lock(&self.shared);
        let oldest = shared.requests.values().next().map(Instant::elapsed);
        shared.renewed_at.elapsed().max(oldest.unwrap_or_default())
    }

    /// `CLOCK_BOOTTIME`, which also counts the time for which the machine was suspended, in steps of 10 ms.
    pub(crate) fn now_ms(&self) -> u64 {
        let mut text = [0; 64];
        let seconds = self.uptime.read_at(&mut text, 0).ok().and_then(|len| {
            let (first, _) = str::from_utf8(&text[..len]).ok()?.split_once(' ')?;
            first.parse::<f64>().ok()
        });
        (seconds.expect("/proc/uptime begins with a number") * 1000.0) as u64
    }

    pub(super) fn has_lease(&self) -> bool {
        self.now_ms() < lock(&self.shared).lease_until_ms
    }

    pub(crate) fn set_lease(&self, lease_until_ms: u64, runs_until_ms: u64) {
        let (now_ms, mut shared) = (self.now_ms(), lock(&self.shared));
        shared.lease_until_ms = lease_until_ms;
        if std::mem::replace(&mut shared.runs_until_ms, runs_until_ms) != runs_until_ms {
            if shared.time_to_run(now_ms).is_some() {
                shared.renewed_at = Instant::now();
            }
            self.changed.notify_all();
        }
    }

    pub(crate) fn may_run(&self) -> bool {
        let now_ms = self.now_ms();
        lock(&self.shared).time_to_run(now_ms).is_some()
    }

    /// Blocks while [`Self::may_run`] stays as given, for `limit` at most.
    pub(crate) fn wait_while(&self, may_run: bool, limit: Duration) {
        let (now_ms, shared) = (self.now_ms(), lock(&self.shared));
        let left = shared.time_to_run(now_ms);
        if left.is_some() == may_run {
            let limit = limit.min(left.unwrap_or(limit));
            drop(self.changed.wait_timeout(shared, limit));
        }
    }

    pub(crate) fn set_phase(&self, phase: Phase) {
        lock(&self.shared).phase = phase;
        self.changed.notify_all();
    }

    pub(crate) fn phase(&self) -> Phase {
        lock(&self.shared).phase
    }

    pub(crate) fn state(&self) -> CopyState {
        self.explain().0
    }

    /// The state, and its reason if it has one.
    pub(super) fn explain(&self) -> (CopyState, Option<String>) {
        let (now_ms, shared) = (self.now_ms(), lock(&self.shared));
        if shared.blocked.is_some() {
            return (CopyState::Blocked, shared.blocked.clone());
        }
        let progress = match &shared.readiness {
            Readiness::Starting(reason) => Some(reason.clone()).filter(|it| !it.is_empty()),
            Readiness::Up | Readiness::Unhealthy(_) => None,
        };
        match shared.phase {
            Phase::Standby(at) if at.elapsed() < STANDBY_LIFETIME => (CopyState::Standby, None),
            Phase::Starting | Phase::Standby(_) => (CopyState::Starting, progress),
            Phase::Running if shared.time_to_run(now_ms).is_some() => {
                match (&shared.stall, &shared.readiness) {
                    (Some(stall), _) => (CopyState::Stalled, Some(stall.reason.clone())),
                    (None, _) if shared.is_leaving => (CopyState::Stopping, None),
                    (None, Readiness::Starting(_)) => (CopyState::Starting, progress),
                    (None, Readiness::Up) => (CopyState::Serving, None),
                    (None, Readiness::Unhealthy(reason)) => {
                        (CopyState::Unhealthy, Some(reason.clone()))
                    }
                }
            }
            Phase::Running => (CopyState::Frozen, None),
            Phase::Stopping => (CopyState::Stopping, None),
        }
    }

    /// A signature that is known to be the owner's always gets a place, so that other clients cannot keep it out.
    pub(super) fn add_approval(&self, is_owners: bool, signature: String) -> Result<(), Refusal> {
        let mut shared = lock(&self.shared);
        if shared.blocked.is_none() && !shared.stall.as_ref().is_some_and(|it| it.takes_approval) {
            return Err(Refusal::NotBlocked);
        }
        if !shared.approvals.contains(&signature) {
            if shared.approvals.len() >= APPROVALS_MAX && !is_owners {
                return Err(Refusal::QueueFull);
            }
            shared.approvals.push(signature);
        }
        Ok(())
    }

    pub(crate) fn set_standbys(&self, names: Vec<String>) {
        lock(&self.shared).standbys = names;
    }

    pub(crate) fn set_checkpoint_overdue(&self, is_overdue: bool) {
        lock(&self.shared).is_checkpoint_overdue = is_overdue;
    }

    pub(super) fn is_checkpoint_overdue(&self) -> bool {
        lock(&self.shared).is_checkpoint_overdue
    }

    /// Records that the program has ended with an error, or was killed for a hand-over.
    pub(crate) fn fail(&self) {
        lock(&self.shared).has_failed = true;
    }

    pub(crate) fn has_failed(&self) -> bool {
        lock(&self.shared).has_failed
    }

    pub(crate) fn set_unchecked(&self, is_unchecked: bool) {
        lock(&self.shared).is_unchecked = is_unchecked;
    }

    pub(super) fn is_unchecked(&self) -> bool {
        lock(&self.shared).is_unchecked
    }

    pub(crate) fn count_freeze(&self) {
        lock(&self.shared).freezes += 1;
    }

    pub(super) fn freezes(&self) -> u64 {
        lock(&self.shared).freezes
    }

    pub(super) fn engine_metrics(&self) -> Vec<Metric> {
        let metrics = lock(&self.shared).metrics.clone();
        metrics.map_or(Vec::new(), |read| read())
    }
}

impl Shared {
    fn time_to_run(&self, now_ms: u64) -> Option<Duration> {
        let runs = now_ms < self.runs_until_ms && self.blocked.is_none();
        runs.then(|| Duration::from_millis(self.runs_until_ms - now_ms))
    }
}
