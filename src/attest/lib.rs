//! Evidence in, verdict out: what a quote, an event log, a compose text and a key chain prove together, given the
//! hardware maker's endorsements, a policy, the anchors that count, and the time.
//!
//! Rule: pure (no socket, clock, environment or randomness), everything parsed is bounded, and a verdict carries every
//! comparison that was made, with both values. Only [`appraise`] lets evidence through, and [`contract`] builds on it;
//! `Simulated` comes out of the same
//! code as `Verified`, and only the class of the anchor tells them apart.

pub mod anchor;
pub mod appraisal;
pub mod bare_quote;
mod bench;
mod binding;
mod config_id;
pub mod contract;
pub mod date;
mod dcap;
pub mod document;
pub mod endorsements;
pub mod event_log;
mod guest;
mod image;
pub mod keychain;
mod keys;
mod platform;
pub mod policy;
pub mod quote;
pub mod report_data;
pub mod tcb;
pub mod verdict;

pub use anchor::{Anchor, AnchorClass, Anchors};
pub use appraisal::appraise;
pub use document::{Document, DocumentRefused};
pub use endorsements::{Endorsements, EndorsementsRefused, PckCa, PlatformId};
pub use platform::{PlatformJudged, judge_platform};
pub use policy::{Measured, NodePolicy, Own, Policy, PolicyRefused};
pub use verdict::{
    Age, Check, Class, Evidence, Expected, KeyChain, Outcome, Platform, PlatformFault, Reason,
    Statement, Verdict,
};
