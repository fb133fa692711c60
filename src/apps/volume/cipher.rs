//! ChaCha20-Poly1305 and SHA-256. A key and a nonce are used together only once.
//!
//! Both come from ring, whose assembly is fast even when this crate is not optimised.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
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
    let tag = cipher(key).seal_in_place_separate_tag(widen(nonce), Aad::empty(), text);
    buffer.extend_from_slice(tag.expect("a text is shorter than 256 GiB").as_ref());
}

pub(crate) fn decrypt(key: &[u8; 32], nonce: u32, bytes: &[u8]) -> Option<Vec<u8>> {
    let mut text = bytes.to_vec();
    let opened = cipher(key).open_in_place(widen(nonce), Aad::empty(), &mut text);
    let len = opened.ok()?.len();
    text.truncate(len);
    Some(text)
}

fn cipher(key: &[u8; 32]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key).expect("the key has 32 bytes"))
}

fn widen(nonce: u32) -> Nonce {
    let mut wide = [0; NONCE_LEN];
    wide[..4].copy_from_slice(&nonce.to_be_bytes());
    Nonce::assume_unique_for_key(wide)
}
