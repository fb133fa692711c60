//! The keys and values of every load.

use crate::pb;
use bytes::Bytes;

/// All keys are in this range.
const RANGE: (&str, &str) = ("key/", "key0");

/// Asks for all keys.
pub fn range() -> pb::KeyRequest {
    pb::KeyRequest {
        key: RANGE.0.into(),
        value: RANGE.1.into(),
    }
}

/// Scatters consecutive numbers over the keyspace. The factor is odd, so no two collide.
pub fn key(number: u64) -> Bytes {
    format!(
        "{}{:016x}",
        RANGE.0,
        number.wrapping_mul(0x9e37_79b9_7f4a_7c15)
    )
    .into()
}

pub fn value_of(key: &[u8], len: usize) -> Bytes {
    let mut value = key.repeat(len.div_ceil(key.len()));
    value.truncate(len);
    value.into()
}
