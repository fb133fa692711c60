//! Messages of the Cluster, Maintenance and Auth services.

use super::json::{enums, messages};
use super::kv::ResponseHeader;

enums! {
    AlarmAction { Get "GET", Activate "ACTIVATE", Deactivate "DEACTIVATE" }
    AlarmType { None "NONE", NoSpace "NOSPACE", Corrupt "CORRUPT" }
}

messages! {
    Member {
        1 id as "ID": u64 [uint64],
        2 name: String [string],
        3 peer_urls as "peerURLs": Vec<String> [string, repeated],
        4 client_urls as "clientURLs": Vec<String> [string, repeated],
        5 is_learner as "isLearner": bool [bool],
    }
    MemberListRequest {
        1 linearizable: bool [bool],
    }
    MemberListResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 members: Vec<Member> [message, repeated],
    }
    AlarmRequest {
        1 action: i32 [int32] of AlarmAction,
        2 member_id as "memberID": u64 [uint64],
        3 alarm: i32 [int32] of AlarmType,
    }
    AlarmMember {
        1 member_id as "memberID": u64 [uint64],
        2 alarm: i32 [int32] of AlarmType,
    }
    AlarmResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 alarms: Vec<AlarmMember> [message, repeated],
    }
    StatusRequest {}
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
    }
    MoveLeaderRequest {
        1 target_id as "targetID": u64 [uint64],
    }
    MoveLeaderResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
    DefragmentRequest {}
    DefragmentResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
    HashKvRequest {
        1 revision: i64 [int64],
    }
    HashKvResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 hash: u32 [uint32],
        3 compact_revision: i64 [int64],
    }
    #[prost(skip_debug)]
    AuthenticateRequest {
        1 name: String [string],
        2 password: String [string],
    }
    #[prost(skip_debug)]
    AuthenticateResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 token: String [string],
    }
    AuthStatusRequest {}
    AuthStatusResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 enabled: bool [bool],
        3 auth_revision as "authRevision": u64 [uint64],
    }
}
