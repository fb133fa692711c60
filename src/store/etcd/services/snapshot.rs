//! `Maintenance.Snapshot`, which streams the node's encrypted backup.

use super::admin::CLUSTER_VERSION;
use crate::call::{Call, Consistency};
use crate::error::{Error, Result, STOPPED};
use crate::pb::ResponseHeader;
use crate::pb::maintenance::{SnapshotRequest, SnapshotResponse};
use crate::transport::{Reader, Sender};
use futures_util::TryStreamExt as _;
use std::time::Duration;
use synod_kv::{Action, KeyRange};
use tokio::time::{Instant, sleep};
use tonic::Code;

/// How long a call waits for an election, or for the node to catch up.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(200);
/// Go's client repeats this call without a limit after `Unavailable`.
const NO_QUORUM: Error = Error::new(
    Code::FailedPrecondition,
    "synod: no backup was saved: this node has no quorum, or has not caught up. Try again, or use another node. If the \
     quorum is lost, synod snapshot save --allow-stale saves what this node has",
);

pub(crate) async fn snapshot(call: &Call, mut input: Reader, output: Sender) -> Result<()> {
    input.only::<SnapshotRequest>().await?;
    let deadline = Instant::now() + QUORUM_TIMEOUT;
    let header = loop {
        match call.until_interrupted(admit(call)).await {
            Err(why) if why.is_transient() && why != STOPPED => sleep(PAUSE).await,
            admitted => break admitted?,
        }
        if Instant::now() >= deadline {
            return Err(NO_QUORUM);
        }
    };
    call.until_interrupted(send(call, header, output)).await
}

async fn admit(call: &Call) -> Result<Option<ResponseHeader>> {
    let log = call.read(Consistency::Linearizable).await?;
    // etcd asks for the role `root`. This file is encrypted, so it shows nothing to a user who may read every key.
    call.check(log, Action::Read(&KeyRange::prefix("")))?;
    Ok(call.header(log.read_local(|kv| kv.revision())))
}

async fn send(call: &Call, header: Option<ResponseHeader>, mut output: Sender) -> Result<()> {
    let backup = match call.access.identity() {
        Some(_) => call.shared.node.backup_for_user(),
        None => call.shared.node.backup(),
    };
    let unsupported = Error::new(Code::Unimplemented, "synod: this server makes no backups");
    let mut chunks = backup.ok_or(unsupported)?.map_err(|why| Error {
        code: Code::FailedPrecondition,
        message: format!("synod: no backup was saved: {why}").into(),
    });
    let mut next = chunks.try_next().await?;
    while let Some(blob) = next {
        next = chunks.try_next().await?;
        let response = SnapshotResponse {
            header: header.clone(),
            // The size is not known in advance. This lower bound is 0 only in the last message.
            remaining_bytes: next.as_ref().map_or(0, |it| it.len() as u64),
            blob,
            version: CLUSTER_VERSION.to_owned(),
        };
        output.send(response).await?;
    }
    Ok(())
}
