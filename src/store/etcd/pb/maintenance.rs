//! Messages of the Maintenance service as etcd 3.6 has them. The public ones are exhaustive, so they cannot grow.

use super::json::messages;
use super::kv::ResponseHeader;
use bytes::Bytes;

messages! {
    StatusResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 version: String [string],
        3 db_size as "dbSize": i64 [int64],
        4 leader: u64 [uint64],
        5 raft_index as "raftIndex": u64 [uint64],
        6 raft_term as "raftTerm": u64 [uint64],
        7 raft_applied_index as "raftAppliedIndex": u64 [uint64],
        8 errors: Vec<String> [string, repeated],
        9 db_size_in_use as "dbSizeInUse": i64 [int64],
        10 is_learner as "isLearner": bool [bool],
        11 storage_version as "storageVersion": String [string],
        12 db_size_quota as "dbSizeQuota": i64 [int64],
        13 downgrade_info as "downgradeInfo": Option<DowngradeInfo> [message, optional],
    }
    DowngradeInfo {
        1 enabled: bool [bool],
        2 target_version as "targetVersion": String [string],
    }
    HashKvResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 hash: u32 [uint32],
        3 compact_revision: i64 [int64],
        4 hash_revision: i64 [int64],
    }
    HashRequest {}
    HashResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 hash: u32 [uint32],
    }
    SnapshotRequest {}
    SnapshotResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 remaining_bytes: u64 [uint64],
        3 blob: Bytes [bytes = "bytes"],
        4 version: String [string],
    }
}
