//! TLS for HTTP clients. A server is trusted through the compiled-in public roots (so they are measured with the
//! program), through configured roots, or through a pinned key. The system's trust store is never used.

use reqwest::{Client, ClientBuilder, redirect};
use synod_wire::Hash;
use zeroize::Zeroizing;

/// Why a TLS client cannot be set up. The texts inside are the TLS library's, which not every build has.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The `tls` feature is off.
    #[error("this build has no TLS client. Build it with the `tls` feature")]
    NotBuilt,
    /// The text has no certificate.
    #[error("it contains no PEM certificate")]
    NoCertificate,
    /// A certificate cannot be used.
    #[error("certificate {number}: {cause}")]
    Certificate {
        /// Its position in the file, from 1.
        number: usize,
        /// The library's reason.
        cause: String,
    },
    /// A client's certificate file is unusable.
    #[error("the certificate file: {0}")]
    Chain(Box<TlsError>),
    /// A client's key file has no key.
    #[error("the key file contains no unencrypted PEM private key")]
    NoKey,
    /// A client's key and certificate do not belong together.
    #[error("the key does not suit the first certificate: {0}")]
    WrongKey(String),
    /// The library refuses the PEM text or the settings.
    #[error("{0}")]
    Library(String),
}

/// Certificates at which an endpoint's chain may end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roots {
    /// DER; empty = the public ones.
    named: Vec<Vec<u8>>,
}

impl Roots {
    /// A client that trusts these roots, uses no proxy and follows no redirect.
    pub fn client(&self) -> Result<ClientBuilder, TlsError> {
        self.bind(direct(), None)
    }
}

/// Like [`Roots::client`], but trusts only a server that holds one of these keys, whatever its certificate's issuer,
/// names and dates. Each pin is the SHA-256 of a DER SubjectPublicKeyInfo (RFC 7469).
pub fn pinned_client(pins: &[Hash]) -> Result<ClientBuilder, TlsError> {
    pin(direct(), pins, None)
}

/// A client's certificate and its private key. It has no `Debug`, because it holds a secret.
#[non_exhaustive]
pub struct ClientIdentity {
    /// DER certificates, starting with the leaf.
    pub chain: Vec<Vec<u8>>,
    /// The leaf's key as DER.
    pub key: Zeroizing<Vec<u8>>,
}

impl ClientIdentity {
    /// From DER.
    pub fn new(chain: Vec<Vec<u8>>, key: Zeroizing<Vec<u8>>) -> Self {
        Self { chain, key }
    }

    /// A client that presents this certificate. It trusts the pins as [`pinned_client`] does, or the roots if there are none.
    pub fn client(&self, roots: &Roots, pins: &[Hash]) -> Result<ClientBuilder, TlsError> {
        match pins {
            [] => roots.bind(direct(), Some(self)),
            _ => pin(direct(), pins, Some(self)),
        }
    }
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
    use crate::tls::{ClientIdentity, Roots, TlsError};
    use alloy::signers::k256::sha2::{Digest as _, Sha256};
    use reqwest::ClientBuilder;
    use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem, pem::PemObject};
    use rustls::server::ParsedCertificate;
    use rustls::{
        CertificateError, ClientConfig, ConfigBuilder, RootCertStore, client::WantsClientCert,
    };
    use std::sync::Arc;
    use synod_wire::Hash;

    fn library(why: impl ToString) -> TlsError {
        TlsError::Library(why.to_string())
    }

    impl Roots {
        /// From PEM text: certificates, one after the other, and nothing else that PEM can hold.
        pub fn from_pem(text: &str) -> Result<Self, TlsError> {
            let listed = CertificateDer::pem_slice_iter(text.as_bytes());
            let listed: Result<Vec<_>, pem::Error> = listed.collect();
            let listed = listed.map_err(library)?;
            let mut store = RootCertStore::empty();
            for (number, one) in (1..).zip(&listed) {
                let added = store.add(one.clone());
                added.map_err(|why| TlsError::Certificate {
                    number,
                    cause: why.to_string(),
                })?;
            }
            let named: Vec<_> = listed.iter().map(|one| one.to_vec()).collect();
            match named.is_empty() {
                true => Err(TlsError::NoCertificate),
                false => Ok(Self { named }),
            }
        }

        /// reqwest's own way would read the system's roots, which an image does not have.
        pub(super) fn bind(
            &self,
            client: ClientBuilder,
            own: Option<&ClientIdentity>,
        ) -> Result<ClientBuilder, TlsError> {
            let mut store = RootCertStore::empty();
            for one in &self.named {
                let added = store.add(one.clone().into());
                added.map_err(library)?;
            }
            if self.named.is_empty() {
                store.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
            }
            let provider = Arc::new(synod_tls::provider());
            let tls = ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .map_err(library)?
                .with_root_certificates(store);
            Ok(client.tls_backend_preconfigured(present(tls, own)?))
        }
    }

    impl ClientIdentity {
        /// From PEM text. An error never quotes the key.
        pub fn from_pem(chain: &str, key: &str) -> Result<Self, TlsError> {
            let chain = Roots::from_pem(chain).map_err(|why| TlsError::Chain(Box::new(why)))?;
            let key = PrivateKeyDer::from_pem_slice(key.as_bytes());
            let key = key.map_err(|_| TlsError::NoKey)?;
            Ok(Self::new(chain.named, key.secret_der().to_vec().into()))
        }
    }

    fn present(
        tls: ConfigBuilder<ClientConfig, WantsClientCert>,
        own: Option<&ClientIdentity>,
    ) -> Result<ClientConfig, TlsError> {
        let Some(own) = own else {
            return Ok(tls.with_no_client_auth());
        };
        let chain = own.chain.iter().cloned().map(Into::into).collect();
        let tls = tls.with_client_auth_cert(
            chain,
            PrivateKeyDer::try_from(own.key.to_vec()).map_err(library)?,
        );
        tls.map_err(|why| TlsError::WrongKey(why.to_string()))
    }

    pub(super) fn pin(
        client: ClientBuilder,
        pins: &[Hash],
        own: Option<&ClientIdentity>,
    ) -> Result<ClientBuilder, TlsError> {
        let provider = Arc::new(synod_tls::provider());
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
            .map_err(library)?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        Ok(client.tls_backend_preconfigured(present(tls, own)?))
    }
}

#[cfg(not(feature = "tls"))]
mod without {
    use crate::tls::{ClientIdentity, Roots, TlsError};
    use reqwest::ClientBuilder;
    use synod_wire::Hash;

    impl ClientIdentity {
        /// Fails, because this build has no TLS client.
        pub fn from_pem(_: &str, _: &str) -> Result<Self, TlsError> {
            Err(TlsError::NotBuilt)
        }
    }

    pub(super) fn pin(
        _: ClientBuilder,
        _: &[Hash],
        _: Option<&ClientIdentity>,
    ) -> Result<ClientBuilder, TlsError> {
        Err(TlsError::NotBuilt)
    }

    impl Roots {
        /// Refused: nothing would ever use them.
        pub fn from_pem(_: &str) -> Result<Self, TlsError> {
            Err(TlsError::NotBuilt)
        }

        pub(super) fn bind(
            &self,
            client: ClientBuilder,
            _: Option<&ClientIdentity>,
        ) -> Result<ClientBuilder, TlsError> {
            Ok(client)
        }
    }
}
