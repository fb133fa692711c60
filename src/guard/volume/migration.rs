//! Converts a directory of format 1. The counter names the old records until one write makes it name the complete new
//! volume, so a kill at any step leaves one of the two whole. A guard of release 0.3.0 cannot parse the new note, and
//! ends before it writes anything.

use super::context::Context;
use super::filling::{Setback, fill};
use crate::failure::say;
use crate::replicated::format1::failure as failed;
use crate::replicated::storage::Namespace;
use bytes::Bytes;
use synod_client::{EtcdError, EtcdMethod};
use synod_directory::Directory;
use synod_etcd::pb;
use synod_mount::served;
use synod_volume::recovery::Claimed;
use synod_volume::{Error, Follower, Reading};

/// The caller has checked format 1's approvals.
pub(super) fn migrate(context: &Context, follower: &mut Follower) -> Result<Claimed, Setback> {
    let storage = Box::new(Namespace::new(&context.session, Default::default()));
    let empty = synod_mount::empty_like(&context.dir)?;
    let mut old = Directory::claim(storage, empty).map_err(failed)?;
    let claimed = follower.read()?;
    // So the reading is this copy's claim, and not that of another which has written since.
    old.confirm().map_err(failed)?;
    say("migrating the volume to format 2");
    let (mut writer, mut volume) = follower.migrate(&claimed)?;
    volume.borrow_mut().tick(context.ports.keys.now_s());
    let tree = old.tree().map_err(failed)?;
    fill(&mut writer, &mut volume, |it| served::import_tree(tree, it))?;
    say("the volume has format 2. Guards of release 0.3.0 can no longer open it");
    Ok((writer, volume))
}

/// Gives back the space that a killed migration has taken, unless a copy is running. Call it only after format 1 has
/// checked the start, because the write counts as accepting the cluster's history.
pub(super) fn abandon(
    context: &Context,
    follower: &Follower,
    checked: &Reading,
) -> Result<(), Setback> {
    if checked.is_format_1() && !context.ports.cluster.list()?.is_empty() && !context.is_held()? {
        follower.migrate(checked)?.0.abandon()?;
    }
    Ok(())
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
        say(&format!(
            "warning: the records of format 1 still take space: {why}. The next start tries again"
        ));
    }
    Ok(())
}
