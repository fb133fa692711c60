//! This crate is internal to Synod and has no stable API.
//!
//! It holds the model of the membership contract, which the simulation and the election core's own tests both use.
#![doc(hidden)]

pub mod contract;
