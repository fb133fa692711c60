//! Converts a volume of format 1. The counter names the old records until one write makes it name the complete new
//! volume, so a kill at any step leaves one of the two whole. A guard that serves format 1 cannot parse the new note, and
//! ends before it writes anything.

use super::context::Context;
use super::filling::{Setback, fill};
use crate::failure::Exit;
use crate::migrate::{self, Head};
use bytes::Bytes;
use synod_client::{EtcdError, EtcdMethod};
use synod_etcd::pb;

use synod_volume::recovery::Claimed;
use synod_volume::{Error, Follower, Reading};

/// Converts the volume that the counter in `reading` names. The download comes before the first write, because a copy
/// that cannot start must leave the volume as it is.
pub(super) fn migrate(
    context: &Context,
    follower: &Follower,
    reading: &Reading,
) -> Result<Claimed, Setback> {
    let session = &context.session;
    let counter = reading.counter.as_ref();
    let head = counter.and_then(|it| Head::parse(&it.note, it.digest));
    let head = head.ok_or(Setback::Changed)?;
    // This read follows `reading`, so it fails for every loss in that history which the owner has not approved.
    let approved = session.wait_for(async { Ok(session.client.read(&session.counter).await) })?;
    if let Err(synod_client::Error::Interrupted(found)) = approved {
        let why = format!("{found}. Start guard again to get the message to approve.");
        return Err(Exit::Unavailable.with(why).into());
    }
    approved.map_err(crate::failure::Failure::from)?;
    let tree = session.wait_for(async { Ok(migrate::download(session, head).await) })?;
    let tree = tree?.ok_or(Setback::Changed)?;
    tracing::info!("migrating the volume to format 2");
    let (mut writer, mut volume) = follower.migrate(reading)?;
    volume.borrow_mut().tick(context.ports.keys.now_s());
    let filled = fill(&mut writer, &mut volume, |target| {
        match (head.next, &context.import) {
            (0, Some(plain)) => synod_mount::import(plain, target),
            (0, None) => synod_mount::create_root(&context.dir, target),
            _ => tree.copy_to(target),
        }
    });
    if let Err(Setback::Full) = filled {
        let mib = (4 * tree.bytes()).div_ceil(1 << 20) + 5;
        let why = format!(
            "the quota has no room to convert this volume of format 1, so its files stay as they are. Have the quota \
             raised until the volume has {mib} MiB, or pass --bucket."
        );
        return Err(Exit::Failed.with(why).into());
    }
    filled?;
    tracing::info!(
        "the volume now has format 2. A guard that knows only format 1 can no longer open it"
    );
    Ok((writer, volume))
}

fn call<R: prost::Message + Default>(
    context: &Context,
    method: EtcdMethod,
    request: &impl prost::Message,
) -> Result<Result<R, EtcdError>, Error> {
    let session = &context.session;
    session.wait_for(async { Ok(session.call_once(method, request).await) })
}

/// Frees the keys of format 1, if there are any. `confirm` must fail unless the counter has left them behind.
///
/// A repeated delete could reach a cluster that has been restored from a backup, and needs those keys again. A restore
/// before the confirmation fails that, and a later one loses the marker.
pub(super) fn delete_records(
    context: &Context,
    confirm: impl FnOnce() -> Result<(), Error>,
) -> Result<(), Error> {
    let key = |name| context.session.key(name);
    // `holder` sorts between the marker and this range, and `standbys/` after it.
    let (first, end, marker) = (key("records/"), key("reserve\0"), key("collection"));
    let count = pb::RangeRequest {
        key: first.clone(),
        range_end: end.clone(),
        count_only: true,
        ..Default::default()
    };
    if !call(context, EtcdMethod::Range, &count)?.is_ok_and(|it: pb::RangeResponse| it.count > 0) {
        return Ok(());
    }
    let put = pb::PutRequest {
        key: marker.clone(),
        value: Bytes::copy_from_slice(&context.ports.keys.random()),
        ..Default::default()
    };
    let mut result = call::<pb::PutResponse>(context, EtcdMethod::Put, &put)?.map(drop);
    if result.is_ok() {
        confirm()?;
        let delete = |(key, range_end)| pb::RequestOp {
            request_delete_range: Some(pb::DeleteRangeRequest {
                key,
                range_end,
                prev_kv: false,
            }),
            ..Default::default()
        };
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: marker.clone(),
                target: pb::CompareTarget::Value as i32,
                value: Some(put.value),
                ..Default::default()
            }],
            success: [(first, end), (marker, Bytes::new())].map(delete).into(),
            failure: Vec::new(),
        };
        result = call::<pb::TxnResponse>(context, EtcdMethod::Txn, &txn)?.map(drop);
    }
    if let Err(why) = result {
        tracing::warn!(
            "the records of format 1 still take space: {why}. The next start tries again"
        );
    }
    Ok(())
}
