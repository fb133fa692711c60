//! Calls to etcd's JSON gateway, and its errors with advice for the user.

use crate::keys::Keys;
use crate::output::plain;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;
use synod_api::client::{self, Client, ErrorKind, Lines, Method};
use synod_etcd::pb;

/// Longer than a node waits for a leader and then for the commit, so that its own error arrives first.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Holds the smallest page of a range, even if all its values have the largest size.
const BODY_LEN_MAX: usize = 64 << 20;

const RESOURCE_EXHAUSTED: i64 = 8;
const UNAVAILABLE: i64 = 14;

/// Advice for etcd's error texts. Synod's own errors contain theirs.
const ADVICE: [(&str, &str); 10] = [
    (
        "user name is empty",
        "Pass --user NAME, or the API token with --http-token file:PATH or SYNOD_HTTP_TOKEN",
    ),
    ("authentication failed", "Check --user and its password"),
    (
        "invalid auth token",
        "Check that --http-token or SYNOD_HTTP_TOKEN is this node's API token",
    ),
    (
        "has been compacted",
        "That history is gone. Read the current state, or raise the quota (synod app quotas) or --kv-retention",
    ),
    (
        "future revision",
        "The store has not reached that revision. Leave out --rev",
    ),
    (
        "database space exceeded",
        "Delete keys, then run `etcdctl compact REVISION` and `etcdctl alarm disarm`. `synod status` shows what is full",
    ),
    (
        "request is too large",
        "A key and its value may have 1.5 MiB together",
    ),
    (
        "no leader",
        "Nothing was written. `synod status` shows what the node is waiting for",
    ),
    (
        "request timed out",
        "A write may still take effect, so read the key before you repeat it",
    ),
    ("too many requests", "Try again later"),
];

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A gRPC status.
    #[error("{}", with_advice(.message))]
    Status { code: i64, message: String },
    #[error(transparent)]
    Transport(client::Error),
    #[error("the connection to the node was lost")]
    Disconnected,
    #[error(
        "the server has no key-value API. Check the address, and that the node runs this release"
    )]
    NoGateway,
}

fn with_advice(message: &str) -> String {
    let message = message.strip_prefix("synod: ").unwrap_or(message);
    match ADVICE.iter().find(|(text, _)| message.contains(text)) {
        Some((_, advice)) => format!("{}. {advice}", plain(message)),
        None => plain(message),
    }
}

impl Error {
    /// Reads `{"code", "message"}`, or a stream's `{"error": {"grpc_code", "message"}}`.
    fn status(body: &Value) -> Option<Self> {
        let (code, status) = match body["error"].is_object() {
            true => ("grpc_code", &body["error"]),
            false => ("code", body),
        };
        Some(Self::Status {
            code: status[code].as_i64()?,
            message: status["message"].as_str()?.to_owned(),
        })
    }

    /// Whether a smaller page may succeed.
    pub fn is_too_large(&self) -> bool {
        match self {
            Self::Status { code, .. } => *code == RESOURCE_EXHAUSTED,
            Self::Transport(why) => matches!(why.kind, ErrorKind::TooLarge(_)),
            Self::Disconnected | Self::NoGateway => false,
        }
    }

    /// Whether the same request may succeed later.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Status { code, .. } => [UNAVAILABLE, RESOURCE_EXHAUSTED].contains(code),
            Self::Transport(why) => match &why.kind {
                ErrorKind::Connect(_)
                | ErrorKind::Timeout { .. }
                | ErrorKind::Disconnected { .. } => true,
                ErrorKind::Problem(problem) => problem.status >= 500,
                _ => false,
            },
            Self::Disconnected => true,
            Self::NoGateway => false,
        }
    }
}

impl From<client::Error> for Error {
    fn from(why: client::Error) -> Self {
        let body = serde_json::from_str(&why.cause).unwrap_or_default();
        match (why.problem().map(|it| it.status), Self::status(&body)) {
            (Some(_), Some(status)) => status,
            (Some(404), None) => Self::NoGateway,
            _ => Self::Transport(why),
        }
    }
}

/// Fails if a password would leave this machine unencrypted.
pub fn require_encryption(client: Client) -> anyhow::Result<Client> {
    anyhow::ensure!(
        client.clone().with_token("").is_ok(),
        "the password was not sent, because {} is not encrypted. Use an https:// address",
        client.address()
    );
    Ok(client)
}

/// The client with a user's session. Like etcd's clients, it goes on without one while authentication is disabled.
pub async fn log_in(client: Client, login: &pb::AuthenticateRequest) -> anyhow::Result<Client> {
    let gateway = Gateway::new(require_encryption(client.clone())?);
    let session: pb::AuthenticateResponse =
        match gateway.write("/v3/auth/authenticate", login).await {
            Err(Error::Status { message, .. }) if message.ends_with("is not enabled") => {
                return Ok(client);
            }
            session => session?,
        };
    // The password may be the API token, whose sessions open only etcd's API.
    Ok(
        client.with_token(match synod_etcd::Etcd::claim(&session.token) {
            Some(_) => &session.token,
            None => &login.password,
        })?,
    )
}

pub struct Gateway(Client);

impl Gateway {
    pub fn new(client: Client) -> Self {
        Self(client.with_timeout(TIMEOUT).with_body_limit(BODY_LEN_MAX))
    }

    pub async fn write<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<T, Error> {
        message(self.0.call(Method::POST, path, &body(request)).await?)
    }

    /// Returns the response, and a line that describes it.
    pub async fn put(
        &self,
        key: Vec<u8>,
        value: Vec<u8>,
    ) -> Result<(pb::PutResponse, String), Error> {
        let request = pb::PutRequest {
            key: key.into(),
            value: value.into(),
            ..Default::default()
        };
        let response: pb::PutResponse = self.write("/v3/kv/put", &request).await?;
        let revision = response.header.as_ref().map_or(0, |header| header.revision);
        Ok((response, format!("Stored at revision {revision}")))
    }

    /// Returns the response, and a line that describes it.
    pub async fn delete(&self, keys: &Keys) -> Result<(pb::DeleteRangeResponse, String), Error> {
        let (key, range_end) = keys.bounds();
        let request = pb::DeleteRangeRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..Default::default()
        };
        let response: pb::DeleteRangeResponse = self.write("/v3/kv/deleterange", &request).await?;
        let summary = match response.deleted {
            1 => "Deleted 1 key".to_owned(),
            count => format!("Deleted {count} keys"),
        };
        Ok((response, summary))
    }

    pub async fn range(&self, request: &pb::RangeRequest) -> Result<pb::RangeResponse, Error> {
        let mut response = self.write("/v3/kv/range", request).await;
        // The client takes every POST for a write, and would warn that it may have been carried out.
        if let Err(Error::Transport(why)) = &mut response
            && let ErrorKind::Timeout { write, .. } | ErrorKind::Disconnected { write } =
                &mut why.kind
        {
            *write = false;
        }
        response
    }

    pub async fn watch(&self, create: pb::WatchCreateRequest) -> Result<Lines, Error> {
        let request = body(&pb::WatchRequest {
            create_request: Some(create),
            ..Default::default()
        });
        let lines = self.0.post_lines("/v3/watch", &request, BODY_LEN_MAX);
        Ok(lines.await?)
    }
}

fn body(request: &impl Serialize) -> String {
    serde_json::to_string(request).expect("a message has only string keys")
}

/// Every field of a message is optional, so only the header tells a response from any other JSON object.
fn message<T: DeserializeOwned>(json: Value) -> Result<T, Error> {
    if !json["header"].is_object() {
        return Err(Error::NoGateway);
    }
    serde_json::from_value(json).map_err(|_| Error::NoGateway)
}

/// Parses one line of a watch stream.
pub fn watch_response(line: &str) -> Result<pb::WatchResponse, Error> {
    let mut json: Value = serde_json::from_str(line).map_err(|_| Error::NoGateway)?;
    match json.get_mut("result") {
        Some(result) => message(result.take()),
        None => Err(Error::status(&json).unwrap_or(Error::NoGateway)),
    }
}
