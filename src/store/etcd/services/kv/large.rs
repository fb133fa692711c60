//! Reads and writes with large results.

use crate::call::{Call, permitted, wait_until};
use crate::error::{Error, INTERNAL, Result};
use crate::store::Store;
use crate::transport::streaming_bytes;
use crate::watchers::wait_for_entry;
use std::sync::Arc;
use synod_kv::{
    Action, Command, KeyRange, Kv, Op, OpResponse, RangeRequest, Response, Txn, TxnResponse,
};
use tonic::Code;

/// A read whose limits allow no more keys than this is not counted first.
const UNCOUNTED_KEYS_MAX: usize = 10_000;

/// Evaluates a read-only transaction, once there is memory for its result.
pub(super) async fn read(call: &Call, log: Store<'_>, txn: Txn) -> Result<TxnResponse> {
    read_in(call, log, None, txn).await
}

/// Reads `copy` instead of the current store, if there is one.
async fn read_in(call: &Call, log: Store<'_>, copy: Option<Kv>, txn: Txn) -> Result<TxnResponse> {
    if txn
        .success
        .iter()
        .chain(&txn.failure)
        .any(|op| !matches!(op, Op::Range(range) if range.revision == 0))
    {
        call.ticket.mark_historical();
    }
    let mut reserved = keys_max(&txn, None);
    let needs_count = reserved > UNCOUNTED_KEYS_MAX;
    if needs_count {
        reserved = 0;
    }
    loop {
        call.ticket
            .reserve_result(streaming_bytes(reserved))
            .await?;
        let (txn, copy, access) = (txn.clone(), copy.clone(), Arc::clone(&call.access));
        let scanning = call.scan(log, move |kv| {
            let kv = permitted(&*access, copy.as_ref().unwrap_or(kv), Action::Txn(&txn))?;
            let counts = needs_count
                .then(|| kv.read_txn(&counting(txn.clone())))
                .transpose()?;
            let keys = keys_max(&txn, counts.as_ref());
            let response = (keys <= reserved).then(|| kv.read_txn(&txn)).transpose()?;
            Ok::<_, Error>((keys, response))
        });
        match scanning.await?? {
            (_, Some(response)) => return Ok(response),
            // The store may grow during the wait. The margin bounds the number of attempts.
            (keys, None) => reserved = keys + keys / 8,
        }
    }
}

fn counting(mut txn: Txn) -> Txn {
    for op in txn.success.iter_mut().chain(&mut txn.failure) {
        match op {
            Op::Range(range) => range.count_only = true,
            Op::Txn(nested) => *nested = counting(std::mem::take(nested)),
            _ => {}
        }
    }
    txn
}

/// An upper bound on the keys that `txn` returns. `counts` is the result of [`counting`], if it is known.
fn keys_max(txn: &Txn, counts: Option<&TxnResponse>) -> usize {
    let of_op = |(at, op): (usize, &Op)| match (op, counts.and_then(|it| it.responses.get(at))) {
        (Op::Range(range), _) if range.count_only => 0,
        (Op::Range(range), found) => {
            let count = match found {
                Some(OpResponse::Range(found)) => found.count,
                _ if range.range.end.is_empty() => 1,
                _ => i64::MAX,
            };
            let keys = if range.limit > 0 {
                count.min(range.limit)
            } else {
                count
            };
            usize::try_from(keys).unwrap_or(usize::MAX)
        }
        (Op::Txn(nested), Some(OpResponse::Txn(counts))) => keys_max(nested, Some(counts)),
        (Op::Txn(nested), _) => keys_max(nested, None),
        _ => 0,
    };
    let of = |ops: &[Op]| {
        ops.iter()
            .enumerate()
            .map(of_op)
            .fold(0, usize::saturating_add)
    };
    match counts.map(|it| it.succeeded) {
        Some(true) => of(&txn.success),
        Some(false) => of(&txn.failure),
        None => of(&txn.success).max(of(&txn.failure)),
    }
}

/// Runs a transaction that was refused because its response does not fit in a message from the leader. The transaction
/// is written without asking for keys, and this node then reads them from its own history.
pub(super) async fn write(call: &Call, mut txn: Txn) -> Result<TxnResponse> {
    let (success, failure) = (defer_reads(&mut txn.success), defer_reads(&mut txn.failure));
    let (log, mut copies) = (call.log().await?, Vec::new());
    let writing = async {
        let Response::Txn(response) = call.write(Command::Txn(txn)).await? else {
            return Err(INTERNAL);
        };
        wait_until(log, call.shared.settings.request_timeout, |kv| {
            kv.revision() >= response.revision
        })
        .await?;
        Ok(response)
    };
    let mut response = tokio::select! {
        biased;
        never = copy_before_compactions(log, &mut copies) => match never {},
        response = writing => response?,
    };
    copies.push(log.read_local(Kv::clone));
    let reads = if response.succeeded { success } else { failure };
    call.ticket.release_request();
    complete(call, copies, &mut response, reads)
        .await
        .map_err(|why| Error {
            code: Code::Unavailable,
            message: format!(
                "synod: the write was applied, but its response cannot be read: {}",
                why.message
            )
            .into(),
        })?;
    Ok(response)
}

/// Keeps the last state before each compaction. A large delete makes the leader drop its previous values at once.
async fn copy_before_compactions(log: Store<'_>, copies: &mut Vec<Kv>) -> std::convert::Infallible {
    loop {
        let (kv, applied) = log.read_with_log(|kv, log| (kv.clone(), log.applied_index));
        copies.pop_if(|last| last.compacted_revision() == kv.compacted_revision());
        copies.push(kv);
        wait_for_entry(&log, applied + 1).await;
    }
}

/// Makes operations return no keys, and lists the reads that give those keys instead. An operation stays as it is if
/// it sees a state in the middle of the revision, which the history does not keep.
fn defer_reads(ops: &mut [Op]) -> Vec<(usize, RangeRequest)> {
    let original = ops.to_vec();
    let defer = |(at, op): (usize, &mut Op)| {
        let (earlier, later) = (&original[..at], &original[at + 1..]);
        let (range, wants_previous) = match op {
            Op::Range(read)
                if !may_change(earlier, &KeyRange::prefix(""))
                    || !may_change(later, &read.range) =>
            {
                let deferred = read.clone();
                read.count_only = true;
                return Some((at, deferred));
            }
            Op::Put(put) => (KeyRange::single(put.key.clone()), &mut put.prev_kv),
            Op::Delete(delete) => (delete.range.clone(), &mut delete.prev_kv),
            _ => return None,
        };
        (!may_change(earlier, &range) && std::mem::take(wants_previous))
            .then(|| (at, RangeRequest::new(range)))
    };
    ops.iter_mut().enumerate().filter_map(defer).collect()
}

fn may_change(ops: &[Op], range: &KeyRange) -> bool {
    ops.iter().any(|op| match op {
        Op::Range(_) => false,
        Op::Put(put) => range.contains(&put.key),
        Op::Delete(delete) => {
            range.contains(&delete.range.key) || delete.range.contains(&range.key)
        }
        _ => true,
    })
}

async fn complete(
    call: &Call,
    copies: Vec<Kv>,
    response: &mut TxnResponse,
    mut reads: Vec<(usize, RangeRequest)>,
) -> Result<()> {
    let (log, revision) = (call.log().await?, response.revision);
    reads.retain_mut(|(at, read)| {
        read.revision = match response.responses.get(*at) {
            Some(OpResponse::Range(_)) if read.revision > 0 => read.revision,
            Some(OpResponse::Range(range)) => range.revision,
            Some(OpResponse::Delete(delete)) if delete.deleted == 0 => return false,
            _ => revision - 1,
        };
        true
    });
    let has_all = |kv: &Kv| {
        reads
            .iter()
            .all(|(_, read)| (kv.compacted_revision()..=kv.revision()).contains(&read.revision))
    };
    let copy = copies.into_iter().rfind(has_all);
    let (places, ops): (Vec<_>, _) = reads
        .into_iter()
        .map(|(at, read)| (at, Op::Range(read)))
        .unzip();
    let found = read_in(call, log, copy, Txn::new(Vec::new(), ops, Vec::new())).await?;
    for (at, found) in places.into_iter().zip(found.responses) {
        let OpResponse::Range(mut found) = found else {
            return Err(INTERNAL);
        };
        match response.responses.get_mut(at) {
            Some(OpResponse::Range(range)) => (range.kvs, range.more) = (found.kvs, found.more),
            Some(OpResponse::Put(put)) => put.prev_kv = found.kvs.pop(),
            Some(OpResponse::Delete(delete)) => delete.prev_kvs = found.kvs,
            _ => return Err(INTERNAL),
        }
    }
    Ok(())
}
