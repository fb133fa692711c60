//! Appraisal tests. `hostile` and `cost` are separate binaries because they measure their own process.
#![allow(unreachable_pub)] // a test program exports nothing
#![allow(clippy::unwrap_used)] // a test says what it expects by failing

mod contract;
mod dstack_0_6;
mod faults;
mod intel;
mod keychain;
mod matrix;
mod own_root;
mod real;
mod real_boots;
mod rules;
mod sweep;
mod tcb_updates;

use synod_testing::{guest as own, vectors};
