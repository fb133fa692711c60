//! The session key, which signs frames, ballots and hellos. It is generated in memory at each boot and bound to the
//! node by its quote and registration. It is never stored or printed. A wallet signs with the same type.
//!
//! libsecp256k1 signs and verifies several times faster than k256, and a trade waits for eight operations in sequence.

use crate::ids::Address;
use k256::ecdsa::{Signature, VerifyingKey};
use secp256k1::ecdsa::{RecoverableSignature, RecoveryId};
use secp256k1::{Message, PublicKey, Secp256k1, SecretKey, SignOnly, VerifyOnly};
use serde::{Deserialize, Serialize, de::Error as _};
use sha3::{Digest, Keccak256};
use std::collections::VecDeque;
use std::fmt;
use std::sync::{LazyLock, Mutex, PoisonError};
use zeroize::Zeroize;

/// Shared, because creating a context is costly. It is immutable and holds no secret.
static VERIFIER: LazyLock<Secp256k1<VerifyOnly>> = LazyLock::new(Secp256k1::verification_only);

/// Caches decompressed public keys. Decompression costs a tenth of a verification, and the same few keys recur.
static POINTS: Mutex<VecDeque<(SessionPublic, PublicKey)>> = Mutex::new(VecDeque::new());
const POINTS_MAX: usize = 64;

/// A public session key, SEC1 compressed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SessionPublic(pub [u8; 33]);

/// A secret session key. It has no `Debug`, and is erased on drop.
pub struct SessionKey {
    secret: SecretKey,
    /// Blinded with a hash of the secret, against timing and power side channels.
    signer: Secp256k1<SignOnly>,
    /// Cached, because deriving it costs as much as a signature and it is needed more often.
    public: SessionPublic,
}

impl Drop for SessionKey {
    fn drop(&mut self) {
        self.secret.non_secure_erase();
    }
}

/// The bytes are not a secp256k1 key.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("not a secp256k1 key")]
pub struct NotAKey;

impl SessionKey {
    /// From 32 random bytes; refuses 0 and values at or above the group order.
    pub fn from_bytes(secret: &[u8; 32]) -> Result<Self, NotAKey> {
        let mut blinding: [u8; 32] = Keccak256::new()
            .chain_update("synod/blinding/v1")
            .chain_update(secret)
            .finalize()
            .into();
        let mut signer = Secp256k1::signing_only();
        signer.seeded_randomize(&blinding);
        blinding.zeroize();
        let secret = SecretKey::from_byte_array(*secret).map_err(|_| NotAKey)?;
        let public = SessionPublic(PublicKey::from_secret_key(&signer, &secret).serialize());
        Ok(Self {
            secret,
            signer,
            public,
        })
    }

    /// The public key.
    pub fn public(&self) -> SessionPublic {
        self.public
    }

    /// ECDSA over a 32-byte digest (RFC 6979): r ‖ s with low s.
    pub fn sign(&self, digest: &[u8; 32]) -> [u8; 64] {
        let digest = Message::from_digest(*digest);
        self.signer
            .sign_ecdsa(digest, &self.secret)
            .serialize_compact()
    }

    /// Signs in the form that the contract recovers (EIP-2098): r ‖ s, with the parity of y in the top bit of s.
    pub fn sign_compact(&self, digest: &[u8; 32]) -> [u8; 64] {
        let (mut bytes, y_odd) = self.sign_recoverable(digest);
        if y_odd {
            bytes[32] |= 0x80;
        }
        bytes
    }

    /// Signs as wallets do (EIP-191, version 0x45): r ‖ s ‖ v. No ballot, frame or hello has that prefix.
    pub fn sign_message(&self, message: &[u8]) -> [u8; 65] {
        let (signature, y_odd) = self.sign_recoverable(&message_digest(message));
        let mut bytes = [27; 65];
        bytes[..64].copy_from_slice(&signature);
        bytes[64] += u8::from(y_odd);
        bytes
    }

    /// r ‖ s with low s, and whether the point's y is odd.
    fn sign_recoverable(&self, digest: &[u8; 32]) -> ([u8; 64], bool) {
        let digest = Message::from_digest(*digest);
        let signature = self.signer.sign_ecdsa_recoverable(digest, &self.secret);
        let (id, bytes) = signature.serialize_compact();
        // The id's other bit means that r exceeded the group order (1 in 2^127), which our formats cannot encode.
        (bytes, i32::from(id) & 1 == 1)
    }
}

/// The EIP-191 digest of a message.
pub fn message_digest(message: &[u8]) -> [u8; 32] {
    let head = format!("\x19Ethereum Signed Message:\n{}", message.len());
    Keccak256::new()
        .chain_update(head)
        .chain_update(message)
        .finalize()
        .into()
}

impl SessionPublic {
    /// From x and the parity of y, as the contract stores it.
    pub fn from_x(x: [u8; 32], y_odd: bool) -> Result<Self, NotAKey> {
        let mut bytes = [0; 33];
        bytes[0] = if y_odd { 3 } else { 2 };
        bytes[1..].copy_from_slice(&x);
        VerifyingKey::from_sec1_bytes(&bytes).map_err(|_| NotAKey)?;
        Ok(Self(bytes))
    }

    /// x ‖ y, 64 bytes.
    pub fn uncompressed(&self) -> Result<[u8; 64], NotAKey> {
        let key = VerifyingKey::from_sec1_bytes(&self.0).map_err(|_| NotAKey)?;
        let point = key.to_encoded_point(false);
        let mut bytes = [0; 64];
        bytes.copy_from_slice(&point.as_bytes()[1..]);
        Ok(bytes)
    }

    /// Last 20 bytes of Keccak-256(x ‖ y).
    pub fn address(&self) -> Result<Address, NotAKey> {
        let digest: [u8; 32] = Keccak256::digest(self.uncompressed()?).into();
        let mut bytes = [0; 20];
        bytes.copy_from_slice(&digest[12..]);
        Ok(Address(bytes))
    }

    /// The decompressed key, or `None` if the bytes are invalid.
    fn point(&self) -> Option<PublicKey> {
        // A panic cannot leave a partial entry, so poisoning is ignored.
        let lock = || POINTS.lock().unwrap_or_else(PoisonError::into_inner);
        let known = lock().iter().find(|(key, _)| key == self).copied();
        if let Some((_, point)) = known {
            return Some(point);
        }
        let point = PublicKey::from_byte_array_compressed(self.0).ok()?;
        let mut points = lock();
        if points.len() >= POINTS_MAX {
            points.pop_front();
        }
        points.push_back((*self, point));
        Some(point)
    }

    /// Whether this key signed the digest. A high s is refused.
    pub fn verify(&self, digest: &[u8; 32], signature: &[u8; 64]) -> bool {
        let signature = secp256k1::ecdsa::Signature::from_compact(signature);
        let (Some(key), Ok(signature)) = (self.point(), signature) else {
            return false;
        };
        // libsecp256k1 refuses a high s.
        let digest = Message::from_digest(*digest);
        VERIFIER.verify_ecdsa(digest, &signature, &key).is_ok()
    }

    /// As [`Self::verify`], for the EIP-2098 form.
    pub fn verify_compact(&self, digest: &[u8; 32], compact: &[u8; 64]) -> bool {
        let mut bytes = *compact;
        let y_odd = bytes[32] & 0x80 != 0;
        bytes[32] &= 0x7f;
        recover(digest, &bytes, y_odd) == Some(*self)
    }
}

/// Recovers the signer of a wallet's signature: r ‖ s ‖ v, where v is 0, 1, 27 or 28. Returns `None` if it is invalid.
/// A high s is refused, so that signatures are not malleable.
pub fn signer(digest: &[u8; 32], signature: &[u8]) -> Option<Address> {
    let (bytes, &[v]) = signature.split_at_checked(64)? else {
        return None;
    };
    let y_odd = match v {
        0 | 27 => false,
        1 | 28 => true,
        _ => return None,
    };
    recover(digest, bytes, y_odd)?.address().ok()
}

/// Recovers the key from r ‖ s. Returns `None` if it is invalid or s is high, which recovery alone would accept.
fn recover(digest: &[u8; 32], signature: &[u8], y_odd: bool) -> Option<SessionPublic> {
    let high = Signature::from_slice(signature).ok()?.normalize_s();
    if high.is_some() {
        return None;
    }
    let id = if y_odd {
        RecoveryId::One
    } else {
        RecoveryId::Zero
    };
    let signature = RecoverableSignature::from_compact(signature, id).ok()?;
    let digest = Message::from_digest(*digest);
    let key = VERIFIER.recover_ecdsa(digest, &signature).ok()?;
    Some(SessionPublic(key.serialize()))
}

impl fmt::Display for SessionPublic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for SessionPublic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for SessionPublic {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for SessionPublic {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = <Vec<u8>>::deserialize(deserializer)?;
        bytes
            .try_into()
            .map(Self)
            .map_err(|_| D::Error::custom("a session key has 33 bytes"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_verify_correctly_when_the_point_cache_overflows() {
        let keys = (1..=200).map(|byte| SessionKey::from_bytes(&[byte; 32]).unwrap());
        let (keys, digest): (Vec<_>, _) = (keys.collect(), [7; 32]);
        for (key, next) in keys.iter().zip(keys.iter().cycle().skip(1)) {
            let signature = key.sign(&digest);
            for _ in 0..2 {
                assert!(key.public().verify(&digest, &signature));
                assert!(!next.public().verify(&digest, &signature));
            }
        }
        assert!(POINTS.lock().unwrap().len() <= POINTS_MAX);
    }

    #[test]
    fn invalid_public_key_verifies_nothing() {
        let signature = SessionKey::from_bytes(&[1; 32]).unwrap().sign(&[7; 32]);
        for _ in 0..2 {
            assert!(!SessionPublic([0; 33]).verify(&[7; 32], &signature));
        }
    }
}
