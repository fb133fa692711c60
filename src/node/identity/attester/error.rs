//! Why this node cannot produce its own evidence.

use synod_agent::{AgentError, Family};
use synod_collateral::PlaceRefused;

/// Why there is no evidence now.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum AttestError {
    /// A call to the guest agent failed.
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// There is no collateral for this platform.
    #[error("cannot get collateral for FMSPC {fmspc} from {from}: {found}; {remedy}")]
    NoCollateral {
        fmspc: String,
        from: String,
        found: String,
        remedy: &'static str,
    },
    /// The evidence fails this node's own policy.
    #[error(
        "cannot use the guest agent at {socket}: the node needs {expected}, but got {found}; {remedy}"
    )]
    Unfit {
        socket: String,
        expected: String,
        found: String,
        remedy: &'static str,
    },
    /// `--collateral` is invalid.
    #[error("--collateral: {0}")]
    Place(#[from] PlaceRefused),
    /// The node is shutting down.
    #[error("this node is shutting down and generates no more quotes")]
    Stopping,
}

impl AttestError {
    /// Whether a retry may succeed.
    pub fn may_pass(&self) -> bool {
        match self {
            // `Info` takes a quote, too
            Self::Agent(AgentError::Answered {
                method: "GetQuote" | "Info",
                ..
            })
            | Self::NoCollateral { .. } => true,
            Self::Agent(why) => why.family() == Family::Unavailable,
            Self::Unfit { .. } | Self::Place(_) | Self::Stopping => false,
        }
    }

    /// A message for unauthenticated clients. It repeats nothing from the agent or the collateral source.
    pub fn public_text(&self) -> &'static str {
        match self {
            Self::Agent(why) => why.public_text(),
            Self::NoCollateral { .. } => {
                "collateral_missing: no valid collateral is available for this platform"
            }
            Self::Unfit { .. } => {
                "evidence_unfit: this node's own policy rejects the evidence from its guest agent"
            }
            Self::Place(_) => "collateral_place: the collateral source is invalid",
            Self::Stopping => "stopping: this node is stopping",
        }
    }
}
