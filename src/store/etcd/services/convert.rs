//! Converts between the API's messages and the store's types. Keys and values are moved, never copied.

use crate::error::{Error, Result};
use crate::pb;
use synod_kv as kv;

pub(super) fn range_request(request: pb::RangeRequest) -> Result<kv::RangeRequest> {
    let invalid = || Error::invalid("etcdserver: invalid sort option");
    let mut range = kv::RangeRequest::new(kv::KeyRange::new(request.key, request.range_end));
    range.sort_order = match pb::SortOrder::from_number(request.sort_order).ok_or_else(invalid)? {
        pb::SortOrder::None => kv::SortOrder::None,
        pb::SortOrder::Ascend => kv::SortOrder::Ascend,
        pb::SortOrder::Descend => kv::SortOrder::Descend,
    };
    range.sort_target =
        match pb::SortTarget::from_number(request.sort_target).ok_or_else(invalid)? {
            pb::SortTarget::Key => kv::SortTarget::Key,
            pb::SortTarget::Version => kv::SortTarget::Version,
            pb::SortTarget::Create => kv::SortTarget::Create,
            pb::SortTarget::Mod => kv::SortTarget::Mod,
            pb::SortTarget::Value => kv::SortTarget::Value,
        };
    range.limit = request.limit;
    range.revision = request.revision;
    range.keys_only = request.keys_only;
    range.count_only = request.count_only;
    range.min_mod_revision = request.min_mod_revision;
    range.max_mod_revision = request.max_mod_revision;
    range.min_create_revision = request.min_create_revision;
    range.max_create_revision = request.max_create_revision;
    Ok(range)
}

pub(super) fn put_request(request: pb::PutRequest) -> kv::PutRequest {
    let mut put = kv::PutRequest::new(request.key, request.value);
    put.lease = request.lease;
    put.prev_kv = request.prev_kv;
    put.ignore_value = request.ignore_value;
    put.ignore_lease = request.ignore_lease;
    put
}

pub(super) fn delete_request(request: pb::DeleteRangeRequest) -> kv::DeleteRequest {
    let range = kv::KeyRange::new(request.key, request.range_end);
    kv::DeleteRequest::new(range, request.prev_kv)
}

/// The reader has bounded the depth.
pub(super) fn txn_request(request: pb::TxnRequest) -> Result<kv::Txn> {
    let ops = |ops: Vec<pb::RequestOp>| ops.into_iter().map(op).collect::<Result<Vec<_>>>();
    let conditions = request.compare.into_iter().map(compare);
    Ok(kv::Txn::new(
        conditions.collect::<Result<_>>()?,
        ops(request.success)?,
        ops(request.failure)?,
    ))
}

fn op(op: pb::RequestOp) -> Result<kv::Op> {
    let (range, put) = (op.request_range, op.request_put);
    match (range, put, op.request_delete_range, op.request_txn) {
        (Some(range), None, None, None) => range_request(range).map(kv::Op::Range),
        (None, Some(put), None, None) => Ok(kv::Op::Put(put_request(put))),
        (None, None, Some(delete), None) => Ok(kv::Op::Delete(delete_request(delete))),
        (None, None, None, Some(txn)) => txn_request(txn).map(kv::Op::Txn),
        // This is what etcd says.
        (None, None, None, None) => Err(kv::Error::KeyNotFound.into()),
        _ => Err(Error::invalid("an operation must have a single request")),
    }
}

/// As in etcd, an operand that does not belong to the target is ignored.
fn compare(compare: pb::Compare) -> Result<kv::Compare> {
    let invalid = || Error::invalid("a comparison has an unknown result or target");
    let result = match pb::CompareResult::from_number(compare.result).ok_or_else(invalid)? {
        pb::CompareResult::Equal => kv::CompareResult::Equal,
        pb::CompareResult::Greater => kv::CompareResult::Greater,
        pb::CompareResult::Less => kv::CompareResult::Less,
        pb::CompareResult::NotEqual => kv::CompareResult::NotEqual,
    };
    let target = match pb::CompareTarget::from_number(compare.target).ok_or_else(invalid)? {
        pb::CompareTarget::Version => kv::CompareTarget::Version(compare.version.unwrap_or(0)),
        pb::CompareTarget::Create => {
            kv::CompareTarget::Create(compare.create_revision.unwrap_or(0))
        }
        pb::CompareTarget::Mod => kv::CompareTarget::Mod(compare.mod_revision.unwrap_or(0)),
        pb::CompareTarget::Value => kv::CompareTarget::Value(compare.value.unwrap_or_default()),
        pb::CompareTarget::Lease => kv::CompareTarget::Lease(compare.lease.unwrap_or(0)),
    };
    let range = kv::KeyRange::new(compare.key, compare.range_end);
    Ok(kv::Compare::new(range, result, target))
}

pub(super) fn key_value(kv: kv::KeyValue) -> pb::KeyValue {
    pb::KeyValue {
        key: kv.key,
        create_revision: kv.create_revision,
        mod_revision: kv.mod_revision,
        version: kv.version,
        value: kv.value,
        lease: kv.lease,
    }
}

pub(super) fn event(event: kv::WatchEvent) -> pb::Event {
    let kind = match event.deleted {
        true => pb::EventType::Delete,
        false => pb::EventType::Put,
    };
    pb::Event {
        kind: kind as i32,
        kv: Some(key_value(event.kv)),
        prev_kv: event.prev_kv.map(key_value),
    }
}

type Header = Option<pb::ResponseHeader>;

pub(super) fn range_response(header: Header, range: kv::RangeResponse) -> pb::RangeResponse {
    pb::RangeResponse {
        header,
        kvs: range.kvs.into_iter().map(key_value).collect(),
        more: range.more,
        count: range.count,
    }
}

pub(super) fn put_response(header: Header, put: kv::PutResponse) -> pb::PutResponse {
    let prev_kv = put.prev_kv.map(key_value);
    pb::PutResponse { header, prev_kv }
}

pub(super) fn delete_response(
    header: Header,
    delete: kv::DeleteResponse,
) -> pb::DeleteRangeResponse {
    pb::DeleteRangeResponse {
        header,
        deleted: delete.deleted,
        prev_kvs: delete.prev_kvs.into_iter().map(key_value).collect(),
    }
}

pub(super) fn txn_response(header: Header, txn: kv::TxnResponse) -> pb::TxnResponse {
    pb::TxnResponse {
        header,
        succeeded: txn.succeeded,
        responses: txn.responses.into_iter().map(op_response).collect(),
    }
}

fn op_response(response: kv::OpResponse) -> pb::ResponseOp {
    // Only the outermost header names the cluster, the member and the term.
    let header = |revision| {
        Some(pb::ResponseHeader {
            revision,
            ..Default::default()
        })
    };
    let mut op = pb::ResponseOp::default();
    match response {
        kv::OpResponse::Range(it) => {
            op.response_range = Some(range_response(header(it.revision), it))
        }
        kv::OpResponse::Put(it) => op.response_put = Some(put_response(header(it.revision), it)),
        kv::OpResponse::Delete(it) => {
            op.response_delete_range = Some(delete_response(header(it.revision), it));
        }
        kv::OpResponse::Txn(it) => op.response_txn = Some(txn_response(header(it.revision), it)),
        // No request of this API produces another kind.
        _ => {}
    }
    op
}
