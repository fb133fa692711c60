//! What replicas send to each other, as JSON.

use crate::journal::Record;
use alloy::primitives::B256;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// One attempt to become the primary, as in Paxos. The replica's id makes it unique.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Ballot {
    pub round: u64,
    pub id: u64,
}

/// A replica. Its id is random and is stored with its data, so a replica that has lost its data is a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub node: u64,
    pub id: u64,
    pub address: SocketAddr,
}

/// The replicas that count in a majority, at most one for each node number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Members {
    /// Rises with each change.
    pub version: u64,
    pub list: Vec<Member>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BlockId {
    pub number: u64,
    pub hash: B256,
}

/// How new a replica's copy is. The order of the fields is the order of comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Position {
    pub accepted: Ballot,
    pub members_version: u64,
    pub block: u64,
}

/// A replica's reply to every request of the replication protocol.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct State {
    pub me: Member,
    /// The replica ignores lower ballots.
    pub promised: Ballot,
    /// The ballot of the primary whose chain this replica has copied.
    pub accepted: Ballot,
    pub members: Members,
    pub head: BlockId,
    pub is_primary: bool,
}

impl State {
    pub(super) fn position(&self) -> Position {
        Position {
            accepted: self.accepted,
            members_version: self.members.version,
            block: self.head.number,
        }
    }

    pub(super) fn is_member(&self) -> bool {
        self.members.list.iter().any(|it| it.id == self.me.id)
    }

    /// The highest ballot that this replica or one of the `replies` has promised.
    pub(super) fn highest_promise(&self, replies: &[Self]) -> Ballot {
        let promises = replies.iter().map(|it| it.promised);
        promises.fold(self.promised, Ord::max)
    }

    /// Whether the `replies` that `counts` accepts come from a majority of this replica's members.
    pub(super) fn has_majority(&self, replies: &[Self], counts: impl Fn(&Self) -> bool) -> bool {
        let has_replied = |it: &&Member| {
            replies
                .iter()
                .any(|reply| reply.me.id == it.id && counts(reply))
        };
        2 * self.members.list.iter().filter(has_replied).count() > self.members.list.len()
    }
}

/// The primary's members, and all its blocks after `parent`.
#[derive(Serialize, Deserialize)]
pub(super) struct Append {
    pub ballot: Ballot,
    pub members: Members,
    pub genesis_time: u64,
    pub parent: BlockId,
    pub records: Vec<Record>,
}

/// What only the primary can do.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Work {
    /// The body of a JSON-RPC request.
    Rpc(String),
    Join(Member),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Outcome {
    /// The JSON-RPC response, which is empty for notifications.
    Rpc(String),
    Joined,
    /// A running member at this address has the same node number.
    NumberInUse(SocketAddr),
}

#[derive(Serialize, Deserialize)]
pub(super) enum Request {
    State,
    /// Asks for a promise, from replicas whose copy is not newer than the candidate's.
    Promise(Ballot, Position),
    Append(Append),
    /// The receiver may forward the work `hops` more times. The reply is an `Outcome`.
    Work {
        work: Work,
        hops: u8,
    },
}
