//! Messages of the KV, Watch and Lease services.

use super::json::{enums, messages};
use bytes::Bytes;

enums! {
    SortOrder { None "NONE", Ascend "ASCEND", Descend "DESCEND" }
    SortTarget { Key "KEY", Version "VERSION", Create "CREATE", Mod "MOD", Value "VALUE" }
    CompareResult { Equal "EQUAL", Greater "GREATER", Less "LESS", NotEqual "NOT_EQUAL" }
    CompareTarget { Version "VERSION", Create "CREATE", Mod "MOD", Value "VALUE", Lease "LEASE" }
    EventType { Put "PUT", Delete "DELETE" }
    FilterType { NoPut "NOPUT", NoDelete "NODELETE" }
}

messages! {
    ResponseHeader {
        1 cluster_id: u64 [uint64],
        2 member_id: u64 [uint64],
        3 revision: i64 [int64],
        4 raft_term: u64 [uint64],
    }
    KeyValue {
        1 key: Bytes [bytes = "bytes"],
        2 create_revision: i64 [int64],
        3 mod_revision: i64 [int64],
        4 version: i64 [int64],
        5 value: Bytes [bytes = "bytes"],
        6 lease: i64 [int64],
    }
    RangeRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 limit: i64 [int64],
        4 revision: i64 [int64],
        5 sort_order: i32 [int32] of SortOrder,
        6 sort_target: i32 [int32] of SortTarget,
        7 serializable: bool [bool],
        8 keys_only: bool [bool],
        9 count_only: bool [bool],
        10 min_mod_revision: i64 [int64],
        11 max_mod_revision: i64 [int64],
        12 min_create_revision: i64 [int64],
        13 max_create_revision: i64 [int64],
    }
    RangeResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 kvs: Vec<KeyValue> [message, repeated],
        3 more: bool [bool],
        4 count: i64 [int64],
    }
    PutRequest {
        1 key: Bytes [bytes = "bytes"],
        2 value: Bytes [bytes = "bytes"],
        3 lease: i64 [int64],
        4 prev_kv: bool [bool],
        5 ignore_value: bool [bool],
        6 ignore_lease: bool [bool],
    }
    PutResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 prev_kv: Option<KeyValue> [message, optional],
    }
    DeleteRangeRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 prev_kv: bool [bool],
    }
    DeleteRangeResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 deleted: i64 [int64],
        3 prev_kvs: Vec<KeyValue> [message, repeated],
    }
    RequestOp {
        1 request_range: Option<RangeRequest> [message, optional],
        2 request_put: Option<PutRequest> [message, optional],
        3 request_delete_range: Option<DeleteRangeRequest> [message, optional],
        4 request_txn: Option<TxnRequest> [message, optional],
    }
    ResponseOp {
        1 response_range: Option<RangeResponse> [message, optional],
        2 response_put: Option<PutResponse> [message, optional],
        3 response_delete_range: Option<DeleteRangeResponse> [message, optional],
        4 response_txn: Option<TxnResponse> [message, optional],
    }
    Compare {
        1 result: i32 [int32] of CompareResult,
        2 target: i32 [int32] of CompareTarget,
        3 key: Bytes [bytes = "bytes"],
        4 version: Option<i64> [int64, optional],
        5 create_revision: Option<i64> [int64, optional],
        6 mod_revision: Option<i64> [int64, optional],
        7 value: Option<Bytes> [bytes = "bytes", optional],
        8 lease: Option<i64> [int64, optional],
        64 range_end: Bytes [bytes = "bytes"],
    }
    TxnRequest {
        1 compare: Vec<Compare> [message, repeated],
        2 success: Vec<RequestOp> [message, repeated],
        3 failure: Vec<RequestOp> [message, repeated],
    }
    TxnResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 succeeded: bool [bool],
        3 responses: Vec<ResponseOp> [message, repeated],
    }
    CompactionRequest {
        1 revision: i64 [int64],
        2 physical: bool [bool],
    }
    CompactionResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
}

messages! {
    Event {
        1 kind as "type": i32 [int32] of EventType,
        2 kv: Option<KeyValue> [message, optional],
        3 prev_kv: Option<KeyValue> [message, optional],
    }
    WatchRequest {
        1 create_request: Option<WatchCreateRequest> [message, optional],
        2 cancel_request: Option<WatchCancelRequest> [message, optional],
        3 progress_request: Option<WatchProgressRequest> [message, optional],
    }
    WatchCreateRequest {
        1 key: Bytes [bytes = "bytes"],
        2 range_end: Bytes [bytes = "bytes"],
        3 start_revision: i64 [int64],
        4 progress_notify: bool [bool],
        5 filters: Vec<i32> [int32, repeated] of FilterType,
        6 prev_kv: bool [bool],
        7 watch_id: i64 [int64],
        8 fragment: bool [bool],
    }
    WatchCancelRequest {
        1 watch_id: i64 [int64],
    }
    WatchProgressRequest {}
    WatchResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 watch_id: i64 [int64],
        3 created: bool [bool],
        4 canceled: bool [bool],
        5 compact_revision: i64 [int64],
        6 cancel_reason: String [string],
        7 fragment: bool [bool],
        11 events: Vec<Event> [message, repeated],
    }
}

messages! {
    LeaseGrantRequest {
        1 ttl as "TTL": i64 [int64],
        2 id as "ID": i64 [int64],
    }
    LeaseGrantResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id as "ID": i64 [int64],
        3 ttl as "TTL": i64 [int64],
        4 error: String [string],
    }
    LeaseRevokeRequest {
        1 id as "ID": i64 [int64],
    }
    LeaseRevokeResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
    LeaseKeepAliveRequest {
        1 id as "ID": i64 [int64],
    }
    LeaseKeepAliveResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id as "ID": i64 [int64],
        3 ttl as "TTL": i64 [int64],
    }
    LeaseTimeToLiveRequest {
        1 id as "ID": i64 [int64],
        2 keys: bool [bool],
    }
    LeaseTimeToLiveResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 id as "ID": i64 [int64],
        3 ttl as "TTL": i64 [int64],
        4 granted_ttl as "grantedTTL": i64 [int64],
        5 keys: Vec<Bytes> [bytes = "bytes", repeated],
    }
    LeaseLeasesRequest {}
    LeaseStatus {
        1 id as "ID": i64 [int64],
    }
    LeaseLeasesResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 leases: Vec<LeaseStatus> [message, repeated],
    }
}
