//! What a copy of a volume says about itself, on its health port and in its application's namespace.

#![allow(missing_docs, reason = "these types are internal to Synod")]

use serde::{Deserialize, Serialize};
use std::fmt;

/// The state of one copy, as on the first line of guard's `/health`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[doc(hidden)]
pub enum CopyState {
    Starting,
    Standby,
    Serving,
    Stalled,
    Unhealthy,
    Frozen,
    Blocked,
    Stopping,
    /// A state of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}

impl CopyState {
    /// The states that this release reports.
    pub const ALL: [Self; 8] = [
        Self::Starting,
        Self::Standby,
        Self::Serving,
        Self::Stalled,
        Self::Unhealthy,
        Self::Frozen,
        Self::Blocked,
        Self::Stopping,
    ];

    /// Reads the first line of guard's `/health`.
    pub fn parse(health: &str) -> Self {
        let name = health.lines().next().unwrap_or_default();
        serde_json::from_value(name.into()).unwrap_or_default()
    }

    /// Whether the copy serves or stands by.
    pub fn is_ready(self) -> bool {
        use CopyState::*;
        match self {
            Serving | Standby => true,
            Starting | Stalled | Unhealthy | Frozen | Blocked | Stopping | Unknown => false,
        }
    }
}

impl fmt::Display for CopyState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The answer to `GET /status` on guard's health port.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyStatus {
    pub state: CopyState,
    /// The other lines of `GET /health`, which include any that the owner can sign.
    pub details: Vec<String>,
    /// Whether this copy has mounted the volume. It may then have writes that the cluster has lost.
    pub is_mounted: bool,
    /// Whether it has stopped for a restore that the owner has requested.
    pub is_restoring: bool,
    /// Whether this run began with a restore, whose approval it asks for even while another copy serves.
    pub began_with_restore: bool,
    pub instance_id: Option<String>,
    pub compose_hash: String,
    /// The release of its guard. It is empty up to 0.6.0.
    pub release: String,
    pub counter: String,
    pub owner: Option<String>,
    /// Random. It changes with each start of guard and each request that it accepts.
    pub challenge: String,
    /// Oldest first. Only a mounted copy knows them.
    pub snapshots: Vec<VolumeSnapshot>,
    /// The volume snapshot that undoes the restore with which this run began.
    pub undo_snapshot: Option<u64>,
    pub services: ServiceOutcomes,
}

/// How the services of a whole application have come up on this copy, by their names.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceOutcomes {
    /// They have exited with an error, or keep failing.
    pub failed: Vec<String>,
    /// The jobs that have not ended, and the services that have only just started or recovered.
    pub undecided: Vec<String>,
    /// They publish a port that has been out of service for long, while no other port works.
    pub unreachable: Vec<String>,
    /// The jobs that have not succeeded yet, and the services that do not pass their health check.
    pub unconfirmed: Vec<String>,
    /// The jobs that have not succeeded, and that run again only if the owner asks.
    pub failed_jobs: Vec<String>,
    /// How often this copy has repeated a job for the owner.
    pub retries: u64,
    /// None starts, because the bucket does not take the snapshot that must precede this version.
    pub is_snapshot_stuck: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct VolumeSnapshot {
    pub number: u64,
    pub time_s: u64,
    pub size_bytes: u64,
    /// Set if guard took it before another version started, and therefore keeps it for a week.
    #[serde(default)]
    pub written_by: Option<SnapshotAuthor>,
}

/// Who has last written the files in a volume snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotAuthor {
    /// A guard up to release 0.6.0, or a single program.
    Unknown,
    /// The restore of another snapshot.
    Restore,
    /// The version with this compose hash.
    Version(String),
}

impl CopyStatus {
    /// Whether its ports may be open.
    pub fn takes_clients(&self) -> bool {
        use CopyState::*;
        match self.state {
            Serving | Stalled | Unhealthy => true,
            Starting | Standby | Frozen | Blocked | Stopping | Unknown => false,
        }
    }

    /// Whether its program is stopped, with writes that the cluster may lack.
    pub fn may_have_newest_data(&self) -> bool {
        use CopyState::*;
        match self.state {
            Frozen | Blocked | Unknown => self.is_mounted,
            Starting | Standby | Serving | Stalled | Unhealthy | Stopping => false,
        }
    }

    /// The lines that the owner can sign, each after the sentence that says what it does.
    pub fn questions(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self
            .details
            .windows(2)
            .map(|it| (it[0].as_str(), it[1].trim()));
        pairs.filter(|(_, line)| line.starts_with("Synod guard approval: "))
    }

    /// Whether an approval would not reach this copy, because it needs the lease for that and one of `copies` serves.
    /// It drops its questions within a lease, unless its disk has writes that the cluster lacks.
    pub fn is_overtaken_by<'a>(&self, mut copies: impl Iterator<Item = &'a Self>) -> bool {
        !self.is_mounted && !self.began_with_restore && copies.any(Self::takes_clients)
    }
}

/// What one copy reports about itself. It has no free text, so it cannot show an operator a line to sign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct CopyReport {
    /// The copy's host name.
    pub name: String,
    pub state: CopyState,
    /// The copy holds the volume's lease, or takes it again and again because its start is blocked.
    pub claims_lease: bool,
    /// A request to the bucket keeps failing, or gets no answer.
    pub bucket_stuck: bool,
    /// The bucket has lacked some writes for too long.
    pub checkpoint_overdue: bool,
    /// A job has not succeeded, and waits for the owner.
    #[serde(default)]
    pub job_failed: bool,
}

impl CopyReport {
    /// A report's key is this prefix, the volume's name, a slash, and an id of the copy.
    pub const PREFIX: &str = "synod/published/";
    const BYTES_MAX: usize = 512;
    const NAME_LEN_MAX: usize = 64;
    const VOLUME_LEN_MAX: usize = 128;

    /// Returns the volume's name and the report, or `None` if either is malformed. An application can write anything
    /// under [`Self::PREFIX`].
    pub fn parse(key: &[u8], value: &[u8]) -> Option<(String, Self)> {
        let is_plain = |text: &str, len_max| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
            text.len() <= len_max && text.bytes().all(is_allowed)
        };
        let path = str::from_utf8(key).ok()?.strip_prefix(Self::PREFIX)?;
        let (volume, _) = path.split_once('/')?;
        if volume.is_empty()
            || !is_plain(volume, Self::VOLUME_LEN_MAX)
            || value.len() > Self::BYTES_MAX
        {
            return None;
        }
        let report: Self = serde_json::from_slice(value).ok()?;
        is_plain(&report.name, Self::NAME_LEN_MAX).then(|| (volume.to_owned(), report))
    }
}
