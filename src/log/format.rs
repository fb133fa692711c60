//! Everything that is stored or transmitted. The encoding is postcard, so the order of fields and variants is part of
//! the format. `src/counter/golden.rs` compares these bytes with those of each release.

pub mod audit;
pub mod entry;
pub mod hashed;
pub mod level;
pub mod record;
pub mod repair;
pub(crate) mod round;
pub mod rpc;
pub mod salt;
pub(crate) mod sha256;
pub mod shared;
pub mod snapshot;
pub mod stream;
pub mod types;
pub(crate) mod values;

use serde::Serialize;

/// The version of the log's database file in release 0.1.0. It is only read.
pub const LOG_FORMAT: u8 = 4;
/// Its version in release 0.2.0, which is only read too. The level and the program's own state machines follow it.
pub const LOG_FORMAT_WITH_LEVEL: u8 = 5;
/// Its current version, whose entries are in segments. The same fields follow it.
pub const LOG_FORMAT_WITH_SEGMENTS: u8 = 6;

/// Appends the encoding of `value` to `out`.
pub fn extend(out: Vec<u8>, value: &impl Serialize) -> Vec<u8> {
    // `to_extend` would copy a byte at a time.
    postcard::to_io(value, out).expect("writing to memory does not fail")
}

/// The encoding of `value`, in one allocation.
pub(crate) fn encoded(value: &impl Serialize) -> Vec<u8> {
    extend(Vec::with_capacity(encoded_len(value)), value)
}

/// Whether `bytes` are the encoding of `value`. It copies nothing.
pub(crate) fn encodes_as(value: &impl Serialize, bytes: &[u8]) -> bool {
    postcard::serialize_with_flavor(value, Expected(bytes)).unwrap_or(false)
}

/// The bytes that an encoder has still to produce.
struct Expected<'a>(&'a [u8]);

impl postcard::ser_flavors::Flavor for Expected<'_> {
    type Output = bool;

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.try_extend(&[byte])
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        match self.0.split_off(..bytes.len()) {
            Some(expected) if std::ptr::eq(expected, bytes) || expected == bytes => Ok(()),
            _ => Err(postcard::Error::SerializeBufferFull),
        }
    }

    fn finalize(self) -> postcard::Result<bool> {
        Ok(self.0.is_empty())
    }
}

/// The length of the encoding of `value`.
pub fn encoded_len(value: &impl Serialize) -> usize {
    postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default())
        .unwrap_or(usize::MAX)
}
