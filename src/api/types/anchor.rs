//! The part of `GET /status` about the anchor contract.

use serde::{Deserialize, Serialize};

/// The latest anchor, as this node has read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AnchorStatus {
    /// The address of the anchor contract.
    pub contract: String,
    /// Seconds between two anchors of a busy cluster.
    pub interval_s: u64,
    /// The number of anchored log entries. 0 before the first anchor.
    pub size: u64,
    /// Their Merkle root.
    pub root: Option<String>,
    /// The term of the last recovery among them, or 0.
    pub recovery_term: u64,
    /// When the anchor was mined, in Unix seconds.
    pub block_time: Option<u64>,
    /// Seconds for which the oldest unanchored entry has waited, or 0.
    pub unanchored_s: u64,
    /// Entries have been unanchored for too long.
    pub overdue: bool,
    /// This node's log lacks the anchored entries, and not because it lags.
    pub conflict: bool,
    /// This node would refuse writes as the leader.
    pub writes_paused: bool,
    /// Why this leader's last attempt to anchor failed. It is shown only to authorised clients.
    pub error: Option<String>,
}
