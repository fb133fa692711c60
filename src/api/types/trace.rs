//! The response of `GET /trace`: the messages that a node sent and received, and what it concluded from them.

use super::ClockEntry;
use serde::{Deserialize, Serialize};

/// `GET /trace`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct TracePage {
    /// Oldest first.
    pub records: Vec<TraceRecord>,
    /// `after` of the next request.
    pub next: u64,
    /// True if records after `after` may be missing: the buffer overflowed, recording stopped, or the node restarted.
    pub missed: bool,
}

/// One event at the responding node. Fields that do not apply to the event are left out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct TraceRecord {
    /// Unix time in microseconds. It increases with every record.
    pub time_us: u64,
    /// What happened.
    pub event: TraceEvent,
    /// The kind of message, as in `frames` of `GET /status`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// Identifies the message, and is equal at its sender and its receivers. Copies of a trade message share it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Token id of the member that the message went to or came from, or that the event is about. A broadcast has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub peer: Option<u64>,
    /// The election term.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub term: Option<u64>,
    /// This node's count of sent or received messages of this kind, including this one, as in `GET /status`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// Id of the trade.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trade: Option<String>,
    /// The vector clock of a trade message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock: Option<Vec<ClockEntry>>,
    /// This node's vector clock when it held the message back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub delivered: Option<Vec<ClockEntry>>,
    /// The messages that must be delivered before the one that is held back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<Vec<ClockEntry>>,
}

/// The kind of a trace record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum TraceEvent {
    /// This node sent a message.
    Send,
    /// It received a message with a valid signature.
    Receive,
    /// It passed a trade message on to a member that may have missed it.
    Relay,
    /// It held a trade message back for causal delivery.
    Held,
    /// It delivered a trade message.
    Delivered,
    /// Its failure detector suspects `peer`.
    Suspected,
    /// Its failure detector declared `peer` failed.
    Failed,
    /// It receives heartbeats from `peer` again.
    Alive,
    /// It called the contract's `elect`.
    Elect,
    /// That transaction succeeded.
    Elected,
    /// That transaction failed.
    ElectFailed,
    /// It became the leader.
    Leader,
    /// An event of a later release.
    #[default]
    #[serde(other)]
    Unknown,
}
