//! The client requests of feature level 2, and their replies.

use crate::increment::{Added, COUNT_MAX, WriteKey};
use crate::quota::ClientId;
use crate::sessions::SessionId;
use serde::{Deserialize, Serialize};

/// A request of one client. Concurrent requests share an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Request {
    /// An increment with an idempotency key.
    Keyed {
        /// Whose quota a new key counts against.
        client: ClientId,
        /// The increment takes effect once for this key.
        key: WriteKey,
        /// From 1 to [`COUNT_MAX`].
        count: u32,
    },
    /// Opens a session.
    Open {
        /// Whose quota the session counts against.
        client: ClientId,
        /// Random bytes that become part of the id.
        nonce: [u8; 8],
    },
    /// An increment in a session.
    Sequenced {
        /// The session.
        session: SessionId,
        /// The increment takes effect once for this number. Numbers may be skipped, and may arrive out of order.
        sequence: u64,
        /// From 1 to [`COUNT_MAX`].
        count: u32,
    },
    /// Closes a session, if it is open.
    Close(SessionId),
}

impl Request {
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            Self::Keyed { count, .. } | Self::Sequenced { count, .. } => {
                (1..=COUNT_MAX).contains(count)
            }
            Self::Open { .. } | Self::Close(_) => true,
        }
    }
}

/// The result of a [`Request`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Reply {
    /// The result of an increment.
    Added(Added),
    /// The session is open.
    Opened(SessionId),
    /// The client has used up its quota of sessions.
    TooManySessions,
    /// The session is not open any more.
    Closed,
    /// The session has expired, was closed, or never existed. Nothing was added.
    NoSession,
    /// The sequence number has left the window. Nothing was added.
    TooOld {
        /// The lowest number that the session accepts.
        lowest: u64,
    },
}
