//! What operators see of a node: its status, metrics, event stream, trace, messages and alerts. No protocol decision depends
//! on any of it.

pub mod alerts;
pub mod conditions;
pub(crate) mod confidence;
pub mod events;
pub(crate) mod import;
pub(crate) mod kv_space;
pub mod levels;
pub mod messages;
pub mod metrics;
pub(crate) mod refusals;
pub mod status;
pub(crate) mod trace;
pub(crate) mod volumes;
pub mod webhook;
