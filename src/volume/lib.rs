//! This crate is internal to Synod and has no stable API.

#![doc(hidden)]

mod lease;

pub use lease::{LeaseState, Standing};
