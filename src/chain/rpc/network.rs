//! A chain's endpoints, id and timing, which is all that a transaction needs to know about it.

use crate::rpc::Endpoints;
use std::time::Duration;

/// How long a transaction may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// After this time it is sent again with higher fees.
    pub again: Duration,
    /// After this time the sender stops waiting.
    pub give_up: Duration,
    /// The greatest age of the latest block at signing. `None` for a chain that mines only on demand.
    pub stale: Option<Duration>,
}

impl Default for Pace {
    /// For a chain with a block every 12 s or faster.
    fn default() -> Self {
        Self {
            again: Duration::from_secs(15),
            give_up: Duration::from_secs(60),
            stale: None,
        }
    }
}

/// The chain as a wallet needs it.
#[derive(Clone, Copy)]
pub(crate) struct Network<'a> {
    /// The RPC endpoints.
    pub endpoints: &'a Endpoints,
    /// EIP-155.
    pub chain_id: u64,
    /// The timeouts.
    pub pace: Pace,
}
