//! The KV service: ranges, puts, deletes, transactions and compaction.

use super::convert;
use crate::call::{Call, Consistency, wait_until};
use crate::error::{INTERNAL, Result};
use crate::pb;
use synod_kv::{Command, Response, Txn, TxnResponse};

pub async fn range(call: &Call, request: pb::RangeRequest) -> Result<pb::RangeResponse> {
    let consistency = match request.serializable {
        true => Consistency::Serializable,
        false => Consistency::Linearizable,
    };
    let request = convert::range_request(request)?;
    let log = call.read(consistency).await?;
    let range = match log.read_local(|kv| kv.range_if_small(&request)) {
        Some(range) => range?,
        None => call.scan(log, move |kv| kv.range(&request)).await??,
    };
    Ok(convert::range_response(call.header(range.revision), range))
}

pub async fn put(call: &Call, request: pb::PutRequest) -> Result<pb::PutResponse> {
    let command = Command::Put(convert::put_request(request));
    let Response::Put(put) = call.write(command).await? else {
        return Err(INTERNAL);
    };
    Ok(convert::put_response(call.header(put.revision), put))
}

pub async fn delete(
    call: &Call,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse> {
    let command = Command::Delete(convert::delete_request(request));
    let Response::Delete(delete) = call.write(command).await? else {
        return Err(INTERNAL);
    };
    Ok(convert::delete_response(
        call.header(delete.revision),
        delete,
    ))
}

pub async fn txn(call: &Call, request: pb::TxnRequest) -> Result<pb::TxnResponse> {
    let consistency = consistency_of(&request);
    let txn = convert::txn_request(request)?;
    let response = match txn.is_read_only() {
        true => evaluate(call, consistency, txn).await?,
        false => write_txn(call, txn).await?,
    };
    Ok(convert::txn_response(
        call.header(response.revision),
        response,
    ))
}

/// A transaction is serializable if it has operations, and all are serializable ranges.
fn consistency_of(request: &pb::TxnRequest) -> Consistency {
    let mut ops = request.success.iter().chain(&request.failure).peekable();
    let is_serializable =
        |op: &pb::RequestOp| op.request_range.as_ref().is_some_and(|it| it.serializable);
    match ops.peek().is_some() && ops.all(is_serializable) {
        true => Consistency::Serializable,
        false => Consistency::Linearizable,
    }
}

/// Evaluates a transaction that returns only a few keys, for a call that may go on for long.
pub(super) async fn read_txn(
    call: &Call,
    consistency: Consistency,
    txn: Txn,
) -> Result<TxnResponse> {
    let response = evaluate(call, consistency, txn).await;
    call.end_scan();
    response
}

async fn evaluate(call: &Call, consistency: Consistency, txn: Txn) -> Result<TxnResponse> {
    let log = call.read(consistency).await?;
    Ok(match log.read_local(|kv| kv.read_txn_if_small(&txn)) {
        Some(response) => response?,
        None => call.scan(log, move |kv| kv.read_txn(&txn)).await??,
    })
}

pub(super) async fn write_txn(call: &Call, txn: Txn) -> Result<TxnResponse> {
    match call.write(Command::Txn(txn)).await? {
        Response::Txn(response) => Ok(response),
        _ => Err(INTERNAL),
    }
}

pub async fn compact(
    call: &Call,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse> {
    let revision = request.revision;
    let Response::Done { revision } = call.write(Command::Compact { revision }).await? else {
        return Err(INTERNAL);
    };
    // A compaction has no revision of its own for later local reads and watches to wait for.
    let (log, timeout) = (call.log().await?, call.shared.settings.request_timeout);
    wait_until(log, timeout, |kv| {
        kv.compacted_revision() >= request.revision && !(request.physical && kv.is_sweeping())
    })
    .await?;
    let header = call.header(revision);
    Ok(pb::CompactionResponse { header })
}
