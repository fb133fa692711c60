//! `GET /admission`: which compose and image hashes a node admits, from when, and what the members run.

use serde::{Deserialize, Serialize};

/// `GET /admission`. All times are block times, in Unix seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Admission {
    /// The policy's `contract_delay_s`. Null if the node admits only the hashes in its policy.
    pub delay_s: Option<u64>,
    /// The delay that the contract applies for the KMS. Null if the contract has none, or was not read yet.
    pub kms_delay_s: Option<u64>,
    /// The newest agreed block at which the lists were checked. Null before the first read.
    pub block: Option<u64>,
    /// The time of that block.
    pub block_time: Option<u64>,
    /// Why the latest read failed. Earlier decisions stay in force.
    pub error: Option<String>,
    /// The hashes that have a recent event or that a member runs. An older hash that nobody runs is not listed.
    pub hashes: Vec<AllowedHash>,
    /// The active members.
    pub members: Vec<MemberSoftware>,
}

/// A compose or image hash.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct AllowedHash {
    /// The list that it belongs to.
    pub kind: HashKind,
    /// 64 hex digits.
    pub hash: String,
    /// Whether it counts.
    pub state: HashState,
    /// When it was added. Null if it was removed, or added before the blocks that the node has read.
    pub added_at: Option<u64>,
    /// When its delay ends or ended. Null if `added_at` is.
    pub effective_at: Option<u64>,
}

/// One of the contract's two lists.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HashKind {
    /// SHA-256 of `app-compose.json`.
    #[default]
    Compose,
    /// The hash of a dstack OS image.
    Image,
}

/// The state of a hash in the contract. A node also admits the hashes in its own policy, whatever their state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum HashState {
    /// It is inside its delay.
    Pending,
    /// Its delay has ended.
    Allowed,
    /// The owner removed it.
    Removed,
    /// It has no recent event, and `isAppAllowed` accepts no member that runs it.
    #[default]
    Unknown,
}

/// What a member runs, according to the evidence that this node verified.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct MemberSoftware {
    /// The member's token.
    pub token_id: u64,
    /// As in `GET /members`: self, admitted, refused, pending or unattested.
    pub standing: String,
    /// Null if its evidence was not verified.
    pub compose_hash: Option<String>,
    /// Null if its evidence was not verified, or names no image.
    pub image_hash: Option<String>,
}
