//! The client of the membership contract. Its layers are `rpc` (transport), `read` and `write` (transactions), and each
//! uses only those before it. [`anchor`], [`transaction`] and the owners' modules combine them. It touches the RPC
//! endpoints, the clock and keystore files.
//!
//! Responses are checked where possible: chain id, code, digests, hashes and log addresses. Every request has a timeout
//! and every response a size limit. A view is read at one block hash. The caller waits for confirmations and decides
//! what to spend on; this crate only enforces the daily budget. No alloy type is public.

mod abi;
pub mod anchor;
mod convert;
mod error;
mod ether;
#[cfg(feature = "operator")]
pub mod governance;
#[cfg(feature = "operator")]
pub mod operator;
#[cfg(feature = "operator")]
pub mod pinned;
mod read;
mod rpc;
mod tls;
pub mod transaction;
mod write;

pub use error::ChainError;
pub use ether::{ether, in_ether};
pub use read::endings::{Ending, Fate};
#[cfg(feature = "operator")]
pub use read::events::{Bookmark, ContractChanges, Event};
#[cfg(feature = "operator")]
pub use read::voters::Tenure;
pub use read::{Chain, ChainSettings, allow_list, follow, probe};
pub use read::{elections::ElectionRecord, getters::TokenState};
pub use rpc::{Pace, RequestCount, shown, urgent, waiting_out_outages};
pub use tls::{ClientIdentity, Roots, SCHEMES, TlsError, pinned_client};
pub use write::budget::{Budget, Spent};
pub use write::membership::{Prices, Registered, Registration};
pub use write::rates::Rates;
pub use write::{Sent, Wallet, price::Cost};
