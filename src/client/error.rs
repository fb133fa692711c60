//! Why a request failed, sorted by what the caller should do.

use crate::counter::{Counter, Interruption, Unauthenticated};
use synod_agent::{AgentError, Family};

/// Why a request failed.
///
/// A write that fails may still have taken effect, or may do so later. Read the counter before you write again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Try again later.
    #[error("the cluster is unavailable: {0}. Check the network and the nodes, then try again")]
    Unavailable(String),
    /// The counter is not as expected, so another copy of the program has written it, or the cluster was rolled back.
    /// This copy must stop. It holds the counter as it is now, if it exists.
    #[error(
        "the counter is not as this copy last saw it: another copy has written it, or the cluster was rolled back. Stop \
         this copy"
    )]
    Forked(Option<Box<Counter>>),
    /// The local state is not the one that the counter names.
    #[error(
        "the state on disk is not the one that the counter names: the disk is an older copy or a fork, or the cluster was \
         rolled back. Restore the latest state"
    )]
    RolledBack,
    /// The cluster may have lost writes. Only a person can decide whether to go on.
    #[error("{0}. Check the application's state, then accept the loss explicitly")]
    Interrupted(Box<Interruption>),
    /// A compromised node has written the counter, or the key of its last write is lost or no longer accepted.
    #[error("{0}. Check the nodes and the application's state before you overwrite the counter")]
    Unauthenticated(Box<Unauthenticated>),
    /// The cluster rejects the request, for example for its credentials or its quota.
    #[error("the cluster refused the request: {0}")]
    Refused(String),
    /// The answers failed verification.
    #[error("the cluster's answer cannot be trusted: {0}")]
    Untrusted(String),
    /// The configuration or the request is invalid. Nothing was sent.
    #[error("{0}")]
    Invalid(String),
    /// The guest agent gave no certificate or key.
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// A [`crate::Store`] cannot use its directory.
    #[error("cannot access the state directory: {0}")]
    Io(#[from] std::io::Error),
}

impl Error {
    /// Whether the failure may pass by itself.
    pub fn is_transient(&self) -> bool {
        matches!(self, Self::Unavailable(_))
            || matches!(self, Self::Agent(why) if why.family() == Family::Unavailable)
    }
}
