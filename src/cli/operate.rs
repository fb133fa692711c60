//! Commands that run, prepare and inspect a node.

pub(crate) mod agent;
#[cfg(feature = "operator")]
mod applications;
pub(crate) mod check;
#[cfg(feature = "operator")]
pub(crate) mod completions;
pub(crate) mod compose;
mod conditions;
pub(crate) mod doctor;
pub(crate) mod explain;
pub(crate) mod findings;
pub(crate) mod health;
pub(crate) mod inspect;
pub(crate) mod node;
