//! The TLS certificate of the HTTP API: either the operator's PEM files, which are reloaded when they change, or this
//! boot's own certificate. Every quote binds the latter's key, so a client can pin it (`tls_spki`) without a CA.
//! [`ClusterCa`] can certify that key for clients that need one. [`AppPolicy`] identifies clients by their
//! certificates.

mod apps;
mod clients;
mod cluster;
mod extensions;

pub use apps::{AppPolicy, NoApp, is_from_dstack};
pub(crate) use apps::{Usage, identify};
pub use clients::{BadClientCa, ClientCa};
pub use cluster::ClusterCa;
pub use cluster::EpochRoot;
pub use extensions::{NoRaTls, RaTls, RaTlsEvidence};

use crate::client_verifier::{OLD_VERSION, has_old_version};
use crate::tls::{TlsFault, TlsIdentity, asking_for_certificate, spki_hash};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::{ServerConfig, ServerConnection};
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use synod_wire::{Address, Hash};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

/// In order of preference, so browsers and curl get HTTP/1.1, and gRPC clients get HTTP/2. A link's client names
/// another protocol and is refused.
const ALPN: [&[u8]; 2] = [b"http/1.1", b"h2"];
const FILE_LEN_MAX: u64 = 64 * 1024;
/// A renewed certificate is served within this time. A restart would cost a registration.
const RELOAD_EVERY: Duration = Duration::from_secs(60);

/// The source of the API's certificate.
#[derive(Clone, Debug)]
pub enum Certificate {
    /// This boot's certificate, whose key the evidence binds.
    Own,
    /// The operator's PEM files.
    Files(CertificateFiles),
}

/// The PEM files of a certificate chain, leaf first, and of its private key.
#[derive(Clone, Debug)]
pub struct CertificateFiles {
    chain: PathBuf,
    key: PathBuf,
    loaded: Loaded,
}

/// A certificate or key file that cannot be used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {cause}", .path.display())]
pub struct BadPemFile {
    path: PathBuf,
    cause: String,
}

fn bad_file(path: &Path, cause: impl ToString) -> BadPemFile {
    BadPemFile {
        path: path.to_owned(),
        cause: cause.to_string(),
    }
}

#[derive(Clone, Debug)]
struct Loaded {
    /// SHA-256 of both files, to detect changes without keeping a copy of the key outside `tls`.
    digest: [u8; 32],
    tls: Arc<ServerConfig>,
}

/// What a client's certificate proves. At most one field is set.
#[derive(Clone, Copy, Default)]
#[non_exhaustive]
pub struct Holder {
    /// The app that a trusted KMS has named.
    pub app: Option<Address>,
    /// Whether the operator's [`ClientCa`] has certified the client.
    pub is_certified: bool,
}

/// A client certificate whose connection must not be served.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Rejected {
    /// It claims to be an app's.
    #[error("{0}. {remedy}", remedy = .0.remedy())]
    App(NoApp),
    /// It is not valid under the operator's CAs.
    #[error("{0}. Use a current client certificate under the node's --http-client-ca, or none")]
    Client(rustls::Error),
    /// It is older than X.509 version 3.
    #[error("{}", OLD_VERSION)]
    OldVersion,
}

/// Provides the current certificate to each new connection.
#[derive(Clone)]
pub struct Certificates {
    shown: watch::Receiver<Arc<ServerConfig>>,
    apps: Option<Arc<AppPolicy>>,
    client_ca: Option<ClientCa>,
}

impl Certificates {
    fn new(shown: watch::Receiver<Arc<ServerConfig>>) -> Self {
        Self {
            shown,
            apps: None,
            client_ca: None,
        }
    }

    /// With a policy, each handshake asks for an optional client certificate. The handshake accepts any chain, so the
    /// server must then call [`Self::identify`].
    #[must_use]
    pub fn with_apps(self, policy: Option<AppPolicy>) -> Self {
        let apps = policy.map(Arc::new);
        Self { apps, ..self }
    }

    /// Like [`Self::with_apps`], for an operator's CAs. The server must call [`Self::holder`].
    #[must_use]
    pub fn with_client_ca(self, client_ca: Option<ClientCa>) -> Self {
        Self { client_ca, ..self }
    }

    /// Whose certificate the client of a finished handshake has presented. A chain with any trace of a KMS is an app's
    /// or is rejected, whoever else has signed it. Otherwise an app could write its secrets to the shared keyspace.
    pub fn holder(&self, session: &ServerConnection) -> Result<Holder, Rejected> {
        let Some(chain) = session.peer_certificates() else {
            return Ok(Holder::default());
        };
        let is_kms_root = |it| {
            self.apps()
                .is_some_and(|apps| spki_hash(it).is_ok_and(|key| apps.kms_roots.contains(&key)))
        };
        if chain
            .iter()
            .any(|it| apps::is_from_dstack(it) || is_kms_root(it))
        {
            let app = self.identify(session).unwrap_or(Err(NoApp::NoPolicy));
            return Ok(Holder {
                app: Some(app.map_err(Rejected::App)?),
                is_certified: false,
            });
        }
        let Some(ca) = &self.client_ca else {
            return Ok(Holder::default());
        };
        if chain.first().is_some_and(|leaf| has_old_version(leaf)) {
            return Err(Rejected::OldVersion);
        }
        ca.verify(chain, UnixTime::now())
            .map_err(Rejected::Client)?;
        Ok(Holder {
            app: None,
            is_certified: true,
        })
    }

    /// The policy of [`Self::with_apps`].
    pub fn apps(&self) -> Option<&AppPolicy> {
        self.apps.as_deref()
    }

    /// The app of a finished handshake. `None` if there is no policy or no client certificate.
    pub fn identify(&self, session: &ServerConnection) -> Option<Result<Address, NoApp>> {
        let (apps, chain) = self.apps().zip(session.peer_certificates())?;
        Some(apps.identify(chain, UnixTime::now()))
    }

    /// The app epoch of the certificate that [`Self::holder`] has accepted as an app's. One without a readable epoch
    /// counts as the oldest. Only the leaf counts, because a client chooses which CA it sends along.
    pub fn app_epoch(&self, session: &ServerConnection) -> u32 {
        let leaf = session.peer_certificates().and_then(<[_]>::first);
        leaf.and_then(|leaf| extensions::app_epoch(leaf))
            .unwrap_or_default()
    }

    /// The policy and the KMS root under which [`Self::holder`] has accepted a certificate as an app's.
    pub fn app_root(&self, session: &ServerConnection) -> Option<(Arc<AppPolicy>, Hash)> {
        let root = spki_hash(session.peer_certificates()?.last()?).ok()?;
        Some((self.apps.clone()?, root))
    }

    /// Accepts connections with the current certificate.
    pub fn acceptor(&self) -> TlsAcceptor {
        let shown = Arc::clone(&self.shown.borrow());
        TlsAcceptor::from(match self.apps.is_some() || self.client_ca.is_some() {
            true => Arc::new(asking_for_certificate(&shown)),
            false => shown,
        })
    }
}

/// Replaces the certificate of this boot's own key. The key stays the same, so pins stay valid.
pub struct Issuer {
    own: TlsIdentity,
    shown: watch::Sender<Arc<ServerConfig>>,
}

impl Issuer {
    /// Starts with the self-signed certificate.
    pub fn new(own: TlsIdentity) -> Result<(Self, Certificates), TlsFault> {
        let (shown, certificates) = watch::channel(api_config(&own)?);
        Ok((Self { own, shown }, Certificates::new(certificates)))
    }

    /// Gives new connections a certificate from `ca` for these DNS names and IP addresses.
    pub fn issue(&self, ca: &ClusterCa, names: &[String], now_s: u64) -> Result<(), TlsFault> {
        let mut chain = vec![ca.certify(self.own.public_point(), names, now_s)?];
        chain.extend_from_slice(&ca.chain);
        let config = api_config(&self.own.with_chain(chain))?;
        self.shown.send_replace(config);
        Ok(())
    }
}

fn api_config(own: &TlsIdentity) -> Result<Arc<ServerConfig>, TlsFault> {
    let mut config = Arc::unwrap_or_clone(own.serving(ALPN[0])?);
    config.alpn_protocols = ALPN.map(<[u8]>::to_vec).into();
    Ok(Arc::new(config))
}

impl Certificate {
    /// Returns the certificates to serve. Files are reloaded in the background until the last clone is dropped.
    pub fn show(&self, own: &TlsIdentity) -> Result<Certificates, TlsFault> {
        let files = match self {
            Self::Own => return Ok(Issuer::new(own.clone())?.1),
            Self::Files(files) => files.clone(),
        };
        let (sender, shown) = watch::channel(Arc::clone(&files.loaded.tls));
        tokio::spawn(files.reload(sender, RELOAD_EVERY));
        Ok(Certificates::new(shown))
    }
}

impl CertificateFiles {
    /// Loads both files, and checks that the key matches the certificate.
    pub fn open(chain: PathBuf, key: PathBuf) -> Result<Self, BadPemFile> {
        let loaded = Loaded::read(&chain, &key)?;
        Ok(Self { chain, key, loaded })
    }

    async fn reload(self, shown: watch::Sender<Arc<ServerConfig>>, every: Duration) {
        let Self { chain, key, loaded } = self;
        let (mut digest, mut last_error) = (loaded.digest, None);
        loop {
            tokio::select! {
                () = tokio::time::sleep(every) => {}
                () = shown.closed() => return,
            }
            match Loaded::read(&chain, &key) {
                Ok(loaded) if loaded.digest == digest => {}
                Ok(loaded) => {
                    digest = loaded.digest;
                    shown.send_replace(loaded.tls);
                    tracing::info!(
                        "loaded the renewed API certificate from {}",
                        chain.display()
                    );
                }
                // A renewal may have replaced only one of the two files so far.
                Err(why) if last_error.as_ref() != Some(&why) => {
                    tracing::warn!(
                        "cannot reload the API certificate, keeping the current one: {why}"
                    );
                    last_error = Some(why);
                }
                Err(_) => {}
            }
        }
    }
}

impl Loaded {
    fn read(chain: &Path, key: &Path) -> Result<Self, BadPemFile> {
        let (chain_pem, key_pem) = (read_pem(chain)?, read_pem(key)?);
        let digest = Sha256::new()
            .chain_update(Sha256::digest(chain_pem.as_slice()))
            .chain_update(Sha256::digest(key_pem.as_slice()));
        let certificates = CertificateDer::pem_slice_iter(&chain_pem)
            .collect::<Result<Vec<_>, _>>()
            .map_err(|why| bad_file(chain, why))?;
        if certificates.is_empty() {
            return Err(bad_file(chain, "no certificate in PEM format"));
        }
        let secret = PrivateKeyDer::from_pem_slice(&key_pem)
            .map_err(|why| bad_file(key, format!("no private key in PEM format ({why})")))?;
        let fits = |why: rustls::Error| bad_file(key, why);
        let provider = Arc::new(synod_tls::server_provider());
        let mut tls = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(fits)?
            .with_no_client_auth()
            .with_single_cert(certificates, secret)
            .map_err(fits)?;
        tls.alpn_protocols = ALPN.map(<[u8]>::to_vec).into();
        Ok(Self {
            digest: digest.finalize().into(),
            tls: Arc::new(tls),
        })
    }
}

fn read_pem(path: &Path) -> Result<zeroize::Zeroizing<Vec<u8>>, BadPemFile> {
    let unreadable = |why: std::io::Error| bad_file(path, why);
    let len = std::fs::metadata(path).map_err(unreadable)?.len();
    if len > FILE_LEN_MAX {
        return Err(bad_file(
            path,
            format!("{len} bytes exceed the limit of {FILE_LEN_MAX} bytes for a PEM file"),
        ));
    }
    let raw = zeroize::Zeroizing::new(std::fs::read(path).map_err(unreadable)?);
    // The PEM parser handles CRLF itself, and skips comments in any encoding. It needs help with a BOM and UTF-16.
    Ok(synod_input::secret(&raw).map_or(raw, |text| text.into_bytes().into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A self-signed certificate for this name and its key, in PEM.
    fn made(name: &str) -> (String, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    #[tokio::test]
    async fn renewed_certificate_is_served_once_its_key_matches() {
        let dir = tempfile::tempdir().unwrap();
        let (chain, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
        let (first, second) = (made("one.example"), made("two.example"));
        std::fs::write(&chain, &first.0).unwrap();
        std::fs::write(&key, &first.1).unwrap();
        let files = CertificateFiles::open(chain.clone(), key.clone()).unwrap();
        let (sender, mut shown) = watch::channel(Arc::clone(&files.loaded.tls));
        let following = tokio::spawn(files.reload(sender, Duration::from_millis(1)));
        std::fs::write(&chain, &second.0).unwrap();
        let why = CertificateFiles::open(chain.clone(), key.clone())
            .unwrap_err()
            .to_string();
        assert!(why.contains("key.pem"), "{why}");
        assert!(
            !shown.has_changed().unwrap(),
            "half of it is no certificate"
        );
        std::fs::write(&key, &second.1).unwrap();
        let renewed = tokio::time::timeout(Duration::from_secs(10), shown.changed());
        renewed.await.expect("a renewal").unwrap();
        drop(shown);
        following.await.unwrap();
    }

    #[test]
    fn pem_files_may_have_a_bom_crlf_utf16_or_latin1_comments() {
        let dir = tempfile::tempdir().unwrap();
        let (chain, key) = (dir.path().join("cert.pem"), dir.path().join("key.pem"));
        let pems = made("one.example");
        let encodings: [fn(&str) -> Vec<u8>; 3] = [
            |pem| format!("\u{feff}{}", pem.replace('\n', "\r\n")).into_bytes(),
            |pem| {
                let text = format!("\u{feff}{pem}");
                text.encode_utf16().flat_map(u16::to_le_bytes).collect()
            },
            |pem| [b"M\xfcller\n".as_slice(), pem.as_bytes()].concat(),
        ];
        for encode in encodings {
            std::fs::write(&chain, encode(&pems.0)).unwrap();
            std::fs::write(&key, encode(&pems.1)).unwrap();
            CertificateFiles::open(chain.clone(), key.clone()).unwrap();
        }
    }

    #[test]
    fn invalid_pem_file_is_refused_with_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let (certificate, key) = made("one.example");
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let (good, secret) = (file("good", &certificate), file("secret", &key));
        let large = "x".repeat(FILE_LEN_MAX as usize + 1);
        let (empty, large) = (file("empty", ""), file("large", &large));
        let absent = dir.path().join("absent");
        for (chain, key, expected) in [
            (&good, &good, "good: no private key"),
            (&secret, &secret, "secret: no certificate"),
            (&empty, &secret, "empty: no certificate"),
            (&good, &large, "large: 65537 bytes"),
            (&absent, &secret, "absent: "),
        ] {
            let why = CertificateFiles::open(chain.clone(), key.clone())
                .unwrap_err()
                .to_string();
            assert!(why.contains(expected), "{why}");
        }
        CertificateFiles::open(good, secret).expect("a pair");
    }
}
