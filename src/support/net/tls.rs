//! TLS for links: mutual, version 1.3 only, with a self-signed P-256 certificate that is generated at each boot.
//!
//! Names and chains are not checked. TLS proves that the peer holds its key, and that the key is the pinned one once a
//! verified hello has named it. The hello proves who the peer is. There is no resumption or early data, so each session
//! has a fresh exporter value. The API may use the same certificate; ALPN keeps the two protocols apart.

use crate::client_verifier::key_if_old;
use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoClientAuth, NoServerSessionStorage, ParsedCertificate};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{CertificateError, ClientConfig, Error, OtherError, ServerConfig};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use synod_tls::KeyVerifier;
use synod_wire::Hash;

/// Both sides must negotiate this, so that a link never connects to an unrelated TLS service.
pub const ALPN: &[u8] = b"synod/1";

/// This boot's certificate and key. No `Debug`: it holds the key.
#[derive(Clone)]
pub struct TlsIdentity {
    key: Arc<CertifiedKey>,
    spki: Hash,
    point: Arc<[u8]>,
    provider: Arc<CryptoProvider>,
}

/// Generating the certificate failed for a local reason, such as a lack of randomness.
#[derive(Debug, thiserror::Error)]
#[error("cannot generate this node's TLS certificate: {0}")]
pub struct TlsFault(pub(crate) String);

/// The peer's key differs from the one in its verified hello.
#[derive(Debug, thiserror::Error)]
#[error(
    "certificate key differs from the one in this member's earlier handshake: expected {expected}, found {found}"
)]
pub struct PinDiffers {
    /// SHA-256 of the SubjectPublicKeyInfo seen before, in the same incarnation.
    pub expected: Hash,
    /// The hash of the key presented now.
    pub found: Hash,
}

impl TlsIdentity {
    /// Generates a key and a self-signed certificate.
    pub fn generate() -> Result<Self, TlsFault> {
        let fault = |why: &dyn std::fmt::Display| TlsFault(why.to_string());
        let pair =
            rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(|e| fault(&e))?;
        let certificate = rcgen::CertificateParams::new(Vec::new())
            .and_then(|params| params.self_signed(&pair))
            .map_err(|e| fault(&e))?;
        Self::from_parts(certificate.der().clone(), &pair).map_err(|e| fault(&e))
    }

    /// Does not check that the key matches the certificate.
    fn from_parts(
        certificate: CertificateDer<'static>,
        pair: &rcgen::KeyPair,
    ) -> Result<Self, Error> {
        let provider = Arc::new(synod_tls::server_provider());
        let secret = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(pair.serialized_der()));
        let signer = rustls::crypto::ring::sign::any_ecdsa_type(&secret)?;
        let spki = spki_hash(&certificate)?;
        let key = Arc::new(CertifiedKey::new(vec![certificate], signer));
        Ok(Self {
            key,
            spki,
            point: pair.public_key_raw().into(),
            provider,
        })
    }

    /// The public key as an uncompressed SEC1 point.
    pub(crate) fn public_point(&self) -> &[u8] {
        &self.point
    }

    /// The same key with another certificate, which is the first of the chain.
    pub(crate) fn with_chain(&self, chain: Vec<CertificateDer<'static>>) -> Self {
        let key = CertifiedKey::new(chain, Arc::clone(&self.key.key));
        Self {
            key: Arc::new(key),
            ..self.clone()
        }
    }

    /// SHA-256 of this node's SubjectPublicKeyInfo (DER), which every hello carries.
    pub fn spki_hash(&self) -> Hash {
        self.spki
    }

    /// The listening side of a link. It requires a client certificate.
    pub fn accepting(&self) -> Result<Arc<ServerConfig>, TlsFault> {
        let mut config = self.server(Arc::new(verifier(None)), ALPN)?;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    }

    /// A server without client certificates, such as the API with the key that the evidence names.
    pub fn serving(&self, alpn: &[u8]) -> Result<Arc<ServerConfig>, TlsFault> {
        self.server(Arc::new(NoClientAuth), alpn).map(Arc::new)
    }

    fn server(
        &self,
        clients: Arc<dyn ClientCertVerifier>,
        alpn: &[u8],
    ) -> Result<ServerConfig, TlsFault> {
        let mut config = ServerConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|e| TlsFault(e.to_string()))?
            .with_client_cert_verifier(clients)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&self.key))));
        config.alpn_protocols = vec![alpn.to_vec()];
        Ok(config)
    }

    /// The dialling side of a link. With a pin, any other key fails the handshake. `server_name` enables SNI, which is
    /// sent in plaintext.
    pub fn dialling(
        &self,
        pin: Option<Hash>,
        server_name: bool,
    ) -> Result<Arc<ClientConfig>, TlsFault> {
        let mut config = ClientConfig::builder_with_provider(Arc::clone(&self.provider))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(|e| TlsFault(e.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier(pin)))
            .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(Arc::clone(&self.key))));
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.resumption = Resumption::disabled();
        config.enable_sni = server_name;
        Ok(Arc::new(config))
    }
}

/// Accepts any certificate whose key the peer holds, unless another key is pinned.
fn verifier(pin: Option<Hash>) -> KeyVerifier {
    KeyVerifier::new(move |certificate| match (pin, spki_hash(certificate)?) {
        (Some(expected), found) if expected != found => {
            let why = OtherError(Arc::new(PinDiffers { expected, found }));
            Err(CertificateError::Other(why).into())
        }
        (Some(_) | None, _) => Ok(()),
    })
}

/// The same server, but it asks for a client certificate and accepts any or none. It resumes no sessions, so a client
/// proves its key on every connection.
pub(crate) fn asking_for_certificate(server: &ServerConfig) -> ServerConfig {
    let provider = server.crypto_provider();
    let verifier = verifier(None).optional().with_raw_keys(key_if_old);
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("the server has the same provider and version")
        .with_client_cert_verifier(Arc::new(verifier))
        .with_cert_resolver(Arc::clone(&server.cert_resolver));
    config.alpn_protocols.clone_from(&server.alpn_protocols);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    config
}

/// SHA-256 of the SubjectPublicKeyInfo of a certificate that parses.
pub fn spki_hash(certificate: &CertificateDer<'_>) -> Result<Hash, Error> {
    let spki = ParsedCertificate::try_from(certificate)?.subject_public_key_info();
    Ok(Hash(Sha256::digest(spki.as_ref()).into()))
}

#[cfg(test)]
impl TlsIdentity {
    /// Presents `other`'s certificate without its private key, as an attacker who copied the certificate could.
    pub(crate) fn impostor_of(other: &Self) -> Self {
        let pair = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("a key");
        Self::from_parts(other.key.cert[0].clone(), &pair).expect("parts")
    }
}
