//! Decodes byte strings as slices of the buffer that holds them, so that a value is not copied on its way to the store.
//!
//! serde cannot pass an owner to `Deserialize`, so the thread remembers the buffer. The decoded value is equal either way.

use bytes::Bytes;
use serde::{Deserialize, Deserializer};
use std::cell::RefCell;

thread_local! {
    static BUFFER: RefCell<Option<Bytes>> = const { RefCell::new(None) };
}

/// Puts the previous buffer back, also after a panic.
struct Restore(Option<Bytes>);

impl Drop for Restore {
    fn drop(&mut self) {
        BUFFER.set(self.0.take());
    }
}

/// Runs a postcard decoder, whose calls of [`deserialize`] then share `buffer`.
pub(crate) fn within<T>(buffer: &Bytes, decode: impl FnOnce(&[u8]) -> T) -> T {
    let _restore = Restore(BUFFER.replace(Some(buffer.clone())));
    decode(buffer)
}

/// For `#[serde(deserialize_with)]`. The field keeps its whole buffer alive, so a state machine must store a copy.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    BUFFER.with_borrow(|buffer| {
        let Some(buffer) = buffer else {
            return Bytes::deserialize(deserializer);
        };
        let part = <&[u8]>::deserialize(deserializer)?;
        let (outer, inner) = (buffer.as_ptr_range(), part.as_ptr_range());
        Ok(match outer.start <= inner.start && inner.end <= outer.end {
            true => buffer.slice_ref(part),
            false => Bytes::copy_from_slice(part),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_part_of_the_current_buffer_is_shared() {
        let (buffer, other) = (Bytes::from(vec![2, 7, 8]), [1, 9]);
        let decode =
            |bytes: &[u8]| deserialize(&mut postcard::Deserializer::from_bytes(bytes)).unwrap();
        let (shared, copied) = (within(&buffer, decode), decode(&buffer));
        assert_eq!(shared, copied);
        assert_eq!(shared.as_ptr(), buffer[1..].as_ptr());
        assert_ne!(copied.as_ptr(), shared.as_ptr());
        assert_eq!(within(&buffer, |_| decode(&other))[..], [9]);
    }
}
