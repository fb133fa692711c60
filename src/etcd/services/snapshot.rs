//! `Maintenance.Snapshot`, which streams the node's encrypted backup.

use super::admin::CLUSTER_VERSION;
use crate::call::Call;
use crate::error::{Error, Result};
use crate::pb::maintenance::{SnapshotRequest, SnapshotResponse};
use crate::transport::{Reader, Sender};
use futures_util::TryStreamExt as _;
use synod_kv::{Action, KeyRange};
use tonic::Code;

pub(crate) async fn snapshot(call: &Call, mut input: Reader, mut output: Sender) -> Result<()> {
    input.only::<SnapshotRequest>().await?;
    // etcd asks for the role `root`. This file is encrypted, so it shows nothing to a user who may read every key.
    if call.access.identity().is_some() {
        call.require_now(Action::Read(&KeyRange::prefix("")))
            .await?;
    }
    let header = call.header(call.log().await?.read_local(|kv| kv.revision()));
    let unsupported = Error::new(Code::Unimplemented, "synod: this server makes no backups");
    let mut chunks = call
        .shared
        .node
        .backup()
        .ok_or(unsupported)?
        .map_err(|why| Error {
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
