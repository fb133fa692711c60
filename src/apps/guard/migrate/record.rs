//! The stored form of a batch of changes.
//!
//! ```text
//! version(1) hash of the previous record(32) key epoch(9) salt(32) ciphertext tag(16)
//! ```
//! The key is HKDF-SHA256 of the epoch's secret and all that precedes the ciphertext. The random salt gives each record
//! its own key, so ChaCha20-Poly1305 uses a nonce of 0.

use super::tree::Change;
use chacha20poly1305::{AeadInOut, ChaCha20Poly1305, KeyInit, Nonce, Tag};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 1 + 32 + 9 + 32;

/// What the counter holds: the volume is the result of the records `first..next`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Head {
    pub first: u64,
    pub next: u64,
    /// The hash of the newest record.
    pub hash: [u8; 32],
}

impl Head {
    /// Parses the note `directory/1 records=FIRST..NEXT run=ID`.
    pub(crate) fn parse(note: &[u8], hash: [u8; 32]) -> Option<Self> {
        let note = str::from_utf8(note).ok()?;
        let (records, _) = note.strip_prefix("directory/1 records=")?.split_once(' ')?;
        let (first, next) = records.split_once("..")?;
        let (first, next) = (first.parse().ok()?, next.parse().ok()?);
        (first <= next).then_some(Self { first, next, hash })
    }
}

pub(super) struct Header {
    pub previous: [u8; 32],
    pub epoch: [u8; 9],
}

impl Header {
    pub(super) fn of(record: &[u8]) -> Option<Self> {
        let (previous, rest) = record.strip_prefix(&[VERSION])?.split_first_chunk()?;
        Some(Self {
            previous: *previous,
            epoch: *rest.first_chunk()?,
        })
    }
}

pub(super) fn decrypt(record: &[u8], secret: &[u8; 32]) -> Option<Vec<Change>> {
    let (header, rest) = record.split_at_checked(HEADER_BYTES)?;
    let (text, tag) = rest.split_last_chunk::<16>()?;
    let (mut text, tag) = (text.to_vec(), Tag::from(*tag));
    let mut key = Zeroizing::new([0; 32]);
    let derived = Hkdf::<Sha256>::new(None, secret).expand(header, key.as_mut());
    derived.expect("32 bytes are one hash");
    let cipher = ChaCha20Poly1305::new_from_slice(key.as_ref()).expect("the key has 32 bytes");
    cipher
        .decrypt_inout_detached(&Nonce::default(), &[], text.as_mut_slice().into(), &tag)
        .ok()?;
    postcard::from_bytes(&text).ok()
}
