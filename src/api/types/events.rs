//! The events of `GET /events` that are not the body of another route.

use serde::{Deserialize, Serialize};

/// `state`: how this node is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateEvent {
    /// In one sentence.
    pub sentence: String,
    /// What somebody has to do, if the node waits for that.
    pub remedy: Option<String>,
    /// As in `/status`.
    pub phase: String,
    /// Election term in the contract.
    pub term: u64,
    /// The leader's token.
    pub leader: Option<u64>,
    /// Increments are taken here.
    pub takes_writes: bool,
}

/// `line`: what is said to people, as at the prompt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineEvent {
    /// It may quote what came from outside.
    pub text: String,
}
