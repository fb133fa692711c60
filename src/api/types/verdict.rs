//! The attestation verdict for a member, with every check.

use super::MemberEvidence;
use serde::{Deserialize, Serialize};

/// `GET /members/<token>/verdict`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberVerdict {
    /// Token id of the node's NFT.
    pub token_id: u64,
    /// Summary, as in `GET /members`.
    pub evidence: MemberEvidence,
    /// Checks of the last verification, in the order of the chain of trust. Empty before the first verification.
    pub checks: Vec<Check>,
}

/// One attestation check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Check {
    /// Its part of the chain of trust: `quote`, `platform`, `binding`, `guest`, `image`, `keys`, `contract`.
    pub part: String,
    /// What was compared.
    pub name: String,
    /// The value that was expected.
    pub expected: String,
    /// The value that was found.
    pub found: String,
    /// `passed`, `failed`, `not_configured` (the policy sets no value) or `not_reached` (an earlier check failed).
    pub outcome: String,
}
