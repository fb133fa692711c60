//! Bounds the recursion when nested commands, transactions and their responses are decoded.

use crate::error::Error;
use serde::{Deserialize, Deserializer, de};
use std::cell::Cell;
use std::thread::LocalKey;

/// The most levels of transactions, including the outermost one.
pub const TXN_DEPTH_MAX: usize = 16;

thread_local! {
    /// The level that is being decoded. Derived implementations of `Deserialize` cannot pass it down.
    static DEPTH: Cell<usize> = const { Cell::new(1) };
    /// The same for a command within a command, which must not cost its transaction a level.
    static COMMAND_DEPTH: Cell<usize> = const { Cell::new(1) };
}

/// Restores the depth, even after a panic.
struct Restore(&'static LocalKey<Cell<usize>>, usize);

impl Drop for Restore {
    fn drop(&mut self) {
        self.0.set(self.1);
    }
}

/// Decodes a value one level down.
pub(crate) fn limited<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<T, D::Error> {
    descend(&DEPTH, TXN_DEPTH_MAX, input)
}

/// Decodes a value that may not contain another of its kind.
pub(crate) fn once<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<T, D::Error> {
    descend(&COMMAND_DEPTH, 2, input)
}

fn descend<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    depth: &'static LocalKey<Cell<usize>>,
    depth_max: usize,
    input: D,
) -> Result<T, D::Error> {
    let outer = Restore(depth, depth.get());
    if outer.1 >= depth_max {
        return Err(de::Error::custom(Error::TooDeep));
    }
    depth.set(outer.1 + 1);
    T::deserialize(input)
}
