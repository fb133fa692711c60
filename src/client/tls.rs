//! The client's TLS configuration.
//!
//! TLS proves the application's identity to a node, and an interceptor cannot relay that proof. Answers carry their own
//! signatures, so the server's certificate is checked only if the caller names a CA.

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::{ClientConfig, Error, RootCertStore};
use std::sync::Arc;
use synod_agent::ClientCertificate;

pub(crate) fn config(
    ca: Option<&str>,
    own: Option<&ClientCertificate>,
) -> Result<ClientConfig, Error> {
    let provider = Arc::new(synod_tls::provider());
    let any_server = Arc::new(synod_tls::KeyVerifier::new(|_| Ok(())));
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?;
    let builder = match ca {
        Some(pem) => builder.with_root_certificates(roots(pem)?),
        None => builder
            .dangerous()
            .with_custom_certificate_verifier(any_server),
    };
    let mut config = match own {
        Some(own) => {
            let chain = own.chain.iter().cloned().map(Into::into).collect();
            let key = PrivatePkcs8KeyDer::from(own.key.to_vec());
            builder.with_client_auth_cert(chain, key.into())?
        }
        None => builder.with_no_client_auth(),
    };
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    Ok(config)
}

fn roots(pem: &str) -> Result<RootCertStore, Error> {
    let invalid = || Error::General("the CA is not a list of PEM certificates".to_owned());
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_slice_iter(pem.as_bytes()) {
        roots.add(certificate.map_err(|_| invalid())?)?;
    }
    (!roots.is_empty()).then_some(roots).ok_or_else(invalid)
}
