//! A client of the dstack guest agent, which provides keys, quotes and instance information over a Unix socket. It
//! touches only the agent's socket, and the files and variables that say where that is.
//!
//! Responses are bounded, validated and converted to types here, so callers never see hex. The client needs only
//! `GetKey`, `GetTlsKey`, `GetQuote`, `Info` and `Version` of agent 0.5.7. It verifies no evidence: `synod-attest`
//! appraises quotes, and `synod_attest::keychain` verifies signature chains.

mod answer;
mod certificate;
mod epoch;
mod error;
mod find;
pub mod fuzz;
mod key;
mod known;
mod refusal;
mod transport;
mod wait;

pub use answer::{Info, Quote, Version};
pub use certificate::ClientCertificate;
pub use epoch::{InvalidKeyEpoch, KeyEpoch};
pub use error::{AgentError, Family, printable};
pub use find::socket_path;
pub use key::{DerivedKey, SecretKey};

use known::Known;
use std::{path::Path, time::Duration};
use transport::Transport;

/// A client of one guest agent. Clones share their connections and the cached `Info` response.
#[derive(Clone)]
pub struct Agent {
    transport: Transport,
    known: Known,
}

impl Agent {
    /// The timeout of one call. On hardware the agent takes quotes one at a time, including those for `Info`.
    pub const CALL_TIMEOUT: Duration = Duration::from_secs(30);

    /// Creates a client without connecting. Most callers want [`Agent::wait`].
    pub fn new(socket: &Path) -> Result<Self, AgentError> {
        Self::with_timeout(socket, Self::CALL_TIMEOUT)
    }

    /// As [`Agent::new`], with another time limit per call.
    pub fn with_timeout(socket: &Path, call_timeout: Duration) -> Result<Self, AgentError> {
        Ok(Self {
            transport: Transport::new(socket, call_timeout)?,
            known: Known::default(),
        })
    }

    /// The path of the agent's socket.
    pub fn socket(&self) -> &Path {
        self.transport.socket()
    }

    /// The agent's version.
    pub async fn version(&self) -> Result<Version, AgentError> {
        let answer = self
            .transport
            .call("Version", &serde_json::json!({}))
            .await?;
        answer::version(&answer.body, &answer.server)
    }

    /// The agent's description of this instance. It is not signed, so it is not evidence. The response is cached,
    /// because the agent takes a quote for each one. [`Agent::info_afresh`] bypasses the cache.
    pub async fn info(&self) -> Result<Info, AgentError> {
        if let Some(info) = self.known.info() {
            return Ok(info);
        }
        // Concurrent callers share one request. The timeout keeps them from queueing behind many failed ones.
        let turn = tokio::time::timeout(self.transport.call_timeout(), self.known.turn()).await;
        let _turn = turn.map_err(|_| self.transport.timed_out("Info"))?;
        match self.known.info() {
            Some(info) => Ok(info),
            None => self.info_afresh().await,
        }
    }

    /// As [`Agent::info`], but always asks the agent and updates the cache.
    pub async fn info_afresh(&self) -> Result<Info, AgentError> {
        let answer = self.transport.call("Info", &serde_json::json!({})).await?;
        let info = answer::info(&answer.body)?;
        self.known.keep(info.clone());
        Ok(info)
    }

    /// The secp256k1 key for a path, with a signature chain over it and `purpose`. The chain is not verified here: see
    /// [`synod_attest::keychain::verify`]. Any instance of the app can derive the key of any path that it can guess.
    pub async fn key(&self, path: &str, purpose: &str) -> Result<DerivedKey, AgentError> {
        let arguments =
            serde_json::json!({"path": path, "purpose": purpose, "algorithm": "secp256k1"});
        let answer = self.transport.call("GetKey", &arguments).await?;
        answer::key(&answer.body)
    }

    /// The epoch in which this guest booted. It is [`KeyEpoch::V0`] if the agent cannot serve earlier epochs.
    pub async fn key_epoch(&self) -> Result<KeyEpoch, AgentError> {
        epoch::current(&self.transport).await
    }

    /// The application's secret for a domain, in the current epoch or an earlier one.
    pub async fn key_of_epoch(
        &self,
        domain: &str,
        epoch: KeyEpoch,
    ) -> Result<SecretKey, AgentError> {
        match epoch {
            KeyEpoch::V0 => Ok(self.key(domain, "synod").await?.secret),
            KeyEpoch::V1 { root, app } => epoch::key(&self.transport, domain, root, app).await,
        }
    }

    /// A new random key, with a certificate for TLS client authentication. Under a KMS the chain names the app id. The
    /// agent asks the KMS over the network for each certificate.
    pub async fn client_certificate(&self, subject: &str) -> Result<ClientCertificate, AgentError> {
        let arguments = serde_json::json!({"subject": subject, "usage_client_auth": true});
        let answer = self.transport.call("GetTlsKey", &arguments).await?;
        certificate::parse(&answer.body)
    }

    /// A new key, with a certificate that only a server can use.
    pub async fn server_certificate(
        &self,
        subject: &str,
        names: &[String],
    ) -> Result<ClientCertificate, AgentError> {
        let arguments =
            serde_json::json!({"subject": subject, "alt_names": names, "usage_server_auth": true});
        let answer = self.transport.call("GetTlsKey", &arguments).await?;
        certificate::parse(&answer.body)
    }

    /// A quote over exactly these 64 bytes. A quote over any other report data is an error.
    pub async fn quote(&self, report_data: &[u8; 64]) -> Result<Quote, AgentError> {
        let arguments = serde_json::json!({"report_data": hex::encode(report_data)});
        let answer = self.transport.call("GetQuote", &arguments).await?;
        answer::quote(&answer.body, report_data)
    }
}
