//! Bounds the recursion when nested transactions and their responses are decoded.

use crate::error::Error;
use serde::{Deserialize, Deserializer, de};
use std::cell::Cell;

/// The most levels of transactions, including the outermost one.
pub const TXN_DEPTH_MAX: usize = 16;

thread_local! {
    /// The level that is being decoded. Derived implementations of `Deserialize` cannot pass it down.
    static DEPTH: Cell<usize> = const { Cell::new(1) };
}

/// Restores the depth, even after a panic.
struct Restore(usize);

impl Drop for Restore {
    fn drop(&mut self) {
        DEPTH.set(self.0);
    }
}

/// Decodes a value one level down.
pub(crate) fn limited<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    input: D,
) -> Result<T, D::Error> {
    let outer = Restore(DEPTH.get());
    if outer.0 >= TXN_DEPTH_MAX {
        return Err(de::Error::custom(Error::TooDeep));
    }
    DEPTH.set(outer.0 + 1);
    T::deserialize(input)
}
