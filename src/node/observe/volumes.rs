//! The volumes that applications publish: what their summaries and their copies report, and the conditions that follow.
//!
//! Applications write all of this, so every list is bounded, and a condition quotes only an app id and a checked name.
//! These conditions never affect a node's health or its restart.

#[cfg(test)]
mod tests;

use serde::Serialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use synod_api::types::{Condition, CopyReport, CopyState};
use synod_kv::{KeyRange, KeyValue, Kv, Namespaces, RangeRequest};
use synod_log::Log;
use synod_proof::volume::Summary;
use synod_wire::Address;

const VOLUMES_MAX: usize = 1_000;
/// One application must not crowd out the others.
const APP_VOLUMES_MAX: usize = 64;
const APP_REPORTS_MAX: i64 = 256;
const COPIES_MAX: usize = 16;
/// For each code. One further condition counts the other volumes.
const NAMED_MAX: usize = 16;

/// The state of a volume as a whole. If its copies differ, the first of these counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum State {
    Serving,
    /// A copy holds the lease, but does not report. Guards up to release 0.4.0 do not.
    Unknown,
    Stalled,
    Unhealthy,
    Blocked,
    Frozen,
    Starting,
    Stopping,
    /// No copy runs the program, and the last one did not stop cleanly.
    Down,
    /// The last copy stopped cleanly.
    Stopped,
}

impl State {
    fn of(copy: CopyState) -> Self {
        match copy {
            CopyState::Serving => Self::Serving,
            CopyState::Unknown => Self::Unknown,
            CopyState::Stalled => Self::Stalled,
            CopyState::Unhealthy => Self::Unhealthy,
            CopyState::Blocked => Self::Blocked,
            CopyState::Frozen => Self::Frozen,
            CopyState::Starting => Self::Starting,
            CopyState::Stopping => Self::Stopping,
            CopyState::Standby => Self::Down,
        }
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Serving => "serving",
            Self::Unknown => "unknown",
            Self::Stalled => "stalled",
            Self::Unhealthy => "unhealthy",
            Self::Blocked => "blocked",
            Self::Frozen => "frozen",
            Self::Starting => "starting",
            Self::Stopping => "stopping",
            Self::Down => "down",
            Self::Stopped => "stopped",
        }
    }

    /// The next step, if this state is an outage.
    fn remedy(self) -> Option<&'static str> {
        Some(match self {
            Self::Serving | Self::Unknown | Self::Stopped => return None,
            Self::Stalled => "Its program waits for the bucket. The copy's /health says for what.",
            Self::Unhealthy => "One of its services has failed. The copy's /health names it.",
            Self::Blocked => {
                "It may wait for its owner's approval. The copy's /health gives the reason."
            }
            Self::Frozen => "Its copy cannot confirm its lease. Check that it reaches the nodes.",
            Self::Starting | Self::Stopping => {
                "Wait. If this lasts, read the copy's /health and its log."
            }
            Self::Down => {
                "Start a copy, and read its log if it fails. If the application is gone for good, run synod app remove."
            }
        })
    }
}

/// What can be wrong with a volume, the most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(into = "&str")]
pub(crate) enum Problem {
    NotServed,
    JobFailed,
    BucketStuck,
    CheckpointOverdue,
    NoStandby,
}

impl From<Problem> for &str {
    fn from(problem: Problem) -> Self {
        problem.code()
    }
}

impl Problem {
    pub(crate) const ALL: [Self; 5] = [
        Self::NotServed,
        Self::JobFailed,
        Self::BucketStuck,
        Self::CheckpointOverdue,
        Self::NoStandby,
    ];

    pub(crate) const fn code(self) -> &'static str {
        match self {
            Self::NotServed => "volume_not_served",
            Self::JobFailed => "volume_job_failed",
            Self::BucketStuck => "volume_bucket_stuck",
            Self::CheckpointOverdue => "volume_checkpoint_overdue",
            Self::NoStandby => "volume_no_standby",
        }
    }

    fn predicate(self) -> &'static str {
        match self {
            Self::NotServed => "is not served",
            Self::JobFailed => "has a job that has not succeeded, and is not repeated",
            Self::BucketStuck => "has a stuck bucket",
            Self::CheckpointOverdue => "has had writes for five minutes that its bucket lacks",
            Self::NoStandby => "has no standby",
        }
    }

    fn condition(self, cause: String, action: &str) -> Condition {
        match self == Self::NotServed {
            true => Condition::critical(self.code(), cause, action),
            false => Condition::warning(self.code(), cause, action),
        }
    }
}

/// One published volume.
#[derive(Clone, Debug, Default)]
pub(crate) struct Published {
    pub app: Address,
    pub name: String,
    summary: Option<Summary>,
    copies: Vec<CopyReport>,
    /// Some copy holds the volume's lease.
    is_held: bool,
}

impl Published {
    pub(crate) fn state(&self) -> State {
        let has_silent_holder = self.is_held && !self.copies.iter().any(|it| it.claims_lease);
        // Only a clean stop removes the holder from the summary.
        let idle = match self.summary.as_ref().is_some_and(|it| it.holder.is_empty()) {
            true => State::Stopped,
            false => State::Down,
        };
        let reported = self.copies.iter().map(|it| State::of(it.state));
        let states = reported.chain(has_silent_holder.then_some(State::Unknown));
        states.min().unwrap_or(idle)
    }

    pub(crate) fn has(&self, problem: Problem) -> bool {
        let mut copies = self.copies.iter();
        match problem {
            Problem::NotServed => self.state().remedy().is_some(),
            Problem::JobFailed => copies.any(|it| it.job_failed),
            Problem::BucketStuck => copies.any(|it| it.bucket_stuck),
            Problem::CheckpointOverdue => copies.any(|it| it.checkpoint_overdue),
            // Only the summary lists the standbys of release 0.4.0.
            Problem::NoStandby => {
                matches!(self.state(), State::Serving | State::Unknown)
                    && !copies.any(|it| it.state == CopyState::Standby)
                    && self.summary.iter().all(|it| it.standbys.is_empty())
            }
        }
    }

    /// The most severe comes first.
    pub(crate) fn problems(&self) -> impl Iterator<Item = Problem> {
        Problem::ALL.into_iter().filter(|it| self.has(*it))
    }

    fn condition(&self, problem: Problem) -> Condition {
        let (state, predicate) = (self.state(), problem.predicate());
        let mut cause = format!(
            "Volume {} of application {} {predicate}",
            self.name, self.app
        );
        let action = match problem {
            Problem::NotServed => {
                cause = format!("{cause}: it is {}", state.name());
                state.remedy().unwrap_or_default()
            }
            Problem::JobFailed => {
                "synod app status NAME shows the job. If it is safe to repeat, run synod app retry NAME SERVICE."
            }
            Problem::BucketStuck => {
                "Check the bucket and its credentials. The copy's /health has the error."
            }
            Problem::CheckpointOverdue => {
                "Check the bucket and the copy's bandwidth. Until a checkpoint ends, only the cluster has these writes."
            }
            Problem::NoStandby => {
                "Start a copy on another host. If one runs, its /health says why it is no standby."
            }
        };
        problem.condition(cause, action)
    }

    /// Its entry in `GET /volumes`.
    pub(crate) fn to_json(&self) -> Value {
        let summary = self.summary.clone().unwrap_or_default();
        json!({
            "app": self.app.to_string(),
            "name": self.name,
            "holder": summary.holder,
            "standbys": summary.standbys,
            "size_bytes": summary.size_bytes,
            "last_snapshot": summary.last_snapshot_s,
            "state": self.state().name(),
            "copies": self.copies,
            "conditions": Vec::from_iter(self.problems()),
        })
    }
}

/// The published volumes in this node's state, which may be behind. It omits applications that the owner has removed.
pub(crate) async fn read(log: &Log) -> Vec<Published> {
    let stores = log.handle::<Namespaces>().read_local(|all| stores(all));
    if stores.is_empty() {
        return Vec::new();
    }
    // An application can make its range long, so the scan holds neither the state's lock nor a worker.
    let scan = tokio::task::spawn_blocking(move || {
        let volumes = stores.into_iter().flat_map(|(app, (kv, summaries))| {
            let mut volumes = assemble(app, summaries, &reports(&kv));
            volumes
                .iter_mut()
                .for_each(|it| it.is_held = is_held(&kv, &it.name));
            volumes
        });
        Vec::from_iter(volumes.take(VOLUMES_MAX))
    });
    scan.await.unwrap_or_default()
}

type Summaries = Vec<(String, Summary)>;

fn stores(all: &Namespaces) -> BTreeMap<Address, (Kv, Summaries)> {
    let is_admitted = |app: &Address| all.admission(*app).is_none_or(|it| it.is_admitted);
    let apps = all.changed_after(0).filter(is_admitted);
    let mut stores = BTreeMap::from_iter(apps.map(|app| (app, (all.get(app).clone(), Vec::new()))));
    for (app, name, volume) in all.volumes() {
        if let (Some(summary), Some((_, summaries))) = (volume.summary(), stores.get_mut(&app))
            && summaries.len() < APP_VOLUMES_MAX
        {
            summaries.push((name.to_owned(), summary.clone()));
        }
    }
    stores
}

fn reports(kv: &Kv) -> Vec<KeyValue> {
    let mut request = RangeRequest::new(KeyRange::prefix(CopyReport::PREFIX));
    request.limit = APP_REPORTS_MAX;
    let mut found = kv.range(&request).map_or_else(|_| Vec::new(), |it| it.kvs);
    // A report without a lease would outlive its copy.
    found.retain(|it| it.lease != 0);
    found
}

fn is_held(kv: &Kv, volume: &str) -> bool {
    let key = KeyRange::single(format!("synod/directory/{volume}/holder"));
    let found = kv.range(&RangeRequest::new(key));
    found.is_ok_and(|it| it.kvs.iter().any(|key| key.lease != 0))
}

/// The volumes of one application. A volume that has never started has reports, but no summary.
fn assemble(app: Address, summaries: Summaries, reports: &[KeyValue]) -> Vec<Published> {
    let mut volumes = BTreeMap::<String, Published>::new();
    for (name, summary) in summaries {
        volumes.entry(name).or_default().summary = Some(summary);
    }
    for (name, report) in reports
        .iter()
        .filter_map(|it| CopyReport::parse(&it.key, &it.value))
    {
        let copies = &mut volumes.entry(name).or_default().copies;
        if copies.len() < COPIES_MAX {
            copies.push(report);
        }
    }
    let volumes = volumes.into_iter().take(APP_VOLUMES_MAX);
    Vec::from_iter(volumes.map(|(name, volume)| Published {
        app,
        name,
        ..volume
    }))
}

/// Who reads a condition. Anybody can read `/status`, and the host can read the log output.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Audience {
    Operator,
    /// It learns how many volumes have a problem, but not which.
    Public,
}

pub(crate) fn conditions(volumes: &[Published], audience: Audience) -> Vec<Condition> {
    let (named_max, which) = match audience {
        Audience::Operator => (NAMED_MAX, "A further"),
        Audience::Public => (0, "A"),
    };
    let mut all = Vec::new();
    for problem in Problem::ALL {
        let mut affected = volumes.iter().filter(|it| it.has(problem));
        all.extend(
            affected
                .by_ref()
                .take(named_max)
                .map(|it| it.condition(problem)),
        );
        if let count @ 1.. = affected.count() {
            let cause = format!(
                "{which} published volume {} ({count} in all)",
                problem.predicate()
            );
            let action = "To see which, read GET /volumes with the API token.";
            all.push(problem.condition(cause, action));
        }
    }
    all
}
