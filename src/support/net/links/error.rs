//! The errors that callers of the links see.

use super::{BODY_LEN_MAX, IN_FLIGHT_MAX, Wanted};
use crate::endpoint::Endpoint;
use crate::tls::{PinDiffers, TlsFault};
use std::net::SocketAddr;
use synod_wire::Token;
use synod_wire::hello::HelloRefused;

/// Why a link could not be opened, or a call got no response.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum LinkError {
    #[error(
        "cannot listen for peer connections on {address}: {why}. Stop the process that uses the port (possibly \
         another copy of this node), or set --link-port"
    )]
    Bind {
        address: SocketAddr,
        why: std::io::Error,
    },
    #[error(transparent)]
    Tls(#[from] TlsFault),
    #[error("token {token} is not a registered member")]
    NotAMember { token: Token },
    #[error(
        "token {token} is not admitted because its evidence has not passed verification; see GET /members"
    )]
    NotAdmitted { token: Token },
    #[error("token {token} at {endpoint} cannot provide the requested evidence now ({wanted:?})")]
    NoEvidence {
        token: Token,
        endpoint: Endpoint,
        wanted: Wanted,
    },
    #[error(
        "token {token} has no usable endpoint. Its owner must set an IP address, or a name under a --gateway \
         domain, in the contract"
    )]
    NoAddress { token: Token },
    #[error("token {token} at {endpoint}: {why}")]
    Dial {
        token: Token,
        endpoint: Endpoint,
        why: String,
    },
    #[error("token {token} at {endpoint}: {why}")]
    Pin {
        token: Token,
        endpoint: Endpoint,
        why: PinDiffers,
    },
    #[error("token {token} at {endpoint}: {why}")]
    Hello {
        token: Token,
        endpoint: Endpoint,
        why: HelloRefused,
    },
    #[error("token {token} at {endpoint} refused the handshake: {reason}; see that node's log")]
    RefusedThere {
        token: Token,
        endpoint: Endpoint,
        reason: &'static str,
    },
    #[error("token {token}: next connection attempt in {wait_ms} ms; last error: {last}")]
    BackOff {
        token: Token,
        wait_ms: u64,
        last: String,
    },
    #[error("a message of {len} bytes exceeds the link limit of {BODY_LEN_MAX} bytes")]
    TooLong { len: usize },
    #[error("token {token}: too many requests in flight (limit {IN_FLIGHT_MAX})")]
    Busy { token: Token },
    #[error("link with token {token} ended: {why}")]
    Ended { token: Token, why: String },
    #[error("token {token} did not answer within {deadline_ms} ms")]
    Deadline { token: Token, deadline_ms: u64 },
}
