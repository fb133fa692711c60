//! The body of `GET /upgrade`.

use serde::{Deserialize, Serialize};

/// The cluster's feature level, and what each member supports.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UpgradeStatus {
    /// The cluster's feature level, as far as this node has applied the log.
    pub feature_level: u8,
    /// The highest level that every voter supports. Null while a voter has not reported.
    pub supported_level: Option<u8>,
    /// The contract's active members and Raft's voters, by token.
    pub members: Vec<MemberVersion>,
}

/// A member's version and its part in the log, as this node sees them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct MemberVersion {
    /// The member.
    pub token_id: u64,
    /// The version that it reports. Null if it has not reported, or if it predates feature levels.
    pub version: Option<String>,
    /// The highest feature level that it supports. Null if it has not reported since its last start.
    pub max_feature_level: Option<u8>,
    /// True if its program has the same state machines as this node's. Null if it has not reported.
    pub same_state_machines: Option<bool>,
    /// True if this node receives its heartbeats.
    pub reachable: bool,
    /// True if it is a Raft voter.
    pub voter: bool,
    /// True if it is the leader.
    pub leader: bool,
    /// True if it is reachable, is not recovering from a restart, and lacks at most 1,024 committed entries.
    pub caught_up: bool,
    /// Whether it can restart now. A node of an older release may not say.
    #[serde(default)]
    pub restart: Option<super::Restart>,
}
