//! The refusals that concern users and roles.

use super::{FAILED_PRECONDITION, INVALID_ARGUMENT, RESOURCE_EXHAUSTED};
use serde::{Deserialize, Serialize};

const PERMISSION_DENIED: i32 = 7;
const UNAUTHENTICATED: i32 = 16;

/// A row is the variant, its gRPC code and its message. New ones go at the end.
macro_rules! errors {
    ($($variant:ident $code:ident $message:literal;)*) => {
        /// Why a caller, or a change of the users or roles, is refused.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[non_exhaustive]
        pub enum AuthError {
            $(#[doc = $message] $variant,)*
        }

        impl AuthError {
            pub(super) fn status(self) -> (i32, &'static str) {
                match self {
                    $(Self::$variant => ($code, $message),)*
                }
            }
        }
    };
}

errors! {
    PermissionDenied PERMISSION_DENIED "etcdserver: permission denied";
    InvalidToken UNAUTHENTICATED "etcdserver: invalid auth token";
    UserEmpty INVALID_ARGUMENT "etcdserver: user name is empty";
    UserExists FAILED_PRECONDITION "etcdserver: user name already exists";
    UserNotFound FAILED_PRECONDITION "etcdserver: user name not found";
    RoleEmpty INVALID_ARGUMENT "etcdserver: role name is empty";
    RoleExists FAILED_PRECONDITION "etcdserver: role name already exists";
    RoleNotFound FAILED_PRECONDITION "etcdserver: role name not found";
    RoleNotGranted FAILED_PRECONDITION "etcdserver: role is not granted to the user";
    PermissionNotGranted FAILED_PRECONDITION "etcdserver: permission is not granted to the role";
    NoRootUser FAILED_PRECONDITION "etcdserver: root user does not exist";
    NoRootRole FAILED_PRECONDITION "etcdserver: root user does not have root role";
    InvalidManagement INVALID_ARGUMENT "etcdserver: invalid auth management";
    NameTooLong INVALID_ARGUMENT "synod: the name is too long; use at most 256 bytes";
    Full RESOURCE_EXHAUSTED "synod: users and roles have reached 4 MiB; delete some, or grant prefixes instead of keys";
}

impl From<AuthError> for super::Error {
    fn from(why: AuthError) -> Self {
        Self::Auth(why)
    }
}
