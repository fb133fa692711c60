//! The stored form of a batch of changes.
//!
//! ```text
//! version(1) hash of the previous record(32) key epoch(9) salt(32) ciphertext tag(16)
//! ```
//! The key is HKDF-SHA256 of the epoch's secret and all that precedes the ciphertext. The random salt gives each record
//! its own key, even in two clones, so ChaCha20-Poly1305 uses a nonce of 0.

use crate::item::Change;
use bytes::Bytes;
use chacha20poly1305::{AeadInOut, ChaCha20Poly1305, KeyInit, Nonce, Tag};
use hkdf::Hkdf;
use sha2::{Digest, Sha256};
use zeroize::Zeroizing;

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 1 + 32 + 9 + 32;

/// Names one of the application's successive keys.
pub type Epoch = [u8; 9];

/// A record's name. Two copies can write the same number, but never the same hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RecordId {
    /// Its position in the chain.
    pub number: u64,
    /// SHA-256 of its stored bytes.
    pub hash: [u8; 32],
}

/// What the counter holds: the directory is the result of the records `first..next`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Head {
    /// The oldest record that is needed.
    pub first: u64,
    /// The number of the next record.
    pub next: u64,
    /// The hash of the newest record.
    pub hash: [u8; 32],
}

pub(crate) struct Header {
    pub previous: [u8; 32],
    pub epoch: Epoch,
}

impl Header {
    pub(crate) fn of(record: &[u8]) -> Option<Self> {
        let (previous, rest) = record.strip_prefix(&[VERSION])?.split_first_chunk()?;
        Some(Self {
            previous: *previous,
            epoch: *rest.first_chunk()?,
        })
    }
}

pub(crate) fn hash(record: &[u8]) -> [u8; 32] {
    Sha256::digest(record).into()
}

pub(crate) fn encrypt(
    header: &Header,
    salt: [u8; 32],
    secret: &[u8; 32],
    changes: &[Change],
) -> Bytes {
    let header = [&[VERSION][..], &header.previous, &header.epoch, &salt].concat();
    let mut text = postcard::to_stdvec(changes).expect("changes have known lengths");
    let tag = cipher(secret, &header).encrypt_inout_detached(
        &Nonce::default(),
        &[],
        text.as_mut_slice().into(),
    );
    let tag: [u8; 16] = tag.expect("a record is shorter than 256 GiB").into();
    [&header[..], &text, &tag].concat().into()
}

pub(crate) fn decrypt(record: &[u8], secret: &[u8; 32]) -> Option<Vec<Change>> {
    let (header, rest) = record.split_at_checked(HEADER_BYTES)?;
    let (text, tag) = rest.split_last_chunk::<16>()?;
    let (mut text, tag) = (text.to_vec(), Tag::from(*tag));
    cipher(secret, header)
        .decrypt_inout_detached(&Nonce::default(), &[], text.as_mut_slice().into(), &tag)
        .ok()?;
    postcard::from_bytes(&text).ok()
}

fn cipher(secret: &[u8; 32], header: &[u8]) -> ChaCha20Poly1305 {
    let mut key = Zeroizing::new([0; 32]);
    let derived = Hkdf::<Sha256>::new(None, secret).expand(header, key.as_mut());
    derived.expect("32 bytes are one hash");
    ChaCha20Poly1305::new_from_slice(key.as_ref()).expect("the key has 32 bytes")
}
