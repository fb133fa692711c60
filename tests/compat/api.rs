//! Uses every public Rust item of release 0.1.0. Nothing here runs: the test is that it compiles.
//!
//! An error in these modules means that a change breaks callers of the release. Undo the change, and add a new type or
//! function instead.
#![allow(dead_code, deprecated, non_snake_case, unused, clippy::all)]
#![allow(clippy::too_many_lines)]

#[rustfmt::skip] mod base2histogram;
#[rustfmt::skip] mod dstack_simulator;
#[rustfmt::skip] mod synod_agent;
#[rustfmt::skip] mod synod_attest;
#[rustfmt::skip] mod synod_chain;
#[rustfmt::skip] mod synod_cli;
#[rustfmt::skip] mod synod_cluster;
#[rustfmt::skip] mod synod_collateral;
#[rustfmt::skip] mod synod_counter;
#[rustfmt::skip] mod synod_devchain;
#[rustfmt::skip] mod synod_ledger;
#[rustfmt::skip] mod synod_node;
#[rustfmt::skip] mod synod_wire;

/// Stands for a value of the given type.
const fn any<T>() -> T {
    panic!("this code is only type-checked")
}

/// Callers may spawn the future on a multi-threaded runtime.
fn send<F: Send>(future: F) -> F {
    future
}
