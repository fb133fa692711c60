//! Errors of the RPC client and the wallet. Endpoint URLs appear without path and credentials, which are often secret.

use synod_wire::{Address, Hash};

/// Why a read or a transaction failed.
///
/// - Configuration: `RpcAddress`, `WrongChain`, `NoCode`, `NotOurContract`, `BadKey`.
/// - Temporary: `Unavailable`, `Unmined`, `Stale`, `Ahead`.
/// - Rejected: `Reverted`, `NoGas`, `OverBudget`, `TooExpensive`, `Refused`.
/// - Invalid response: `BadAnswer`.
#[derive(Debug, thiserror::Error)]
pub enum ChainError {
    /// Not an address of an endpoint.
    #[error("cannot use the RPC URL {found:?}: {why}. Write a URL such as http://127.0.0.1:8545")]
    RpcAddress {
        /// What was configured, without path and credentials.
        found: String,
        /// What does not fit.
        why: String,
    },
    /// Nobody answers, or not in time. A transaction that was being sent may still be mined: look before sending again.
    #[error(
        "RPC endpoint {rpc} is unavailable ({method}: {why}). Check that it is running and reachable"
    )]
    Unavailable {
        /// Which endpoint.
        rpc: String,
        /// What was asked.
        method: &'static str,
        /// What happened.
        why: String,
    },
    /// Another chain.
    #[error(
        "RPC endpoint {rpc}: expected chain id {expected}, found {found}. Correct the chain id or the RPC URL"
    )]
    WrongChain {
        /// Configured.
        expected: u64,
        /// What the endpoint says.
        found: u64,
        /// Which endpoint.
        rpc: String,
    },
    /// Nothing lives at the address.
    #[error(
        "no contract code at {contract} on chain id {chain_id} (RPC endpoint {rpc}). Correct the address or deploy the \
         contract"
    )]
    NoCode {
        /// Configured.
        contract: Address,
        /// Of the chain that was looked at.
        chain_id: u64,
        /// Which endpoint.
        rpc: String,
    },
    /// Something else lives at the address.
    #[error(
        "the contract at {contract} (RPC endpoint {rpc}) is not a Synod membership contract of this version ({why}). \
         Check the contract address"
    )]
    NotOurContract {
        /// Configured.
        contract: Address,
        /// Which endpoint.
        rpc: String,
        /// What does not fit.
        why: String,
    },
    /// 32 bytes that are no secp256k1 key (zero, or not below the group's order).
    #[error("the wallet's secret is not a valid secp256k1 private key. Use another key")]
    BadKey,
    /// The contract has reverted.
    #[error("the contract rejected {function}: {reason}")]
    Reverted {
        /// Which function.
        function: &'static str,
        /// The contract's error with its facts.
        reason: String,
    },
    /// The wallet cannot pay.
    #[error("wallet {wallet} cannot pay for {function}: {why}. Send ether to this wallet")]
    NoGas {
        /// The wallet that would pay.
        wallet: Address,
        /// For what.
        function: &'static str,
        /// The endpoint's words.
        why: String,
    },
    /// The day's gas is spent.
    #[error(
        "{function} would exceed the daily gas budget of wallet {wallet}: it needs {needed} wei, and {left} of \
         {budget} wei are left. Wait for --gas-budget to refill, or have the token's owner refill it with synod \
         contract adopt"
    )]
    OverBudget {
        /// The wallet that would pay.
        wallet: Address,
        /// For what.
        function: &'static str,
        /// At most.
        needed: u128,
        /// Of today's.
        left: u128,
        /// Of a day.
        budget: u128,
    },
    /// The newest block is old: the endpoint lags, or the chain stands still. What it shows may be over.
    #[error(
        "RPC endpoint {rpc} is stale: its latest block, {block}, is {age_s} s old, and the limit is {max_s} s. Signing \
         is paused until a newer block arrives. Use another endpoint, or correct this machine's clock"
    )]
    Stale {
        /// Which endpoint.
        rpc: String,
        /// Its newest.
        block: u64,
        /// By this machine's clock.
        age_s: u64,
        /// Our limit.
        max_s: u64,
    },
    /// The newest block is of a time that has not come: the endpoint lies, or this machine's clock is behind.
    #[error(
        "RPC endpoint {rpc} reports block {block} with a timestamp {ahead_s} s ahead of this machine's clock. Signing \
         is paused. Correct the clock, or use another endpoint"
    )]
    Ahead {
        /// Which endpoint.
        rpc: String,
        /// Its newest.
        block: u64,
        /// By this machine's clock.
        ahead_s: u64,
    },
    /// The endpoint wants us to sign away more than is sane.
    #[error(
        "{function} is too expensive: RPC endpoint {rpc} asks for {found} {what}, and the limit is {max}. Nothing was \
         signed at this cost. Wait for lower fees, or use another endpoint"
    )]
    TooExpensive {
        /// For what.
        function: &'static str,
        /// Gas, or wei per gas.
        what: &'static str,
        /// Our limit.
        max: u128,
        /// Its demand.
        found: u128,
        /// Which endpoint.
        rpc: String,
    },
    /// Sent, but not in a block in time. It may still be mined: look before sending again.
    #[error(
        "{function}: transaction {tx} was sent to {rpc} but was not mined within {waited_s} s. It may still be mined, \
         so look it up on the chain before you send another"
    )]
    Unmined {
        /// For what.
        function: &'static str,
        /// Its hash.
        tx: Hash,
        /// How long we waited.
        waited_s: u64,
        /// Which endpoint.
        rpc: String,
    },
    /// The endpoint answered with an error of its own.
    #[error("RPC endpoint {rpc} rejected {method}: {message} (code {code})")]
    Refused {
        /// Which endpoint.
        rpc: String,
        /// What was asked.
        method: &'static str,
        /// JSON-RPC code.
        code: i64,
        /// Its words, cut.
        message: String,
    },
    /// The endpoint answered nonsense.
    #[error("RPC endpoint {rpc} sent an invalid response to {method}: {why}. Use another endpoint")]
    BadAnswer {
        /// Which endpoint.
        rpc: String,
        /// What was asked.
        method: &'static str,
        /// What does not fit.
        why: String,
    },
}

impl ChainError {
    /// A code and a fixed message for unauthenticated clients. The full error may quote text from the endpoint.
    pub fn public_text(&self) -> &'static str {
        match self {
            Self::RpcAddress { .. } => "rpc_address: the RPC URL is invalid",
            Self::Unavailable { .. } => "rpc_unavailable: the RPC endpoint is unavailable",
            Self::WrongChain { .. } => "wrong_chain: the RPC endpoint serves a different chain",
            Self::NoCode { .. } => "no_contract: there is no contract at the configured address",
            Self::NotOurContract { .. } => {
                "other_contract: the configured address is not a Synod contract"
            }
            Self::BadKey => "bad_key: the wallet's private key is invalid",
            Self::Reverted { .. } => "reverted: the contract rejected a call",
            Self::NoGas { .. } => "no_gas: the wallet cannot pay for a transaction",
            Self::OverBudget { .. } => "over_budget: the daily gas budget is used up",
            Self::Stale { .. } => "rpc_stale: the RPC endpoint's latest block is too old",
            Self::Ahead { .. } => {
                "rpc_ahead: the RPC endpoint's latest block is dated in the future"
            }
            Self::TooExpensive { .. } => "too_expensive: the RPC endpoint asks for too much gas",
            Self::Unmined { .. } => "unmined: a transaction was sent but is not mined yet",
            Self::Refused { .. } => "rpc_refused: the RPC endpoint returned an error",
            Self::BadAnswer { .. } => "rpc_nonsense: the RPC endpoint sent an invalid response",
        }
    }
}
