//! The membership contract as a node sees it: read at one block, told with the node's own wallet.
//!
//! Rules: the endpoint is not believed where it can be checked (chain id, code, digests, hashes, addresses
//! of logs); every call has a time limit and every answer a length limit; a view is read at one block hash.
//! What it does not do: wait for depth, decide what to spend on (`purse` only knows when a day's gas is spent).
//! Nobody outside sees alloy's types.

mod abi;
mod act;
pub mod allow_list;
mod ancestry;
pub mod anchor;
mod convert;
mod elections;
mod endings;
mod error;
mod ether;
mod events;
mod facts;
pub mod follow;
#[cfg(feature = "operator")]
pub mod governance;
#[cfg(feature = "operator")]
mod keystore;
mod numbers;
#[cfg(feature = "operator")]
pub mod operator;
mod outage;
mod price;
mod priority;
pub mod probe;
mod purse;
mod read;
mod receipt;
mod rpc;
mod tls;
pub mod transaction;
mod wallet;
mod witness;

pub use act::{Prices, Registered, Registration, Sent};
pub use elections::ElectionRecord;
pub use endings::{Ending, Fate};
pub use error::ChainError;
pub use ether::{ether, in_ether};
#[cfg(feature = "operator")]
pub use events::{Bookmark, Event, News};
pub use facts::TokenState;
pub use outage::waiting_out_outages;
pub use price::Cost;
pub use priority::urgent;
pub use purse::{Budget, Spent};
pub use read::{Chain, ChainSettings};
pub use rpc::{RequestCount, shown};
pub use tls::{Roots, SCHEMES, pinned_client};
pub use wallet::{Pace, Wallet};
