//! An operator's CAs for client certificates. They are not measured, so they never identify an app.

use super::apps::is_from_dstack;
use rustls::RootCertStore;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::oid::AssociatedOid;
use x509_cert::ext::pkix::BasicConstraints;

/// The CAs whose client certificates an operator accepts.
#[derive(Clone, Debug)]
pub struct ClientCa(Arc<Verifier>);

/// It never changes, and `Certificates` has to stay unwind safe.
type Verifier = AssertUnwindSafe<Arc<dyn ClientCertVerifier>>;

/// Why a text is not a list of CAs. Certificates count from 1. It never quotes the text, which may hold a key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum BadClientCa {
    #[error("there is no certificate in PEM format")]
    Empty,
    #[error("certificate {0} is damaged or incomplete")]
    Malformed(usize),
    #[error("certificate {0} is not a CA")]
    NotCa(usize),
    #[error("certificate {0} belongs to a dstack KMS, which only --app-kms-roots can trust")]
    Kms(usize),
}

impl ClientCa {
    /// Reads one or more certificates. It skips indentation, and any text between them.
    pub fn from_pem(text: &str) -> Result<Self, BadClientCa> {
        let lines = text
            .split(['\r', '\n'])
            .map(|line| line.trim_start_matches('\u{feff}').trim());
        // Concatenated files may lack their last line break.
        let text = Vec::from_iter(lines)
            .join("\n")
            .replace("----------", "-----\n-----");
        let mut roots = RootCertStore::empty();
        for (number, der) in (1..).zip(CertificateDer::pem_slice_iter(text.as_bytes())) {
            let der = der.map_err(|_| BadClientCa::Malformed(number))?;
            if is_from_dstack(&der) {
                return Err(BadClientCa::Kms(number));
            }
            // webpki lets any trust anchor sign, so a client's own certificate would let it certify others.
            if !is_ca(&der).ok_or(BadClientCa::Malformed(number))? {
                return Err(BadClientCa::NotCa(number));
            }
            roots.add(der).map_err(|_| BadClientCa::Malformed(number))?;
        }
        let provider = Arc::new(synod_tls::provider());
        let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
        let verifier = verifier.build().map_err(|_| BadClientCa::Empty)?;
        Ok(Self(Arc::new(AssertUnwindSafe(verifier))))
    }

    /// The handshake must have proved that the client holds the leaf's key.
    pub(super) fn verify(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let (leaf, issuers) = chain
            .split_first()
            .ok_or(rustls::Error::NoCertificatesPresented)?;
        self.0.verify_client_cert(leaf, issuers, now).map(drop)
    }
}

fn is_ca(der: &CertificateDer<'_>) -> Option<bool> {
    let certificate = Certificate::from_der(der).ok()?;
    let fields = certificate.tbs_certificate();
    let Some(extensions) = fields.extensions() else {
        // A root of X.509 version 1.
        return Some(fields.issuer() == fields.subject());
    };
    let mut constraints = extensions
        .iter()
        .filter(|it| it.extn_id == BasicConstraints::OID);
    Some(
        constraints
            .any(|it| BasicConstraints::from_der(it.extn_value.as_bytes()).is_ok_and(|it| it.ca)),
    )
}
