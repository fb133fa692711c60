//! The KV service: ranges, puts, deletes, transactions and compaction.

mod large;

use super::convert;
use crate::call::{Call, Consistency, permitted, wait_until};
use crate::error::{INTERNAL, Result};
use crate::pb;
use synod_kv::Error::ResponseTooLarge;
use synod_kv::{Action, Command, Op, OpResponse, Response, Txn, TxnResponse};

pub(crate) async fn range(call: &Call, request: pb::RangeRequest) -> Result<pb::RangeResponse> {
    let consistency = match request.serializable {
        true => Consistency::Serializable,
        false => Consistency::Linearizable,
    };
    let mut request = convert::range_request(request)?;
    // A large range runs as a transaction, which would refuse a negative revision.
    request.revision = request.revision.max(0);
    let log = call.read(consistency).await?;
    let small = log.read_local(|kv| {
        permitted(&*call.access, kv, Action::Read(&request.range))
            .map(|kv| kv.range_if_small(&request))
    })?;
    let range = match small {
        Some(range) => range?,
        None => match Box::pin(large::read(call, log, only(Op::Range(request))))
            .await?
            .responses
            .pop()
        {
            Some(OpResponse::Range(range)) => range,
            _ => return Err(INTERNAL),
        },
    };
    Ok(convert::range_response(call.header(range.revision), range))
}

pub(crate) async fn put(call: &Call, request: pb::PutRequest) -> Result<pb::PutResponse> {
    let command = Command::Put(convert::put_request(request));
    let Response::Put(put) = call.write(command).await? else {
        return Err(INTERNAL);
    };
    Ok(convert::put_response(call.header(put.revision), put))
}

pub(crate) async fn delete(
    call: &Call,
    request: pb::DeleteRangeRequest,
) -> Result<pb::DeleteRangeResponse> {
    let request = convert::delete_request(request);
    let delete = match call.write(Command::Delete(request.clone())).await {
        Ok(Response::Delete(delete)) => delete,
        Err(why) if why == ResponseTooLarge.into() => {
            match Box::pin(large::write(call, only(Op::Delete(request))))
                .await?
                .responses
                .pop()
            {
                Some(OpResponse::Delete(delete)) => delete,
                _ => return Err(INTERNAL),
            }
        }
        other => return other.and(Err(INTERNAL)),
    };
    Ok(convert::delete_response(
        call.header(delete.revision),
        delete,
    ))
}

pub(crate) async fn txn(call: &Call, request: pb::TxnRequest) -> Result<pb::TxnResponse> {
    let consistency = consistency_of(&request);
    let txn = convert::txn_request(request)?;
    let response = match txn.is_read_only() {
        true => evaluate(call, consistency, txn).await?,
        false => match write_txn(call, txn.clone()).await {
            Err(why) if why == ResponseTooLarge.into() => Box::pin(large::write(call, txn)).await?,
            result => result?,
        },
    };
    Ok(convert::txn_response(
        call.header(response.revision),
        response,
    ))
}

fn only(op: Op) -> Txn {
    Txn::new(Vec::new(), vec![op], Vec::new())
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
    drop(call.ticket.take_reserved());
    response
}

async fn evaluate(call: &Call, consistency: Consistency, txn: Txn) -> Result<TxnResponse> {
    let log = call.read(consistency).await?;
    let small = log.read_local(|kv| {
        permitted(&*call.access, kv, Action::Txn(&txn)).map(|kv| kv.read_txn_if_small(&txn))
    })?;
    Ok(match small {
        Some(response) => response?,
        None => Box::pin(large::read(call, log, txn)).await?,
    })
}

pub(super) async fn write_txn(call: &Call, txn: Txn) -> Result<TxnResponse> {
    match call.write(Command::Txn(txn)).await? {
        Response::Txn(response) => Ok(response),
        _ => Err(INTERNAL),
    }
}

pub(crate) async fn compact(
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
