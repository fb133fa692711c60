//! The messages on guard's health port, and the client that sends them over TLS.

use super::{Error, Identity, Route, chain};
use serde::{Deserialize, Serialize};
use std::io;
use std::time::Duration;
use synod_wire::Address;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The port of `--health` in a deployed application.
pub const PORT: u16 = 9180;
const ANSWER_BYTES_MAX: u64 = 1 << 20;
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(10);

/// The answer to `GET /status`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyStatus {
    /// The first line of `GET /health`.
    pub state: String,
    /// Its other lines, which include any that the owner can sign.
    pub details: Vec<String>,
    /// Whether this copy has mounted the volume. It may then have writes that the cluster has lost.
    pub is_mounted: bool,
    /// Whether it has stopped for a restore that the owner has requested.
    pub is_restoring: bool,
    /// Whether this run began with a restore, whose approval it asks for even while another copy serves.
    pub began_with_restore: bool,
    pub instance_id: Option<String>,
    pub compose_hash: String,
    pub counter: String,
    pub owner: Option<String>,
    /// Random. It changes with each start of guard and each request that it accepts.
    pub challenge: String,
    /// Oldest first. Only a mounted copy knows them.
    pub snapshots: Vec<Snapshot>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Snapshot {
    pub number: u64,
    pub time_s: u64,
    pub size_bytes: u64,
}

impl CopyStatus {
    /// Whether its ports may be open.
    pub fn takes_clients(&self) -> bool {
        ["serving", "stalled", "unhealthy"].contains(&self.state.as_str())
    }

    /// The lines that the owner can sign, each after the sentence that says what it does.
    pub fn questions(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self
            .details
            .windows(2)
            .map(|it| (it[0].as_str(), it[1].trim()));
        pairs.filter(|(_, line)| line.starts_with("Synod guard approval: "))
    }

    /// Whether an approval would not reach this copy, because it needs the lease for that and one of `copies` serves.
    /// It drops its questions within a lease, unless its disk has writes that the cluster lacks.
    pub fn is_overtaken_by<'a>(&self, mut copies: impl Iterator<Item = &'a Self>) -> bool {
        !self.is_mounted && !self.began_with_restore && copies.any(Self::takes_clients)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Snapshot,
    /// Stop, and ask for the approval to restore this snapshot, or else a checkpoint in the bucket.
    Restore(Option<u64>),
    CancelRestore,
}

/// The body of `POST /request`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Request {
    pub action: Action,
    /// Of each copy that is to accept the request, once.
    pub challenges: Vec<String>,
    /// The owner's EIP-191 signature of [`Self::line`], in hex.
    pub signature: String,
}

impl Request {
    pub fn line(&self, app: Address, counter: &str) -> String {
        let action = match self.action {
            Action::Snapshot => "take a snapshot".to_owned(),
            Action::Restore(Some(number)) => format!("stop for the restore of snapshot {number}"),
            Action::Restore(None) => "stop for a restore from the bucket".to_owned(),
            Action::CancelRestore => "cancel the restore".to_owned(),
        };
        let challenges = self.challenges.join(",");
        format!(
            "Synod guard request: {action}. app={app} counter={counter} challenges={challenges}"
        )
    }
}

/// What a verified copy has answered.
pub struct Answer {
    pub code: u16,
    pub body: String,
    /// The DER of the app's CA.
    pub app_ca: Vec<u8>,
}

impl Identity {
    /// Sends one request, such as `GET /status`.
    pub async fn call(&self, route: Route<'_>, request: &str, body: &str) -> Result<Answer, Error> {
        let mut stream = self.dial(route, None).await?;
        let exchange = async {
            let head = format!(
                "{request} HTTP/1.0\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            stream.write_all((head + body).as_bytes()).await?;
            stream.flush().await?;
            let mut answer = String::new();
            (&mut stream)
                .take(ANSWER_BYTES_MAX)
                .read_to_string(&mut answer)
                .await?;
            let parts = answer.split_once("\r\n\r\n");
            let parts =
                parts.and_then(|(head, body)| Some((head.split(' ').nth(1)?.parse().ok()?, body)));
            let (code, body) = parts.ok_or_else(|| io::Error::other("the answer is not HTTP"))?;
            Ok(Answer {
                code,
                body: body.trim_end().to_owned(),
                app_ca: chain(&stream)[1].to_vec(),
            })
        };
        let answer = tokio::time::timeout(EXCHANGE_TIMEOUT, exchange).await;
        let answer = answer.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        answer.map_err(|why| Error::Unreachable(route.gateway.to_owned(), why))
    }

    /// The status of the CVM whose instance id is in `route`, and the app's CA.
    pub async fn status(&self, route: Route<'_>) -> Result<(CopyStatus, Vec<u8>), Error> {
        let answer = self.call(route, "GET /status", "").await?;
        let refused = |why: &str| Error::Refused(route.gateway.to_owned(), why.to_owned());
        let status: CopyStatus =
            serde_json::from_str(&answer.body).map_err(|_| refused("its server is not guard"))?;
        match status.instance_id == Some(route.id.to_string()) {
            true => Ok((status, answer.app_ca)),
            false => Err(refused("it belongs to another copy of the application")),
        }
    }
}
