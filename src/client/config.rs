//! Which cluster to trust, and how to authenticate to it.

use std::path::PathBuf;
use std::time::Duration;
use synod_attest::Policy;
use synod_wire::{Address, Hash, Term};

/// The cluster to trust. Only `nodes` and `timeout` may come from the host. Compile the other fields into the program,
/// or take them from its measured configuration.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Config {
    /// The nodes' API URLs, such as `https://node1.example:8081`.
    pub nodes: Vec<String>,
    /// The chain of the membership contract.
    pub chain_id: u64,
    /// The membership contract.
    pub contract: Address,
    /// What each signer's evidence must meet. A simulated cluster needs `insecure_simulator_root`.
    pub policy: Policy,
    /// Accepts only the log with this id.
    pub log_id: Option<Hash>,
    /// The fewest signers of an answer. The default is 2, because signers state the size of the cluster themselves, so
    /// one broken TEE could claim to be the majority of a cluster of one.
    pub min_signers: usize,
    /// A recovery whose loss is accepted, by its term. The default of 0 accepts none.
    pub accepted_recovery: Term,
    /// If set, a cold start beyond this many is treated like a recovery.
    pub max_cold_starts: Option<u64>,
    /// PEM certificates that the nodes' TLS certificates must chain to. Answers are verified without it, but whoever
    /// intercepts the connection can then read names, digests and notes. A token needs it for `https://`.
    pub tls_ca: Option<String>,
    /// How long a request is retried. The default is 60 seconds.
    pub timeout: Duration,
}

impl Config {
    /// The required settings, with defaults for the others.
    pub fn new(nodes: Vec<String>, chain_id: u64, contract: Address, policy: Policy) -> Self {
        Self {
            nodes,
            chain_id,
            contract,
            policy,
            log_id: None,
            min_signers: 2,
            accepted_recovery: Term(0),
            max_cold_starts: None,
            tls_ca: None,
            timeout: Duration::from_secs(60),
        }
    }
}

/// How the client authenticates. It has no `Debug`, because it may hold a token.
#[derive(Clone)]
#[non_exhaustive]
pub enum Credentials {
    /// A certificate from the dstack guest agent on this socket. The application gets its own namespace.
    Agent(PathBuf),
    /// The cluster's API token. Everybody who has it can advance the counters of this shared namespace.
    Token(String),
    /// The shared namespace of a development cluster that needs no token.
    Anonymous,
}
