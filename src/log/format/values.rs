//! The table of an entry's large values, from feature level 4 on. It lets a node hash a value once, and use that hash
//! for the chain hash, the Merkle leaf and the receipt.
//!
//! The table is a list of pairs: the distance from the end of the previous value, and the length. An entry's digest is
//! the SHA-256 of its bytes, with each value replaced by its own SHA-256. The table precedes the values and is hashed
//! as it is, so no two entries give the same input, whichever ranges a leader lists.

use super::extend;
use super::sha256::Sha256;
use postcard::ser_flavors::Flavor;
use std::ops::Range;
use synod_wire::Hash;

/// A shorter value costs less to hash again than to list.
pub(super) const VALUE_LEN_MIN: usize = 128;

/// An entry's tag and what follows it, before the leader stamps it.
pub(crate) struct Body {
    pub bytes: Vec<u8>,
    /// The large byte strings among them, in order.
    pub values: Vec<Range<usize>>,
}

impl From<Vec<u8>> for Body {
    fn from(bytes: Vec<u8>) -> Self {
        let values = Vec::new();
        Self { bytes, values }
    }
}

/// Postcard writes each byte string in one piece.
impl Flavor for Body {
    type Output = Self;

    #[inline]
    fn try_push(&mut self, byte: u8) -> postcard::Result<()> {
        self.bytes.push(byte);
        Ok(())
    }

    #[inline]
    fn try_extend(&mut self, bytes: &[u8]) -> postcard::Result<()> {
        let start = self.bytes.len();
        if bytes.len() >= VALUE_LEN_MIN {
            self.values.push(start..start + bytes.len());
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<Self> {
        Ok(self)
    }
}

impl Body {
    pub(super) fn table(&self) -> Vec<u8> {
        let mut end = 0;
        let row = |value: &Range<usize>| {
            let gap = value.start - std::mem::replace(&mut end, value.end);
            (gap, value.len())
        };
        let rows = Vec::from_iter(self.values.iter().map(row));
        extend(Vec::with_capacity(3 + 6 * rows.len()), &rows)
    }
}

/// Reads a number in its shortest encoding.
fn take_number(bytes: &mut &[u8]) -> Option<usize> {
    let (number, rest) = postcard::take_from_bytes::<u32>(bytes).ok()?;
    let encoding = &bytes[..bytes.len() - rest.len()];
    *bytes = rest;
    (!matches!(encoding, [_, .., 0])).then_some(number as usize)
}

/// Reads the table at the start of `bytes`, and returns the body after it. It passes each value's place in the body to
/// `visit`. `None` unless the table is canonical, is not empty, and lists only large values within the body.
pub(super) fn read_table(mut bytes: &[u8], mut visit: impl FnMut(Range<usize>)) -> Option<&[u8]> {
    let (count, mut end) = (take_number(&mut bytes)?, 0);
    for _ in 0..count {
        let start = end + take_number(&mut bytes)?;
        end = start + take_number(&mut bytes).filter(|len| *len >= VALUE_LEN_MIN)?;
        bytes.get(start..end)?;
        visit(start..end);
    }
    (count > 0).then_some(bytes)
}

/// The hashes of an entry that has a table.
pub(crate) struct Digests {
    pub entry: Hash,
    /// Each value's place in the body, and its SHA-256.
    values: Vec<(Range<usize>, Hash)>,
}

impl Digests {
    /// `None` unless `entry` has a valid table at `table_start`.
    pub(super) fn of(entry: &[u8], table_start: usize) -> Option<Self> {
        let mut values = Vec::new();
        let visit = |place| values.push((place, Hash::ZERO));
        let body = read_table(entry.get(table_start..)?, visit)?;
        let mut digest = Sha256::new();
        digest.update(b"synod/values/v1\0");
        digest.update(&entry[..entry.len() - body.len()]);
        let mut end = 0;
        for (place, hash) in &mut values {
            *hash = Sha256::of(&[&body[place.clone()]]);
            digest.update(&body[end..place.start]);
            digest.update(&hash.0);
            end = place.end;
        }
        digest.update(&body[end..]);
        let entry = digest.finish();
        Some(Self { entry, values })
    }

    /// The hash of `value`, if it is that very slice of `body` which the table lists.
    pub(super) fn find(&self, body: &[u8], value: &[u8]) -> Option<Hash> {
        let start = value.as_ptr().addr().checked_sub(body.as_ptr().addr())?;
        let at = self.values.binary_search_by_key(&start, |it| it.0.start);
        let (place, hash) = &self.values[at.ok()?];
        (place.len() == value.len()).then_some(*hash)
    }
}

#[cfg(test)]
mod tests;
