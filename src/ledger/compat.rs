//! The Rust paths of earlier releases.

/// These items are now at the crate's root.
pub mod accounts {
    pub use crate::{Accounts, Decision, Judgement, Session, Settlement, TradeRecord, WrongTrade};
}
