//! TLS for HTTP clients. A server is trusted through the compiled-in public roots (so they are measured with the
//! program), through configured roots, or through a pinned key. The system's trust store is never used.

use reqwest::{Client, ClientBuilder, redirect};
use synod_wire::Hash;

/// Certificates at which an endpoint's chain may end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roots {
    /// DER; empty = the public ones.
    named: Vec<Vec<u8>>,
}

impl Roots {
    /// A client that trusts these roots, uses no proxy and follows no redirect.
    pub fn client(&self) -> Result<ClientBuilder, String> {
        self.bind(direct())
    }
}

/// Like [`Roots::client`], but trusts only a server that holds one of these keys, whatever its certificate's issuer,
/// names and dates. Each pin is the SHA-256 of a DER SubjectPublicKeyInfo (RFC 7469).
pub fn pinned_client(pins: &[Hash]) -> Result<ClientBuilder, String> {
    pin(direct(), pins)
}

/// A proxy's address would come from the environment, which the untrusted host controls.
fn direct() -> ClientBuilder {
    Client::builder()
        .no_proxy()
        .redirect(redirect::Policy::none())
}

#[cfg(feature = "tls")]
use with::pin;
#[cfg(not(feature = "tls"))]
use without::pin;

/// What an address may begin with.
#[cfg(feature = "tls")]
pub const SCHEMES: &[&str] = &["http", "https"];
/// What an address may begin with.
#[cfg(not(feature = "tls"))]
pub const SCHEMES: &[&str] = &["http"];

#[cfg(feature = "tls")]
mod with {
    use crate::tls::Roots;
    use alloy::signers::k256::sha2::{Digest as _, Sha256};
    use reqwest::ClientBuilder;
    use rustls::crypto::ring;
    use rustls::pki_types::{CertificateDer, pem, pem::PemObject};
    use rustls::server::ParsedCertificate;
    use rustls::{CertificateError, ClientConfig, RootCertStore};
    use std::sync::Arc;
    use synod_wire::Hash;

    impl Roots {
        /// From PEM text: certificates, one after the other, and nothing else that PEM can hold.
        pub fn from_pem(text: &str) -> Result<Self, String> {
            let listed = CertificateDer::pem_slice_iter(text.as_bytes());
            let listed: Result<Vec<_>, pem::Error> = listed.collect();
            let listed = listed.map_err(|why| why.to_string())?;
            let mut store = RootCertStore::empty();
            for (place, one) in (1..).zip(&listed) {
                let added = store.add(one.clone());
                added.map_err(|why| format!("certificate {place}: {why}"))?;
            }
            let named: Vec<_> = listed.iter().map(|one| one.to_vec()).collect();
            match named.is_empty() {
                true => Err("it contains no PEM certificate".to_owned()),
                false => Ok(Self { named }),
            }
        }

        /// reqwest's own way would read the system's roots, which an image does not have.
        pub(super) fn bind(&self, client: ClientBuilder) -> Result<ClientBuilder, String> {
            let mut store = RootCertStore::empty();
            for one in &self.named {
                let added = store.add(one.clone().into());
                added.map_err(|why| why.to_string())?;
            }
            if self.named.is_empty() {
                store.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
            }
            let provider = Arc::new(ring::default_provider());
            let tls = ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .map_err(|why| why.to_string())?
                .with_root_certificates(store)
                .with_no_client_auth();
            Ok(client.tls_backend_preconfigured(tls))
        }
    }

    pub(super) fn pin(client: ClientBuilder, pins: &[Hash]) -> Result<ClientBuilder, String> {
        let provider = Arc::new(ring::default_provider());
        let pins = pins.to_vec();
        let verifier = synod_tls::KeyVerifier::new(move |certificate| {
            let key = ParsedCertificate::try_from(certificate)?.subject_public_key_info();
            match pins.contains(&Hash(Sha256::digest(key.as_ref()).into())) {
                true => Ok(()),
                false => Err(CertificateError::ApplicationVerificationFailure.into()),
            }
        });
        let tls = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|why| why.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_no_client_auth();
        Ok(client.tls_backend_preconfigured(tls))
    }
}

#[cfg(not(feature = "tls"))]
mod without {
    use crate::tls::Roots;
    use reqwest::ClientBuilder;
    use synod_wire::Hash;

    const NO_TLS: &str = "this build has no TLS client. Build it with the `tls` feature";

    pub(super) fn pin(_: ClientBuilder, _: &[Hash]) -> Result<ClientBuilder, String> {
        Err(NO_TLS.into())
    }

    impl Roots {
        /// Refused: nothing would ever use them.
        pub fn from_pem(_: &str) -> Result<Self, String> {
            Err(NO_TLS.into())
        }

        pub(super) fn bind(&self, client: ClientBuilder) -> Result<ClientBuilder, String> {
            Ok(client)
        }
    }
}
