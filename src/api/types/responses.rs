//! Response bodies that many routes share, as a client reads them.

use serde::Deserialize;

/// The response to a command that returns no data, such as `POST /election`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Acknowledgement {
    /// What the node did.
    pub message: String,
}

/// An error response (RFC 9457). Fields that it lacks are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ProblemDetails {
    /// HTTP status.
    pub status: u16,
    /// Stable machine-readable code.
    pub code: String,
    /// Short summary, fixed for each code.
    pub title: String,
    /// The title, or a more specific summary.
    pub error: String,
    /// What failed and what to do.
    pub detail: String,
    /// The leader, if a follower rejected a write and knows one.
    pub leader: Option<LeaderAddress>,
}

/// Where a follower believes the leader to be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct LeaderAddress {
    /// The API address that the leader advertises. It is not verified, so do not send a token there.
    pub url: Option<String>,
}
