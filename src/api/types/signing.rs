//! The part of `GET /status` about signed answers and compromised nodes.

use serde::{Deserialize, Serialize};

/// How this node signs checkpoints, and whom it refuses as its leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SigningStatus {
    /// This node runs with `--strict-signing`.
    pub strict: bool,
    /// For a client whose policy asks for that, if every voter is strict. Other clients tolerate none.
    pub compromised_nodes_tolerated: u64,
    /// Why this node signs no checkpoint now. Null if it does.
    pub refusal: Option<String>,
    /// The members in which this node has no confidence.
    pub distrusted: Vec<Distrusted>,
}

/// A member that may not lead.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Distrusted {
    /// Its token.
    pub token_id: u64,
    /// `contradiction`, `mismatch` or `complaints`.
    pub reason: String,
    /// What happened, and what to do.
    pub detail: String,
}
