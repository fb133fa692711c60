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

/// What the owner asks guard to do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Take a volume snapshot.
    Snapshot,
    /// Stop, and ask for the approval to restore this snapshot, or else a checkpoint in the bucket.
    Restore(Option<u64>),
    /// Withdraw a request to restore.
    CancelRestore,
    /// Run this job again, which has not succeeded.
    Retry(String),
}

/// The body of `POST /request`.
#[derive(Clone, Serialize, Deserialize)]
pub struct Request {
    /// What the copies are to do.
    pub action: Action,
    /// Of each copy that is to accept the request, once.
    pub challenges: Vec<String>,
    /// The owner's EIP-191 signature of [`Self::line`], in hex.
    pub signature: String,
}

impl Request {
    /// The text that the owner signs.
    pub fn line(&self, app: Address, counter: &str) -> String {
        let action = match &self.action {
            Action::Snapshot => "take a snapshot".to_owned(),
            Action::Restore(Some(number)) => format!("stop for the restore of snapshot {number}"),
            Action::Restore(None) => "stop for a restore from the bucket".to_owned(),
            Action::CancelRestore => "cancel the restore".to_owned(),
            Action::Retry(service) => format!("run the job {service} again"),
        };
        let challenges = self.challenges.join(",");
        format!(
            "Synod guard request: {action}. app={app} counter={counter} challenges={challenges}"
        )
    }
}

/// What a verified copy has answered.
pub struct Answer {
    /// The HTTP status.
    pub code: u16,
    /// The HTTP body.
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
}
