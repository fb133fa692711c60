//! Certificate helpers: a P-256 key adapter for rcgen, and DER encoding.

use p256::ecdsa::{Signature, SigningKey, signature::Signer};
use rcgen::{PublicKeyData, SignatureAlgorithm};

/// DER SubjectPublicKeyInfo of a P-256 key.
pub(crate) fn spki(key: &SigningKey) -> Vec<u8> {
    CertKey::new(key.clone()).subject_public_key_info()
}

/// A P-256 key that rcgen can sign with. RFC 6979 nonces make the certificates reproducible.
pub(crate) struct CertKey {
    pub(crate) key: SigningKey,
    point: Vec<u8>,
}

impl CertKey {
    pub(crate) fn new(key: SigningKey) -> Self {
        let point = key.verifying_key().to_sec1_point(false).as_bytes().to_vec();
        Self { key, point }
    }
}

impl PublicKeyData for CertKey {
    fn der_bytes(&self) -> &[u8] {
        &self.point
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

impl rcgen::SigningKey for CertKey {
    fn sign(&self, msg: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signature: Signature = self.key.sign(msg);
        Ok(signature.to_der().as_bytes().to_vec())
    }
}

/// Encodes one DER value. Panics above 65535 bytes, which is far more than the simulator's certificates need.
pub(crate) fn der(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = u16::try_from(content.len()).expect("this crate writes less than 64 KiB");
    let [high, low] = length.to_be_bytes();
    let head = match (high, low) {
        (0, 0..=127) => vec![tag, low],
        (0, _) => vec![tag, 0x81, low],
        _ => vec![tag, 0x82, high, low],
    };
    [head, content.to_vec()].concat()
}
