//! Why a node cannot start.

use crate::datadir::DataDirError;
use crate::identity::attester::AttestError;
use synod_agent::AgentError;
use synod_chain::ChainError;
use synod_wire::Address;

/// Why a node cannot start.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum BootError {
    /// See [`DataDirError`].
    #[error(transparent)]
    Disk(#[from] DataDirError),
    /// See [`AgentError`].
    #[error(transparent)]
    Agent(#[from] AgentError),
    /// See [`ChainError`].
    #[error(transparent)]
    Chain(#[from] ChainError),
    /// The guest agent's keys or evidence are not acceptable.
    #[error(
        "cannot use the guest agent at {socket}: the node needs {expected}, but got {found}; {remedy}"
    )]
    Unfit {
        socket: String,
        expected: String,
        found: String,
        remedy: &'static str,
    },
    /// This machine and the chain do not agree on the time.
    #[error(
        "this machine's clock is {found} compared with the chain's latest block. Set the clock (in a CVM, enable \
         secure_time in app-compose.json). If the chain has stalled, use another RPC endpoint"
    )]
    Clock { found: String },
    /// The membership NFT has not been minted.
    #[error(
        "token {token} does not exist on contract {contract}; have it minted, or correct --token"
    )]
    NoToken { token: u64, contract: Address },
    /// See [`AttestError`].
    #[error(transparent)]
    Evidence(AttestError),
    /// The system has no randomness, or TLS keys cannot be made.
    #[error("cannot generate keys: {0}")]
    Keys(String),
}

impl From<AttestError> for BootError {
    fn from(why: AttestError) -> Self {
        match why {
            AttestError::Agent(why) => why.into(),
            AttestError::Unfit {
                socket,
                expected,
                found,
                remedy,
            } => Self::Unfit {
                socket,
                expected,
                found,
                remedy,
            },
            other @ (AttestError::NoCollateral { .. }
            | AttestError::Place(_)
            | AttestError::Stopping) => Self::Evidence(other),
        }
    }
}

impl BootError {
    pub(crate) fn keys(why: impl ToString) -> Self {
        Self::Keys(why.to_string())
    }
}
