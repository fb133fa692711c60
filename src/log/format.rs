//! Everything that is stored or transmitted. The encoding is postcard, so the order of fields and variants is part of
//! the format. `src/counter/golden.rs` compares these bytes with those of each release.

pub mod audit;
pub mod entry;
pub mod level;
pub mod record;
pub(crate) mod round;
pub mod rpc;
pub mod salt;
pub mod snapshot;
pub mod stream;
pub mod types;

use serde::Serialize;

/// The version of the log's database file at feature level 1.
pub const LOG_FORMAT: u8 = 4;
/// Its version from level 2 on. The level and the program's own state machines follow it.
pub const LOG_FORMAT_WITH_LEVEL: u8 = 5;
/// Its version once the entries are in segments, from level 3 on. The same fields follow it.
pub const LOG_FORMAT_WITH_SEGMENTS: u8 = 6;

/// Appends the encoding of `value` to `out`.
pub fn extend(out: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, out).expect("writing to memory does not fail")
}

/// The length of the encoding of `value`.
pub fn encoded_len(value: &impl Serialize) -> usize {
    postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default())
        .unwrap_or(usize::MAX)
}
