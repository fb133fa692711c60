//! Applications beside the cluster: each has a simulated guest agent, and its own app id under the cluster's KMS.

use super::SEED;
use anyhow::{Context, Result};
use dstack_simulator::{DEVELOPMENT_COMPOSE, InstanceConfig, World};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use synod_agent::{Agent, ClientCertificate};
use synod_net::tls::TlsIdentity;
use synod_wire::Address;

pub struct App {
    pub id: Address,
    pub socket: PathBuf,
    _agent: dstack_simulator::Running,
}

impl App {
    /// Serves the agent of the application whose id is this byte, repeated.
    pub async fn start(dir: &Path, number: u8) -> Result<Self> {
        Self::under(dir, &SEED, number).await
    }

    /// The same under the KMS of this seed.
    pub async fn under(dir: &Path, seed: &[u8; 32], number: u8) -> Result<Self> {
        let id = Address([number; 20]);
        let world = World::new(seed, DEVELOPMENT_COMPOSE.to_owned(), Some(id.0))?;
        let socket = dir.join(format!("app{number}-{}.sock", hex::encode(&seed[..2])));
        let instance = InstanceConfig::new(socket.clone(), [number; 32]);
        let _agent = dstack_simulator::serve(Arc::new(world), vec![instance]).await?;
        Ok(Self { id, socket, _agent })
    }

    pub async fn certificate(&self) -> Result<ClientCertificate> {
        Ok(Agent::new(&self.socket)?.client_certificate("test").await?)
    }

    /// Presents a new certificate of this application, accepts any server, and offers no ALPN protocol.
    pub async fn tls(&self) -> Result<rustls::ClientConfig> {
        let certificate = self.certificate().await?;
        let key = PrivateKeyDer::Pkcs8(PrivatePkcs8KeyDer::from(&certificate.key[..]));
        let key = rustls::crypto::ring::sign::any_ecdsa_type(&key)?;
        let chain = certificate.chain.iter().cloned().map(Into::into).collect();
        let identity = SingleCertAndKey::from(CertifiedKey::new(chain, key));
        let mut config = Arc::unwrap_or_clone(TlsIdentity::generate()?.dialling(None, true)?);
        config.client_auth_cert_resolver = Arc::new(identity);
        config.alpn_protocols.clear();
        Ok(config)
    }

    /// An HTTP client with [`Self::tls`].
    pub async fn https(&self) -> Result<reqwest::Client> {
        let client = reqwest::Client::builder().tls_backend_preconfigured(self.tls().await?);
        Ok(client.no_proxy().timeout(Duration::from_secs(30)).build()?)
    }
}

/// The value of `--app-kms-roots` that admits the applications of [`App::start`].
pub fn kms_root_hash() -> Result<String> {
    kms_root_hash_of(&SEED)
}

/// The same for [`App::under`].
pub fn kms_root_hash_of(seed: &[u8; 32]) -> Result<String> {
    let world = World::new(seed, DEVELOPMENT_COMPOSE.to_owned(), None)?;
    let key = world.kms_root_public_key_info().context("a KMS")?;
    Ok(hex::encode(Sha256::digest(key)))
}
