//! What nodes send each other about leases and memory, in postcard. New variants go at the end.

use serde::{Deserialize, Serialize};
use synod_wire::Address;

/// A lease's namespace, if it has one, and its id.
pub(super) type Key = (Option<Address>, i64);

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    /// Clients' requests, for the leader. The response has a [`Status`] for each.
    Queries(Vec<Query>),
    /// From the leader. The empty response means that the voter has restarted these leases.
    Renewed(Vec<Key>),
    /// Asks for the [`Page`] that follows a lease, once the receiver has applied this much of the log.
    Deadlines {
        source: Source,
        applied: u64,
        after: Option<Key>,
    },
    /// The largest state that the sender can hold, in bytes. A node that does not know this variant refuses it.
    Capacity(u64),
    /// Asks whether the receiver's memory and disk allow these quotas. The response says why not. Sent at feature level 4.
    CheckQuotas {
        shared_bytes: u64,
        all_apps_bytes: u64,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Source {
    /// The receiver has to be the leader, and to have collected the deadlines.
    Leader,
    /// The receiver reports nothing if it may have lost a renewal.
    Voter,
}

/// The milliseconds that are left of each lease, in order. Clocks differ, so no deadline is sent.
pub(super) type Page = Vec<(Key, i64)>;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) enum Query {
    KeepAlive(Key),
    TimeToLive(Key),
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct Status {
    pub revision: i64,
    /// The seconds that the holder can rely on, or 0 if the lease has ended.
    pub ttl: i64,
}

#[cfg(test)]
mod golden;
