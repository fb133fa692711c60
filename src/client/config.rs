//! Which cluster to trust, and how to authenticate to it.

use std::path::PathBuf;
use std::time::Duration;
use synod_agent::KeyEpoch;
use synod_attest::contract::ContractRule;
use synod_attest::{ClientPolicy, Policy};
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
    /// Also accepts the compose and image hashes that the contract allows.
    pub follow_contract: Option<FollowContract>,
    /// Sends every request only to a node whose evidence names the connection's TLS key, as [`crate::Etcd`] always does.
    pub attested_tls: bool,
    /// Accepts only the log with this id.
    pub log_id: Option<Hash>,
    /// The fewest signers of an answer. The default is 2, because signers state the size of the cluster themselves, so
    /// one broken TEE could claim to be the majority of a cluster of one.
    pub min_signers: usize,
    /// The fewest different processors that must sign an answer. Without it, one broken processor can be a majority.
    pub signer_quorum: Option<usize>,
    /// Accepts an answer only from more than (n + 1) / 2 of the n voters, and at least three. Each needs its own
    /// processor, and `strict-signing` in its measured file. One compromised node then cannot roll a counter back.
    pub survive_compromised_node: bool,
    /// Refuses counters that were last written in an earlier epoch, or without a MAC. Never lower or remove it.
    pub min_key_epoch: Option<KeyEpoch>,
    /// Whether an application adds a MAC to its writes, and checks it. It is on by default. Without it, a single
    /// compromised node can roll the application back. Every client of a counter needs the same setting.
    pub authenticate_writes: bool,
    /// A recovery whose loss is accepted, by its term. The default of 0 accepts none.
    pub accepted_recovery: Term,
    /// How many cold starts of the cluster are accepted. A further one is treated like a recovery, unless the counter
    /// has been written since. The default is 0. `None` accepts all, and so believes a cluster whose disks were all
    /// rolled back.
    pub max_cold_starts: Option<u64>,
    /// PEM certificates that the nodes' TLS certificates must chain to. Answers are verified without it, but whoever
    /// intercepts the connection can then read names, digests and notes. A token needs it for `https://`.
    pub tls_ca: Option<String>,
    /// How long a request is retried. The default is 60 seconds.
    pub timeout: Duration,
}

impl Config {
    /// Like [`Self::new`], with a policy that may count signers by processor.
    pub fn with_policy(
        nodes: Vec<String>,
        chain_id: u64,
        contract: Address,
        policy: ClientPolicy,
    ) -> Self {
        Self {
            signer_quorum: policy.signer_quorum,
            survive_compromised_node: policy.survive_compromised_node,
            ..Self::new(nodes, chain_id, contract, policy.policy)
        }
    }

    /// The required settings, with defaults for the others.
    pub fn new(nodes: Vec<String>, chain_id: u64, contract: Address, policy: Policy) -> Self {
        Self {
            nodes,
            chain_id,
            contract,
            policy,
            follow_contract: None,
            attested_tls: false,
            log_id: None,
            min_signers: 2,
            signer_quorum: None,
            survive_compromised_node: false,
            min_key_epoch: None,
            authenticate_writes: true,
            accepted_recovery: Term(0),
            max_cold_starts: Some(0),
            tls_ca: None,
            timeout: Duration::from_secs(60),
        }
    }
}

/// How the client reads the contract's allowed hashes.
#[derive(Clone)]
pub struct FollowContract {
    pub(crate) rule: ContractRule,
    pub(crate) rpc: Vec<String>,
    pub(crate) hosts: Vec<String>,
    pub(crate) agree: usize,
    pub(crate) rpc_ca: Option<String>,
    /// The policy's `follow_from_block`, with which the client also follows the processors and the voters.
    pub(crate) from_block: Option<u64>,
    pub(crate) api_port_offset: i32,
}

impl FollowContract {
    /// Only the URLs in `rpc` may come from the host. Each must be on a different one of `hosts`, and an answer counts
    /// when `agree` of them give it.
    pub fn new(rule: ContractRule, rpc: Vec<String>, hosts: Vec<String>, agree: usize) -> Self {
        Self {
            rule,
            rpc,
            hosts,
            agree,
            rpc_ca: None,
            from_block: None,
            api_port_offset: 0,
        }
    }

    /// Trusts these PEM certificates for the RPC endpoints, instead of the public roots.
    #[doc(hidden)]
    #[must_use]
    pub fn with_rpc_ca(self, rpc_ca: Option<String>) -> Self {
        Self { rpc_ca, ..self }
    }

    /// Also follows the contract's processors and voters, if the policy has `follow_from_block`. A voter's API is
    /// expected `api_port_offset` ports above the link that it has registered.
    #[doc(hidden)]
    #[must_use]
    pub fn with_voters(self, from_block: Option<u64>, api_port_offset: i32) -> Self {
        Self {
            from_block,
            api_port_offset,
            ..self
        }
    }

    /// Whether the processors and the voters are followed too.
    #[doc(hidden)]
    pub fn follows_voters(&self) -> bool {
        self.from_block.is_some()
    }
}

/// Leaves out the URLs, which may hold API keys.
impl std::fmt::Debug for FollowContract {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:?} by {} of {:?}", self.rule, self.agree, self.hosts)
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
