//! The P-256 keys of the cluster's CA, which sign deterministically so that all nodes have the same root certificate.
//!
//! ring's signatures are random, and it cannot compute a public key. p256's own signer brings more crates into the
//! image, so this module combines p256's constant-time arithmetic with the nonces of `rfc6979`.

use crate::tls::TlsFault;
use p256::elliptic_curve::ops::{Invert, Reduce};
use p256::elliptic_curve::point::AffineCoordinates;
use p256::elliptic_curve::sec1::ToSec1Point;
use p256::elliptic_curve::{Curve, PrimeField};
use p256::{FieldBytes, NistP256, NonZeroScalar, ProjectivePoint, Scalar, SecretKey};
use rcgen::{PublicKeyData, SignatureAlgorithm};
use rfc6979::KGenerator;
use sha2::{Digest, Sha256};
use x509_cert::der::{Encode, asn1::UintRef};
use zeroize::Zeroizing;

/// A P-256 public key.
pub(super) struct Point<'a>(pub(super) &'a [u8]);

impl PublicKeyData for Point<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// A secret key with its public point.
pub(super) struct CaKey(SecretKey, Vec<u8>);

impl CaKey {
    pub(super) fn new(secret: &[u8; 32]) -> Result<Self, TlsFault> {
        let key = SecretKey::from_slice(secret);
        let key = key.map_err(|_| TlsFault("the derived secret is not a P-256 key".to_owned()))?;
        let point = key.public_key().to_sec1_point(false);
        Ok(Self(key, point.as_bytes().to_vec()))
    }

    /// ECDSA with SHA-256 (RFC 6979, 2.4), in DER. It fails only if `r` or `s` is zero, with a chance of 2^-255.
    fn signature(&self, message: &[u8]) -> Option<Vec<u8>> {
        let digest: [u8; 32] = Sha256::digest(message).into();
        let digest = Scalar::reduce(&FieldBytes::from(digest));
        let secret = Zeroizing::new(self.0.to_nonzero_scalar());
        let nonce = Zeroizing::new(nonce(&secret, &digest)?);
        let r = Scalar::reduce(&(ProjectivePoint::GENERATOR * **nonce).to_affine().x());
        let s = *Invert::invert(&*nonce) * (digest + r * **secret);
        if r == Scalar::ZERO || s == Scalar::ZERO {
            return None;
        }
        let (r, s) = (r.to_repr(), s.to_repr());
        [UintRef::new(&r).ok()?, UintRef::new(&s).ok()?]
            .to_der()
            .ok()
    }
}

/// The nonce of RFC 6979, 3.2.
fn nonce(secret: &Scalar, digest: &Scalar) -> Option<NonZeroScalar> {
    let secret: Zeroizing<[u8; 32]> = Zeroizing::new(secret.to_repr().into());
    let (order, mut nonce) = (NistP256::ORDER.get(), Zeroizing::new([0; 32]));
    KGenerator::<Sha256, _>::new(&*secret, &digest.to_repr(), &[], &order).fill_next_k(&mut *nonce);
    NonZeroScalar::from_repr((*nonce).into()).into()
}

impl PublicKeyData for CaKey {
    fn der_bytes(&self) -> &[u8] {
        &self.1
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        Point(&self.1).algorithm()
    }
}

impl rcgen::SigningKey for CaKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        self.signature(message).ok_or(rcgen::Error::RemoteKeyError)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use p256::ecdsa::{Signature, SigningKey, signature::Signer};

    /// The signature is from RFC 6979, A.2.5. Its `s` is in the upper half, so a normalised signature fails too.
    #[test]
    fn signatures_follow_rfc_6979() {
        let secret = "c9afa9d845ba75166b5c215767b1d6934e50c3db36e89b127b8a622b120f6721";
        let key = CaKey::new(&hex::decode(secret).unwrap().try_into().unwrap()).unwrap();
        assert_eq!(
            hex::encode(key.signature(b"sample").unwrap()),
            "3046022100efd48b2aacb6a8fd1140dd9cd45e81d69d2c877b56aaf991c34d0ea84eaf3716\
             022100f7cb1c942d657c41d436c7a1b6e29f65f3e900dbb9aff4064dc4ab2f843acda8"
        );
    }

    /// Some of these signatures have an integer with leading zeros, which DER leaves out.
    #[test]
    fn signatures_equal_those_of_p256() {
        let lengths = (0..800u32).map(|number| {
            let message = number.to_be_bytes();
            let secret: [u8; 32] = Sha256::digest(message).into();
            let expected: Signature = SigningKey::from_slice(&secret).unwrap().sign(&message);
            let found = CaKey::new(&secret).unwrap().signature(&message).unwrap();
            assert_eq!(found, expected.to_der().as_bytes());
            let (r_len, total) = (usize::from(found[3]), found.len());
            r_len.min(total - 6 - r_len)
        });
        assert!(lengths.min().unwrap() < 32);
    }
}
