//! Client sessions.

use serde::{Deserialize, Serialize};

/// Result of `POST /sessions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Session {
    /// The session's id. Any client that knows it can use or close the session.
    pub session: String,
    /// Send a sequence number only after the one this far below it has its response.
    pub window: u64,
    /// The session expires after this many seconds without a request.
    pub idle_timeout_s: u64,
}

impl Session {
    /// A session with this id, window and idle timeout.
    pub fn new(session: String, window: u64, idle_timeout_s: u64) -> Self {
        Self {
            session,
            window,
            idle_timeout_s,
        }
    }
}
