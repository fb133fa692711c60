//! The part of `GET /status` that says whether this node is admitted, and whether it will stay so.

use super::{AnchorStatus, Status};
use serde::{Deserialize, Serialize};

/// `GET /status`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "Status")
)]
pub struct FullStatus {
    /// The node, its chain and its log.
    #[serde(flatten)]
    pub status: Status,
    /// Its admission.
    #[serde(flatten)]
    pub admission: AdmissionStatus,
    /// True if the credentials of this request also allow writes.
    #[serde(default)]
    pub can_write: bool,
    /// How long this node's log entries take to commit.
    #[serde(default)]
    pub commit_latency: CommitLatency,
    /// The cluster's feature level, as far as this node has applied the log. Null until the log is open.
    #[serde(default)]
    pub feature_level: Option<u8>,
    /// The latest anchor. Null without an anchor contract, and until the node has read it.
    #[serde(default)]
    pub anchor: Option<AnchorStatus>,
}

/// Sampled times from this node's append of a log entry until it applies the entry, as totals since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct CommitLatency {
    /// Entries that were timed.
    pub count: u64,
    /// The sum of their times, in microseconds.
    pub total_us: u64,
}

/// This node's admission, and what it trusts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AdmissionStatus {
    /// The members that reject this node's evidence.
    #[serde(default)]
    pub rejected_by: Vec<Rejection>,
    /// This platform under Intel's current and coming TCB levels. Null until the first check.
    #[serde(default)]
    pub tcb: Option<Tcb>,
    /// Stale disks that a cold start survives without losing an acknowledged write: a number, or `all`.
    #[serde(default)]
    pub rollback_tolerance: String,
}

/// Why a member rejects this node's evidence, as that member reported it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Rejection {
    /// The member.
    pub token_id: u64,
    /// The name of the first check that failed.
    pub check: String,
    /// What the member's policy expects.
    pub expected: String,
    /// What the member found in this node's evidence.
    pub found: String,
}

/// This platform under Intel's TCB levels.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Tcb {
    /// The state.
    pub state: TcbState,
    /// When the policy is expected to stop admitting this platform, in Unix seconds. Null if no date is known.
    pub deadline: Option<u64>,
    /// The state in words.
    pub detail: String,
}

/// How a platform stands under Intel's TCB levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TcbState {
    /// The platform also meets the newest level that Intel has published.
    Current,
    /// Intel's coming level will demote the platform.
    UpdatePending,
    /// Intel has demoted the platform, and the policy still admits it.
    GracePeriod,
    /// The policy no longer admits the platform.
    Rejected,
    /// The check could not be made.
    #[serde(other)]
    Unknown,
}

impl Tcb {
    /// Whether the host has to be updated.
    pub fn needs_update(&self) -> bool {
        match self.state {
            TcbState::UpdatePending | TcbState::GracePeriod | TcbState::Rejected => true,
            TcbState::Current | TcbState::Unknown => false,
        }
    }
}
