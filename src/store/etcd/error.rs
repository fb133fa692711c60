//! The errors that clients get. Clients recognise etcd's errors by their code and their exact text.
//!
//! No error has the code `DeadlineExceeded` or `Cancelled`: Go's client repeats any call that fails with one of them,
//! even a write. After `Unavailable` it repeats only calls that it regards as safe to repeat.

use crate::node::Denied;
use std::borrow::Cow;
use tonic::Code;

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// A gRPC status. Its message never contains a key or a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error {
    pub code: Code,
    pub message: Cow<'static, str>,
}

/// Nothing was written.
pub(crate) const NO_LEADER: Error = Error::new(Code::Unavailable, "etcdserver: no leader");
/// A write may or may not take effect.
pub(crate) const TIMED_OUT: Error = Error::new(Code::Unavailable, "etcdserver: request timed out");
pub(crate) const STOPPED: Error = Error::new(Code::Unavailable, "etcdserver: server stopped");
pub(crate) const TOO_MANY_REQUESTS: Error =
    Error::new(Code::ResourceExhausted, "etcdserver: too many requests");
pub(crate) const NOT_READY: Error = Error::new(
    Code::Unavailable,
    "synod: this node has not caught up with the cluster; try another node",
);
/// A response that does not belong to its command, or a task that panicked.
pub(crate) const INTERNAL: Error =
    Error::new(Code::Internal, "synod: internal error; see the node's log");

impl Error {
    pub(crate) const fn new(code: Code, message: &'static str) -> Self {
        let message = Cow::Borrowed(message);
        Self { code, message }
    }

    pub(crate) fn invalid(message: impl Into<Cow<'static, str>>) -> Self {
        let (code, message) = (Code::InvalidArgument, message.into());
        Self { code, message }
    }

    /// Nothing was written.
    pub(crate) fn paused(reason: &str) -> Self {
        Self {
            code: Code::Unavailable,
            message: format!("synod: writes are paused because {reason}").into(),
        }
    }

    /// Whether the same request may succeed later, or on another node.
    pub(crate) fn is_transient(&self) -> bool {
        self.code == Code::Unavailable
    }
}

impl From<synod_kv::Error> for Error {
    fn from(why: synod_kv::Error) -> Self {
        Self::new(Code::from_i32(why.code()), why.message())
    }
}

impl From<synod_kv::AuthError> for Error {
    fn from(why: synod_kv::AuthError) -> Self {
        synod_kv::Error::Auth(why).into()
    }
}

impl From<Denied> for Error {
    fn from(why: Denied) -> Self {
        match why {
            Denied::NoToken => Self::invalid("etcdserver: user name is empty"),
            Denied::InvalidToken => {
                Self::new(Code::Unauthenticated, "etcdserver: invalid auth token")
            }
            Denied::BadPassword => {
                Self::invalid("etcdserver: authentication failed, invalid user ID or password")
            }
            Denied::AuthNotEnabled => Self::new(
                Code::FailedPrecondition,
                "etcdserver: authentication is not enabled",
            ),
            Denied::NotReady => NOT_READY,
            Denied::TooManyRequests => TOO_MANY_REQUESTS,
            Denied::TooManyConnections => Self::new(
                Code::ResourceExhausted,
                "synod: too many connections for this client's share of the node; reuse or close some",
            ),
            Denied::Forbidden(message) => Self {
                code: Code::PermissionDenied,
                message: message.into(),
            },
        }
    }
}
