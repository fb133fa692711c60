//! openraft's type configuration, and conversions between its types and the log's formats. No type of openraft is
//! stored or transmitted, so an upgrade cannot change a format.

use crate::format::entry::Entry;
use crate::format::rpc::{AppendRequest, AppendResponse, VoteRequest, VoteResponse};
use crate::format::types::{LogEntry, LogId, Membership, Payload, Vote};
use crate::machines::Responses;
use crate::state::Outcome;
use openraft::alias::EntryPayloadOf;
use openraft::raft::{self, AppendEntriesRequest, AppendError, AppendResult};
use openraft::vote::leader_id_std::{CommittedLeaderId, LeaderId};

#[cfg(all(feature = "simulation", debug_assertions))]
type Runtime = super::simulated::Runtime;
#[cfg(not(all(feature = "simulation", debug_assertions)))]
type Runtime = openraft::impls::TokioRuntime;

openraft::declare_raft_types!(
    /// Node ids are the contract's tokens. A term has one leader (`leader_id_std`).
    pub Types:
        D = Entry,
        R = Reply,
        NodeId = u64,
        Node = openraft::EmptyNode,
        Term = u64,
        LeaderId = LeaderId<u64, u64>,
        AsyncRuntime = Runtime,
);

/// Never leaves the process.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct Reply {
    #[serde(skip)]
    pub outcome: Option<Outcome<Responses>>,
}

pub(super) type RaftEntry = openraft::alias::EntryOf<Types>;
pub(super) type RaftLogId = openraft::LogId<CommittedLeaderId<u64>>;
pub(super) type RaftVote = openraft::Vote<LeaderId<u64, u64>>;
pub(super) type RaftMembership = openraft::Membership<u64, openraft::EmptyNode>;

impl From<RaftLogId> for LogId {
    fn from(id: RaftLogId) -> Self {
        let (term, index) = (id.leader_id.term, id.index);
        Self { term, index }
    }
}

impl From<LogId> for RaftLogId {
    fn from(id: LogId) -> Self {
        Self::new_term_index(id.term, id.index)
    }
}

impl From<RaftVote> for Vote {
    fn from(vote: RaftVote) -> Self {
        let (LeaderId { term, voted_for }, committed) = (vote.leader_id, vote.committed);
        Self {
            term,
            voted_for,
            committed,
        }
    }
}

impl From<Vote> for RaftVote {
    fn from(vote: Vote) -> Self {
        let (term, voted_for, committed) = (vote.term, vote.voted_for, vote.committed);
        let leader_id = LeaderId { term, voted_for };
        Self {
            leader_id,
            committed,
        }
    }
}

impl From<&RaftMembership> for Membership {
    fn from(membership: &RaftMembership) -> Self {
        let sets = membership.get_joint_config().clone();
        let nodes = membership.nodes().map(|(id, _)| *id).collect();
        Self { sets, nodes }
    }
}

impl From<Membership> for RaftMembership {
    fn from(membership: Membership) -> Self {
        Self::new_with_defaults(membership.sets, membership.nodes)
    }
}

impl From<RaftMembership> for Membership {
    fn from(membership: RaftMembership) -> Self {
        Self::from(&membership)
    }
}

/// Converts in both directions between two types with the same fields or variants. `Source` is the type converted from.
macro_rules! convert {
    ($ours:ty, $theirs:ty, |$from:ident| $body:expr) => {
        convert!($ours => $theirs, |$from| $body);
        convert!($theirs => $ours, |$from| $body);
    };
    ($source:ty => $target:ty, |$from:ident| $body:expr) => {
        const _: () = {
            type Source = $source;
            impl From<Source> for $target {
                fn from($from: Source) -> Self {
                    $body
                }
            }
        };
    };
}

convert!(Payload, EntryPayloadOf<Types>, |payload| match payload {
    Source::Blank => Self::Blank,
    Source::Normal(entry) => Self::Normal(entry),
    Source::Membership(voters) => Self::Membership(voters.into()),
});

convert!(LogEntry, RaftEntry, |entry| Self {
    log_id: entry.log_id.into(),
    payload: entry.payload.into(),
});

convert!(VoteRequest => raft::VoteRequest<Types>, |request| Self::new(
    request.vote.into(),
    request.last_log_id.map(Into::into),
));

convert!(raft::VoteRequest<Types> => VoteRequest, |request| Self {
    vote: request.vote.into(),
    last_log_id: request.last_log_id.map(Into::into),
    leadership_transfer: request.leadership_transfer_from.is_some(),
});

convert!(VoteResponse, raft::VoteResponse<Types>, |response| Self {
    vote: response.vote.into(),
    vote_granted: response.vote_granted,
    last_log_id: response.last_log_id.map(Into::into),
});

convert!(AppendRequest, AppendEntriesRequest<Types>, |request| Self {
    vote: request.vote.into(),
    prev_log_id: request.prev_log_id.map(Into::into),
    entries: request.entries.into_iter().map(Into::into).collect(),
    leader_commit: request.leader_commit.map(Into::into),
});

// A follower's openraft accepts an append whole or not at all.
convert!(AppendResult<Types> => AppendResponse, |result| match result {
    Ok(_) => Self::Success,
    Err(AppendError::Conflict { .. }) => Self::Conflict,
    Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote.into()),
});
