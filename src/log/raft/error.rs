//! Errors of leadership operations, writes and reads.

use crate::fencing::Refusal;
use synod_wire::Token;

/// A leadership operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    /// Only the leader of the highest known term may do this, after it has claimed that term.
    #[error("this node is not the elected leader, so it cannot bootstrap a log or request votes")]
    NotLeading,
    /// The log already has entries.
    #[error("the log is already bootstrapped: {0}")]
    AlreadyBootstrapped(String),
    /// The first voter set does not include this node.
    #[error("the first voter set must contain this node")]
    NotAMember,
    /// Raft has stopped on this node.
    #[error("Raft has stopped: {0}")]
    Stopped(String),
}

/// A write or read failed, or the outcome of a write is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader. Nothing was written.
    #[error("this node is not the leader; it follows {leader:?}")]
    NotLeader {
        /// The leader that Raft follows.
        leader: Option<Token>,
    },
    /// The log cannot serve the request now, for example without a quorum. Nothing was written.
    #[error("not written: {why}")]
    Unavailable {
        /// The reason.
        why: String,
    },
    /// The write may still be committed. Check the log before retrying.
    #[error("outcome unknown, it may still be committed: {why}")]
    Unknown {
        /// The reason.
        why: String,
    },
}

/// A forwarded error is only text, so these words identify a pause.
const PAUSED: &str = "writes are paused because ";

impl ProposeError {
    /// The error for a write while [`crate::Fence::pause_writes`] has this reason.
    pub fn paused(reason: &str) -> Self {
        unavailable(format!("{PAUSED}{reason}"))
    }

    /// The reason, if the leader has paused writes. That can last much longer than a change of leader.
    pub fn pause_reason(&self) -> Option<&str> {
        match self {
            Self::Unavailable { why } => Some(why.split_once(PAUSED)?.1),
            Self::NotLeader { .. } | Self::Unknown { .. } => None,
        }
    }
}

pub(super) fn not_leader(leader_id: Option<u64>) -> ProposeError {
    let leader = leader_id.map(Token);
    ProposeError::NotLeader { leader }
}

pub(super) fn unknown(why: impl Into<String>) -> ProposeError {
    ProposeError::Unknown { why: why.into() }
}

pub(super) fn unavailable(why: impl Into<String>) -> ProposeError {
    ProposeError::Unavailable { why: why.into() }
}

pub(super) fn stopped(why: impl ToString) -> LogError {
    LogError::Stopped(why.to_string())
}

/// Raft has stopped, or cannot read its log.
pub(super) fn refuse_stopped(why: impl ToString) -> Refusal {
    Refusal::Stopped(why.to_string())
}

/// What a follower is told about the read or write that it forwarded.
impl From<ProposeError> for Refusal {
    fn from(why: ProposeError) -> Self {
        match why {
            ProposeError::Unknown { why } => Self::Unknown(why),
            ProposeError::NotLeader { .. } | ProposeError::Unavailable { .. } => {
                Self::NotDone(why.to_string())
            }
        }
    }
}
