//! ChaCha20-Poly1305 and SHA-256. A key and a nonce are used together only once.

use chacha20poly1305::{AeadInOut, ChaCha20Poly1305, KeyInit, Nonce, Tag};
use ring::digest::{SHA256, digest};

pub(crate) const TAG_BYTES: usize = 16;

/// SHA-256. On processors without SHA instructions, ring is twice as fast as `sha2`.
pub(crate) fn hash(bytes: &[u8]) -> [u8; 32] {
    let hash = digest(&SHA256, bytes);
    hash.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

/// Encrypts `buffer[start..]` in place, and appends the tag.
pub(crate) fn encrypt(key: &[u8; 32], nonce: u32, buffer: &mut Vec<u8>, start: usize) {
    let text = &mut buffer[start..];
    let tag = cipher(key).encrypt_inout_detached(&widen(nonce), &[], text.into());
    buffer.extend_from_slice(&tag.expect("a text is shorter than 256 GiB"));
}

pub(crate) fn decrypt(key: &[u8; 32], nonce: u32, bytes: &[u8]) -> Option<Vec<u8>> {
    let (text, tag) = bytes.split_last_chunk::<TAG_BYTES>()?;
    let (mut text, tag) = (text.to_vec(), Tag::from(*tag));
    cipher(key)
        .decrypt_inout_detached(&widen(nonce), &[], text.as_mut_slice().into(), &tag)
        .ok()?;
    Some(text)
}

fn cipher(key: &[u8; 32]) -> ChaCha20Poly1305 {
    ChaCha20Poly1305::new_from_slice(key).expect("the key has 32 bytes")
}

fn widen(nonce: u32) -> Nonce {
    let mut wide = Nonce::default();
    wide[..4].copy_from_slice(&nonce.to_be_bytes());
    wide
}
