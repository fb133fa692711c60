//! UDP encryption: only the members of one app can read a datagram. The signature inside proves membership. Encryption
//! keeps out eavesdroppers and makes unauthenticated packets cheap to refuse.
//!
//! ```text
//! frame      header (byte 5 = 0)           body  signature(64)
//! datagram   header (byte 5 = 1)   encrypted{ body, signature(64) }   nonce(24)   tag(16)
//! ```
//! XChaCha20-Poly1305, with the header as associated data. The key belongs to one session: HKDF-SHA256(group secret,
//! "synod/frame/v1" ‖ cluster ‖ token ‖ session public key).
//!
//! No key and nonce are used for two plaintexts. The nonce is a keyed hash of the frame (HMAC-SHA256, as in SIV, RFC
//! 5297), so there is no counter to store, to share between channels or to lose. A repeated frame yields the same
//! datagram, which reveals no more than its header does.

use super::{ENCRYPTION_FLAG_AT, FRAME_LEN_MAX, HEADER_LEN, Refused};
use crate::ids::{ClusterId, Token};
use crate::key::SessionPublic;
use crate::message::Kind;
use crate::window::{Channel, channel};
use chacha20poly1305::{AeadInOut, KeyInit, Tag, XChaCha20Poly1305, XNonce};
use hkdf::Hkdf;
use sha2::Sha256;
use zeroize::Zeroizing;

/// Byte 5 of a frame on a link, which is signed but not encrypted.
pub const PLAINTEXT: u8 = 0;
/// Byte 5 of an encrypted datagram.
pub const ENCRYPTED: u8 = 1;
const NONCE_LEN: usize = 24;
const TAG_LEN: usize = 16;
/// The bytes that encryption adds to a frame.
pub const ENCRYPTION_OVERHEAD: usize = NONCE_LEN + TAG_LEN;

/// The secret that the members of one app share. It has no `Debug`, and is erased on drop.
pub struct GroupKey {
    cluster: ClusterId,
    root: Zeroizing<[u8; 32]>,
}

/// Encrypts and decrypts the frames of one session.
pub struct FrameKey {
    cipher: XChaCha20Poly1305,
    nonces: Zeroizing<Vec<u8>>,
}

/// A datagram whose header names a known member. It is not authenticated yet.
pub struct Claim<'a> {
    pub(crate) datagram: &'a [u8],
    pub(crate) kind: Kind,
    pub(crate) author: Token,
    pub(crate) session: SessionPublic,
}

impl Claim<'_> {
    /// The author that the header names.
    pub fn author(&self) -> Token {
        self.author
    }

    /// Whether it is a trade message. Any member may repeat those at any time, so they have no replay window.
    pub fn is_causal(&self) -> bool {
        channel(self.kind) == Channel::Causal
    }

    /// Decrypts the frame, which proves only that the sender has the group key. [`super::Opener::open`] comes next.
    pub fn decrypt(&self, group: &GroupKey) -> Result<Vec<u8>, Refused> {
        let token = self.author;
        let opened = group.of(token, &self.session).decrypt(self.datagram);
        opened.ok_or(Refused::Decryption { token })
    }
}

impl GroupKey {
    /// From the secret that the guest agent derives for this cluster.
    pub fn new(cluster: ClusterId, secret: &[u8; 32]) -> Self {
        let (root, _) = Hkdf::<Sha256>::extract(None, secret);
        Self {
            cluster,
            root: Zeroizing::new(root.into()),
        }
    }

    /// Derives the key of one session. Each boot has a new session, and so a new key.
    pub fn of(&self, token: Token, session: &SessionPublic) -> FrameKey {
        let mut keys = Zeroizing::new([0; 64]);
        let token = token.0.to_be_bytes();
        let info: [&[u8]; 4] = [b"synod/frame/v1", &self.cluster.0.0, &token, &session.0];
        prk(self.root.as_ref())
            .expand_multi_info(&info, keys.as_mut())
            .expect("64 bytes are two hashes");
        let (cipher, nonces) = keys.split_at(32);
        FrameKey {
            cipher: XChaCha20Poly1305::new_from_slice(cipher).expect("a half has 32 bytes"),
            nonces: Zeroizing::new(nonces.to_vec()),
        }
    }
}

fn prk(key: &[u8]) -> Hkdf<Sha256> {
    Hkdf::from_prk(key).expect("32 bytes are one hash")
}

impl FrameKey {
    /// Encrypts a frame of this session as a datagram.
    pub fn encrypt(&self, frame: &[u8]) -> Vec<u8> {
        assert_eq!(
            frame.get(ENCRYPTION_FLAG_AT),
            Some(&PLAINTEXT),
            "sealed once"
        );
        assert!(
            frame.len() + ENCRYPTION_OVERHEAD <= FRAME_LEN_MAX,
            "frames leave room for their seal"
        );
        let (header, rest) = frame.split_at(HEADER_LEN);
        let mut nonce = XNonce::default();
        prk(&self.nonces)
            .expand(frame, &mut nonce)
            .expect("24 bytes are less than one hash");
        let mut header = header.to_vec();
        header[ENCRYPTION_FLAG_AT] = ENCRYPTED;
        let mut body = rest.to_vec();
        let tag = self
            .cipher
            .encrypt_inout_detached(&nonce, &header, body.as_mut_slice().into())
            .expect("a frame is shorter than 256 GiB");
        [&header, &body, nonce.as_slice(), &tag].concat()
    }

    /// Decrypts a datagram, or returns `None` if it was altered or has another key. The signature is not checked.
    pub(crate) fn decrypt(&self, datagram: &[u8]) -> Option<Vec<u8>> {
        let (ciphertext, encrypt) =
            datagram.split_at_checked(datagram.len().checked_sub(ENCRYPTION_OVERHEAD)?)?;
        let (nonce, tag) = encrypt.split_at_checked(NONCE_LEN)?;
        let (nonce, tag) = (XNonce::try_from(nonce).ok()?, Tag::try_from(tag).ok()?);
        let mut frame = ciphertext.to_vec();
        let (header, body) = frame.split_at_mut_checked(HEADER_LEN)?;
        self.cipher
            .decrypt_inout_detached(&nonce, header, body.into(), &tag)
            .ok()?;
        frame[ENCRYPTION_FLAG_AT] = PLAINTEXT;
        Some(frame)
    }
}
