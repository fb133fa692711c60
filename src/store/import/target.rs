//! Sends the steps of an import to a node. They are numbered, so one whose outcome is unknown can be sent again.

use super::report::Backoff;
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use prost::Message as _;
use rand_core::{OsRng, RngCore as _};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::{Duration, Instant};
use synod_api::client::Client;
use synod_command::gateway::{self, Error, Gateway};
use synod_command::output::escaped;
use synod_etcd::pb;
use synod_etcd::pb::import::{Action, ImportRequest, ImportResponse};

const PATH: &str = "/v3/synod/import";
/// The limits of one step. A larger key gets a step of its own.
pub(super) const BATCH_LEN: usize = 2_000;
const BATCH_BYTES: usize = 512 << 10;

pub(super) struct Target {
    client: Client,
    gateway: Gateway,
    session: u64,
    number: u64,
    last_step: Instant,
}

impl Target {
    /// Makes one attempt to read the status, so that a wrong address or credential is reported at once. An earlier run
    /// may have enabled authentication on a node that has no API token, and has then copied etcd's `login`.
    pub(crate) async fn connect(
        client: Client,
        login: Option<&pb::AuthenticateRequest>,
    ) -> Result<(Self, ImportResponse)> {
        let mut target = Self {
            gateway: Gateway::new(client.clone()),
            client,
            session: OsRng.next_u64(),
            number: 0,
            last_step: Instant::now(),
        };
        let request = ImportRequest::default();
        let mut status = target.gateway.write(PATH, &request).await;
        if let (Err(Error::Status { message, .. }), Some(login)) = (&status, login)
            && (message.ends_with("user name is empty") || message.ends_with("permission denied"))
            && target.log_in(login).await.is_ok()
        {
            status = target.gateway.write(PATH, &request).await;
        }
        match status {
            Err(Error::Status { code, .. }) if code == tonic::Code::NotFound as i64 => {
                bail!("this node cannot import. Update every node, then run `synod upgrade`")
            }
            status => Ok((target, status?)),
        }
    }

    pub(crate) async fn log_in(&mut self, login: &pb::AuthenticateRequest) -> Result<()> {
        let client = gateway::log_in(self.client.clone(), login).await;
        let advice = "cannot log in to Synod with --from-user. Pass --http-token, or a root of Synod's in --user";
        self.gateway = Gateway::new(client.context(advice)?);
        Ok(())
    }

    async fn call(&self, action: Action, request: ImportRequest) -> Result<ImportResponse> {
        let action = action as i32;
        self.post(PATH, &ImportRequest { action, ..request }).await
    }

    /// Calls a method of etcd's Auth service.
    pub(crate) async fn auth<T: DeserializeOwned>(
        &self,
        method: &str,
        request: &impl Serialize,
    ) -> Result<T> {
        self.post(&format!("/v3/auth/{method}"), request).await
    }

    /// Who the caller is, and which users have no password.
    pub(crate) async fn users(&self) -> Result<ImportResponse> {
        let response = self.call(Action::Users, ImportRequest::default()).await;
        response.context(
            "cannot check Synod's users. If the node runs an older release, update it first",
        )
    }

    async fn post<T: DeserializeOwned>(&self, path: &str, request: &impl Serialize) -> Result<T> {
        let mut backoff = Backoff::default();
        loop {
            match self.gateway.write(path, request).await {
                Err(why) if why.to_string().contains("database space exceeded") => bail!(
                    "the copy does not fit in a node's memory. Give more to the node that `synod status` names, and \
                     run the import again"
                ),
                Err(why) if why.is_transient() && !is_full(&why) => {
                    // The usual advice is for writes that are unsafe to repeat.
                    let why = match why {
                        Error::Status { message, .. } => message,
                        other => other.to_string(),
                    };
                    backoff.wait(&format!("Synod: {why}")).await;
                }
                response => return Ok(response?),
            }
        }
    }

    pub(crate) async fn status(&self) -> Result<ImportResponse> {
        self.call(Action::Status, ImportRequest::default()).await
    }

    /// The next keys of the copy, with the hashes of their values.
    pub(crate) async fn page(&self, after: Bytes) -> Result<Vec<pb::KeyValue>> {
        Ok(self
            .call(
                Action::List,
                ImportRequest {
                    after,
                    ..Default::default()
                },
            )
            .await?
            .kvs)
    }

    /// The time since the last step.
    pub(crate) fn idle_for(&self) -> Duration {
        self.last_step.elapsed()
    }

    pub(crate) async fn step(&mut self, action: Action, request: ImportRequest) -> Result<()> {
        self.number += 1;
        self.last_step = Instant::now();
        self.call(
            action,
            ImportRequest {
                session: self.session,
                number: self.number,
                ..request
            },
        )
        .await
        .map(drop)
    }

    /// Sends the batch and empties it.
    pub(crate) async fn send(
        &mut self,
        action: Action,
        batch: &mut Batch,
        more: bool,
    ) -> Result<()> {
        let kvs = std::mem::take(batch).kvs;
        let first = kvs.first().map(|it| it.key.clone()).unwrap_or_default();
        let sent = self
            .step(
                action,
                ImportRequest {
                    kvs,
                    more,
                    ..Default::default()
                },
            )
            .await;
        sent.with_context(|| format!("the copy stopped at the key \"{}\"", escaped(&first)))
    }
}

/// The store's limits on leases and users have the same code as a busy node.
fn is_full(why: &Error) -> bool {
    let text = why.to_string();
    text.starts_with("too many leases") || text.starts_with("users and roles have reached")
}

#[derive(Default)]
pub(super) struct Batch {
    kvs: Vec<pb::KeyValue>,
    bytes: usize,
}

impl Batch {
    pub(crate) fn has_room_for(&self, kv: &pb::KeyValue) -> bool {
        self.kvs.is_empty()
            || self.kvs.len() < BATCH_LEN && self.bytes + kv.encoded_len() <= BATCH_BYTES
    }

    pub(crate) fn push(&mut self, kv: pb::KeyValue) {
        self.bytes += kv.encoded_len();
        // A slice would keep its whole page in memory.
        let [key, value] = [&kv.key, &kv.value].map(|it| Bytes::copy_from_slice(it));
        self.kvs.push(pb::KeyValue { key, value, ..kv });
    }

    pub(crate) fn last_revision(&self) -> Option<i64> {
        self.kvs.last().map(|it| it.mod_revision)
    }
}
