//! The handshake with a client of the API, whose chain is checked afterwards.
//!
//! webpki reads only X.509 version 3, and offers no safe way to validate an older certificate. Its holder would get a
//! TLS alert that names no cause. So the handshake checks only that such a client holds the key, and the request is
//! then refused with [`OLD_VERSION`].

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{ring, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use synod_tls::KeyVerifier;
use x509_cert::der::{Decode, Encode};
use x509_cert::{Certificate, Version};

/// The cause and the fix, without a final period.
pub const OLD_VERSION: &str = "it is not X.509 version 3, because it has no extensions. Sign the same request again, \
    and add this to `openssl x509 -req`: -extfile <(echo extendedKeyUsage=clientAuth)";

/// Whether the certificate is of X.509 version 1 or 2.
pub fn has_old_version(certificate: &[u8]) -> bool {
    key_if_old(certificate).is_some()
}

fn key_if_old(certificate: &[u8]) -> Option<Vec<u8>> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let fields = certificate.tbs_certificate();
    let key = fields.subject_public_key_info().to_der().ok()?;
    (fields.version() != Version::V3).then_some(key)
}

#[derive(Debug)]
pub(crate) struct ClientVerifier(pub KeyVerifier);

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.0.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        match has_old_version(end_entity) {
            true => Ok(ClientCertVerified::assertion()),
            false => self.0.verify_client_cert(end_entity, intermediates, now),
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let Some(key) = key_if_old(certificate) else {
            return self.0.verify_tls13_signature(message, certificate, signed);
        };
        let algorithms = ring::default_provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &key.into(), signed, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
