//! The cryptography of every TLS connection, and the one custom verifier. The verifier checks that the peer holds the key
//! of its certificate, and lets the caller decide about that key. Names, dates and issuers are not checked, because
//! trust comes from attestation. This crate does no I/O.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature,
    verify_tls13_signature, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::fmt;

type Check = dyn Fn(&CertificateDer<'_>) -> Result<(), Error> + Send + Sync;
type RawKey = fn(&[u8]) -> Option<Vec<u8>>;

/// Returns ring's algorithms. X25519 comes first, because most peers offer it and another choice costs a round trip.
pub fn provider() -> CryptoProvider {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange")]
    let defaults = ring::default_provider();
    CryptoProvider {
        kx_groups: vec![X25519, SECP256R1, SECP384R1],
        ..defaults
    }
}

/// Like [`provider`], but without the key exchange P-384. A rustls server that has it makes almost every client start
/// again with it, which costs a round trip. TLS 1.3 requires every client to support P-256 (RFC 8446, 9.1).
pub fn server_provider() -> CryptoProvider {
    CryptoProvider {
        kx_groups: vec![X25519, SECP256R1],
        ..provider()
    }
}

/// Verifies servers and clients.
pub struct KeyVerifier {
    algorithms: WebPkiSupportedAlgorithms,
    check: Box<Check>,
    optional: bool,
    raw_key: RawKey,
}

impl KeyVerifier {
    /// Accepts a peer whose own certificate passes `check`.
    pub fn new(
        check: impl Fn(&CertificateDer<'_>) -> Result<(), Error> + Send + Sync + 'static,
    ) -> Self {
        Self {
            algorithms: provider().signature_verification_algorithms,
            check: Box::new(check),
            optional: false,
            raw_key: |_| None,
        }
    }

    /// Also accepts a client without a certificate.
    #[must_use]
    pub fn optional(mut self) -> Self {
        self.optional = true;
        self
    }

    /// Also accepts a TLS 1.3 client whose certificate webpki cannot read, if `raw_key` returns its
    /// SubjectPublicKeyInfo. Such a client proves only that it holds that key, and skips `check`.
    #[must_use]
    pub fn with_raw_keys(mut self, raw_key: RawKey) -> Self {
        self.raw_key = raw_key;
        self
    }
}

impl fmt::Debug for KeyVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("KeyVerifier")
    }
}

impl ServerCertVerifier for KeyVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        (self.check)(end_entity).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for KeyVerifier {
    fn client_auth_mandatory(&self) -> bool {
        !self.optional
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if (self.raw_key)(end_entity).is_none() {
            (self.check)(end_entity)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.algorithms;
        match (self.raw_key)(certificate) {
            Some(key) => {
                verify_tls13_signature_with_raw_key(message, &key.into(), signed, algorithms)
            }
            None => verify_tls13_signature(message, certificate, signed, algorithms),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
