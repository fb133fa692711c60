//! Identifies a dstack app by the client certificate that its guest agent's `GetTlsKey` returns.
//!
//! The chain is a leaf, the app's CA and the KMS's root. The KMS holds the keys of both CAs, and writes the app id that
//! it has verified into the leaf and the app's CA. The app chooses the leaf's names, usages and dates, so none of these
//! identifies it. A root is pinned by its key, because each instance of a KMS signs a root certificate of its own.

use super::extensions::app_id;
use crate::tls::spki_hash;
use rustls::RootCertStore;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use synod_wire::{Address, Hash};
use x509_cert::der::oid::ObjectIdentifier;

/// The prefix of all of dstack's extensions.
const DSTACK: ObjectIdentifier = ObjectIdentifier::new_unwrap("1.3.6.1.4.1.62397.1");

/// Which apps may call the API.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AppPolicy {
    /// SHA-256 of the SubjectPublicKeyInfo of each trusted KMS root.
    pub kms_roots: BTreeSet<Hash>,
    /// `None` allows every app of these KMSs.
    pub allowed: Option<BTreeSet<Address>>,
    /// The limit for each app, in requests per second.
    pub rate: u32,
    /// The same roots by the name of their KMS, which outlasts a rotation. If it is empty, all are the default KMS's.
    pub named_roots: BTreeMap<String, BTreeSet<Hash>>,
}

/// Why a client certificate names no app.
#[derive(Debug, PartialEq, thiserror::Error)]
#[non_exhaustive]
pub enum NoApp {
    /// The chain is not the three certificates that a KMS returns.
    #[error("the chain is not a leaf, an app's CA and a root")]
    Shape,
    /// The policy does not name the root.
    #[error("the root's key {0} is not in --app-kms-roots")]
    UnknownRoot(Hash),
    /// A signature, a date or a usage is wrong.
    #[error(transparent)]
    Invalid(#[from] rustls::Error),
    /// An app id is missing or malformed, or the two differ.
    #[error("the leaf and the app's CA do not have the same app id")]
    AppId,
    /// There is no policy.
    #[error("it is an app's, but this node has no --app-kms-roots")]
    NoPolicy,
}

impl NoApp {
    /// What to do, without a final period.
    pub(super) fn remedy(&self) -> &'static str {
        use rustls::CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
        match self {
            Self::UnknownRoot(_) => {
                "After a key rotation of the KMS, the cluster's owner must list the new root, and an application with \
                 the old one must reboot its CVM. Otherwise check that the application uses the cluster's KMS"
            }
            Self::NoPolicy => "Set --app-kms-roots on the nodes",
            Self::Invalid(rustls::Error::InvalidCertificate(
                Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. },
            )) => "Check the node's clock, or get a new certificate from GetTlsKey",
            Self::Shape | Self::AppId | Self::Invalid(_) => {
                "Send the whole chain of a new certificate from GetTlsKey with usage_client_auth"
            }
        }
    }
}

impl AppPolicy {
    /// The KMS of the roots that have no name, and of the apps whose admission names no other.
    pub const DEFAULT_KMS: &str = "default";

    /// Allows every app of these KMSs.
    pub fn new(kms_roots: BTreeSet<Hash>, rate: u32) -> Self {
        Self {
            kms_roots,
            allowed: None,
            rate,
            named_roots: BTreeMap::new(),
        }
    }

    /// The roots of the KMS with this name.
    pub fn roots_of(&self, kms: &str) -> Option<&BTreeSet<Hash>> {
        match self.named_roots.is_empty() {
            true => (kms == Self::DEFAULT_KMS).then_some(&self.kms_roots),
            false => self.named_roots.get(kms),
        }
    }

    /// Whether an identified app may call the API.
    pub fn allows(&self, app: Address) -> bool {
        self.allowed.as_ref().is_none_or(|ids| ids.contains(&app))
    }

    /// The app id in a client's chain. The handshake must have proved that the client holds the leaf's key.
    pub(super) fn identify(
        &self,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Address, NoApp> {
        identify(&self.kms_roots, chain, Usage::Client, now)
    }
}

#[derive(Clone, Copy)]
pub(crate) enum Usage {
    Client,
    Server,
}

/// The app id in a chain under one of these roots. The handshake must have proved that the peer holds the leaf's key.
pub(crate) fn identify(
    kms_roots: &BTreeSet<Hash>,
    chain: &[CertificateDer<'_>],
    usage: Usage,
    now: UnixTime,
) -> Result<Address, NoApp> {
    let [leaf, app_ca, root] = chain else {
        return Err(NoApp::Shape);
    };
    let root_key = spki_hash(root)?;
    if !kms_roots.contains(&root_key) {
        return Err(NoApp::UnknownRoot(root_key));
    }
    let mut roots = RootCertStore::empty();
    roots.add(root.clone())?;
    let (roots, provider) = (Arc::new(roots), Arc::new(synod_tls::provider()));
    let verify = |between: &[CertificateDer<'_>]| match usage {
        Usage::Client => {
            let verifier = WebPkiClientVerifier::builder_with_provider(
                Arc::clone(&roots),
                Arc::clone(&provider),
            );
            let verifier = verifier.build().expect("there is a root, and no CRL");
            verifier.verify_client_cert(leaf, between, now).map(drop)
        }
        Usage::Server => {
            let algorithms = provider.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(
                &leaf.try_into()?,
                &roots,
                between,
                now,
                algorithms,
            )
        }
    };
    // If the root had signed the leaf itself, nothing would verify the certificate between them.
    if verify(&[]).is_ok() {
        return Err(NoApp::Shape);
    }
    verify(std::slice::from_ref(app_ca))?;
    let app = app_id(app_ca).filter(|app| app_id(leaf) == Some(*app));
    app.ok_or(NoApp::AppId)
}

/// Whether a certificate has one of dstack's extensions. This searches the bytes, so that it also holds for a
/// certificate that one parser accepts and another does not.
pub fn is_from_dstack(certificate: &CertificateDer<'_>) -> bool {
    let len = DSTACK.as_bytes().len();
    certificate.windows(len).any(|it| it == DSTACK.as_bytes())
}
