//! Other guest agents: a recording of dstack's simulator, and a proxy that alters responses.
#![allow(dead_code)] // each suite uses its part

pub mod liar;
pub mod official;
