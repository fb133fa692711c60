//! Sends the writes of Go's client to another endpoint while this node has not caught up.
//!
//! A starting etcd does not serve its port, so clients use the other endpoints. A Synod node must serve `/status` and its
//! evidence there. Go's client repeats a read after any `Unavailable`, but a write only after gRPC's own texts for a
//! missing connection (`isSafeRetryMutableRPC` in etcd's client/v3/retry.go).

use super::Etcd;
use crate::error::{Error, NOT_READY};
use crate::transport::{self, Protocol};
use axum::body::Body;
use axum::http::{HeaderMap, Request, Response, header};
use tonic::Code;

const NO_CONNECTION: Error = Error::new(Code::Unavailable, "there is no connection available");

fn is_go(headers: &HeaderMap) -> bool {
    let agent = headers
        .get(header::USER_AGENT)
        .and_then(|it| it.to_str().ok());
    agent.is_some_and(|it| it.contains("grpc-go/"))
}

/// Converts the errors of a call. Go's client treats a login as a write, but the API token can log in on a starting
/// node, so only a login that has failed is diverted.
pub(super) fn divert_login(method: &str, headers: &HeaderMap) -> fn(Error) -> Error {
    match method == "Auth.Authenticate" && is_go(headers) {
        true => |why| if why == NOT_READY { NO_CONNECTION } else { why },
        false => |why| why,
    }
}

impl Etcd {
    /// The response that makes Go's client repeat a write elsewhere. Call it before the request is served, because it
    /// promises that nothing was written. Reads keep the error that names the cause.
    pub fn divert_write<B>(&self, request: &Request<B>) -> Option<Response<Body>> {
        let (service, method) = request
            .uri()
            .path()
            .strip_prefix("/etcdserverpb.")?
            .split_once('/')?;
        let is_write = matches!(
            (service, method),
            ("KV", "Put" | "DeleteRange" | "Txn" | "Compact")
        ) || service == "Auth" && method != "Authenticate";
        (is_write && is_go(request.headers()) && self.0.shared.readable_log().is_none())
            .then(|| transport::failure(Protocol::Grpc, NO_CONNECTION))
    }
}
