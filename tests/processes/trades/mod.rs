//! Trades between real nodes.

mod batches;
mod compromised_leader;
mod compromised_member;
mod consent;
mod notes;
mod packet_loss;
pub mod settlement;
