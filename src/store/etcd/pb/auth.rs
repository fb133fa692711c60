//! Messages for users and roles. Where several of etcd's messages have the same fields, one type serves for all.

use super::json::{enums, messages};
use super::kv::ResponseHeader;
use bytes::Bytes;

enums! {
    PermissionType { Read "READ", Write "WRITE", ReadWrite "READWRITE" }
}

messages! {
    Permission {
        1 perm_type as "permType": i32 [int32] of PermissionType,
        2 key: Bytes [bytes = "bytes"],
        3 range_end: Bytes [bytes = "bytes"],
    }
    UserAddOptions {
        1 no_password: bool [bool],
    }
    /// Of `AuthEnable`, `AuthDisable`, `UserList` and `RoleList`.
    AuthEmptyRequest {}
    /// Of `UserGet`, `UserDelete` and `RoleAdd`.
    AuthNameRequest {
        1 name: String [string],
    }
    /// Of `RoleGet` and `RoleDelete`.
    AuthRoleRequest {
        1 role: String [string],
    }
    #[prost(skip_debug)]
    AuthUserAddRequest {
        1 name: String [string],
        2 password: String [string],
        3 options: Option<UserAddOptions> [message, optional],
    }
    #[prost(skip_debug)]
    AuthUserChangePasswordRequest {
        1 name: String [string],
        2 password: String [string],
    }
    AuthUserGrantRoleRequest {
        1 user: String [string],
        2 role: String [string],
    }
    AuthUserRevokeRoleRequest {
        1 name: String [string],
        2 role: String [string],
    }
    AuthRoleGrantPermissionRequest {
        1 name: String [string],
        2 perm: Option<Permission> [message, optional],
    }
    AuthRoleRevokePermissionRequest {
        1 role: String [string],
        2 key: Bytes [bytes = "bytes"],
        3 range_end: Bytes [bytes = "bytes"],
    }
    /// Of every change.
    AuthChangeResponse {
        1 header: Option<ResponseHeader> [message, optional],
    }
    /// Of `UserGet` and `RoleList`.
    AuthRolesResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 roles: Vec<String> [string, repeated],
    }
    AuthUserListResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 users: Vec<String> [string, repeated],
    }
    AuthRoleGetResponse {
        1 header: Option<ResponseHeader> [message, optional],
        2 perm: Vec<Permission> [message, repeated],
    }
}
