//! Sends the steps of an import to a node. They are numbered, so one whose outcome is unknown can be sent again.

use super::report::Backoff;
use anyhow::{Context, Result, bail};
use bytes::Bytes;
use prost::Message as _;
use rand_core::{OsRng, RngCore as _};
use synod_command::gateway::{Error, Gateway};
use synod_command::output::escaped;
use synod_etcd::pb;
use synod_etcd::pb::import::{Action, ImportRequest, ImportResponse};

const PATH: &str = "/v3/synod/import";
/// The limits of one step. A larger key gets a step of its own.
pub(super) const BATCH_LEN: usize = 2_000;
const BATCH_BYTES: usize = 512 << 10;

pub(super) struct Target {
    gateway: Gateway,
    session: u64,
    number: u64,
}

impl Target {
    /// Makes one attempt to read the status, so that a wrong address or credential is reported at once.
    pub(crate) async fn connect(gateway: Gateway) -> Result<(Self, ImportResponse)> {
        let status = match gateway.write(PATH, &ImportRequest::default()).await {
            Err(Error::Status { code, .. }) if code == tonic::Code::NotFound as i64 => {
                bail!("this node cannot import. Update every node, then run `synod upgrade`")
            }
            status => status?,
        };
        Ok((
            Self {
                gateway,
                session: OsRng.next_u64(),
                number: 0,
            },
            status,
        ))
    }

    async fn call(&self, action: Action, request: ImportRequest) -> Result<ImportResponse> {
        let (request, mut backoff) = (
            ImportRequest {
                action: action as i32,
                ..request
            },
            Backoff::default(),
        );
        loop {
            match self.gateway.write(PATH, &request).await {
                Err(why) if why.to_string().contains("database space exceeded") => bail!(
                    "the copy does not fit in a node's memory. Give more to the node that `synod status` names, and \
                     run the import again"
                ),
                // The store's limit on leases has the same code as a busy node.
                Err(why)
                    if why.is_transient() && !why.to_string().starts_with("too many leases") =>
                {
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

    pub(crate) async fn step(&mut self, action: Action, request: ImportRequest) -> Result<()> {
        self.number += 1;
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
