//! Uses every public Rust item of each release. Nothing here runs: the test is that it compiles.
//!
//! An error in these modules means that a change breaks callers of a release. Undo the change, and add a new type or
//! function instead.
#![allow(dead_code, deprecated, non_snake_case, unused, clippy::all)]
#![allow(clippy::too_many_lines)]

#[rustfmt::skip] mod v0_1_0;
#[rustfmt::skip] mod v0_2_0;
#[rustfmt::skip] mod v0_3_0;
#[rustfmt::skip] mod v0_4_0;

/// Stands for a value of the given type.
const fn any<T>() -> T {
    panic!("this code is only type-checked")
}

/// Callers may spawn the future on a multi-threaded runtime.
fn send<F: Send>(future: F) -> F {
    future
}
