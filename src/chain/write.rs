//! Transactions: `price` quotes a `request`, and the `wallet` reserves a nonce and budget, signs it and sends it.

pub mod budget;
#[cfg(feature = "operator")]
pub mod keystore;
pub mod membership;
mod nonces;
pub mod price;
mod receipt;
mod request;
mod wallet;

pub use receipt::{Receipt, Sent, mined_nonce, sent};
pub use request::{Fees, Request};
pub use wallet::{OnSigned, Policy, Wallet};
