//! Transactions: `price` quotes a `request`, and the `wallet` reserves a nonce and budget, signs it and sends it.

pub(crate) mod budget;
#[cfg(feature = "operator")]
pub(crate) mod keystore;
pub(crate) mod membership;
mod nonces;
pub(crate) mod price;
pub(crate) mod rates;
mod receipt;
mod request;
mod wallet;

pub use receipt::Sent;
pub(crate) use receipt::{Receipt, mined_nonce, sent};
pub(crate) use request::{Fees, Request};
pub use wallet::Wallet;
pub(crate) use wallet::{OnSigned, Policy};
