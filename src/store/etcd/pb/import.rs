//! Synod's own service for `synod kv import`. The actions are those of [`synod_kv::ImportStep`], and three reads.

use super::json::{enums, messages};
use super::kv::{KeyValue, LeaseGrantRequest, ResponseHeader};
use bytes::Bytes;

enums! {
    Action {
        Status "STATUS", List "LIST", Open "OPEN", Rebase "REBASE", Load "LOAD", Replay "REPLAY", Leases "LEASES",
        Finish "FINISH", Abort "ABORT", Users "USERS",
    }
    Phase { None "NONE", Incomplete "INCOMPLETE", Following "FOLLOWING", Finished "FINISHED" }
}

messages! {
    ImportRequest {
        1 action: i32 [int32] of Action,
        2 session: u64 [uint64],
        3 number: u64 [uint64],
        4 source: u64 [uint64],
        5 revision: i64 [int64],
        6 kvs: Vec<KeyValue> [message, repeated],
        7 more: bool [bool],
        8 leases: Vec<LeaseGrantRequest> [message, repeated],
        9 after: Bytes [bytes = "bytes"],
    }
    /// `LIST` returns the next keys, each with the SHA-256 of its value. After the last key it returns none.
    /// `USERS` returns whether roles apply to the caller, its name, and the users who have no password.
    ImportResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 phase: i32 [int32] of Phase,
        3 source: u64 [uint64],
        4 revision: i64 [int64],
        5 kvs: Vec<KeyValue> [message, repeated],
        6 is_limited: bool [bool],
        7 caller: String [string],
        8 without_password: Vec<String> [string, repeated],
    }
}
