//! openraft's type configuration, and conversions between its types and the log's formats. No type of openraft is
//! stored or transmitted, so an upgrade cannot change a format.

use crate::format::entry::Entry;
use crate::format::rpc::{AppendRequest, AppendResponse, VoteRequest, VoteResponse};
use crate::format::types::{LogEntry, LogId, Membership, Payload, Vote};
use crate::machines::Responses;
use crate::state::Outcome;
use openraft::EntryPayload;
use openraft::raft::{self, AppendEntriesRequest, AppendEntriesResponse};
use openraft::vote::leader_id_std::{CommittedLeaderId, LeaderId};

openraft::declare_raft_types!(
    /// Node ids are the contract's tokens. A term has one leader (`leader_id_std`).
    pub Types:
        D = Entry,
        R = Reply,
        NodeId = u64,
        Node = openraft::EmptyNode,
        Term = u64,
        LeaderId = LeaderId<u64, u64>,
);

/// Never leaves the process.
#[derive(Debug, serde::Serialize, serde::Deserialize)]
pub struct Reply {
    #[serde(skip)]
    pub outcome: Option<Outcome<Responses>>,
}

pub type RaftEntry = openraft::alias::EntryOf<Types>;
pub type RaftLogId = openraft::LogId<CommittedLeaderId<u64>>;
pub type RaftVote = openraft::Vote<LeaderId<u64, u64>>;
pub type RaftMembership = openraft::Membership<u64, openraft::EmptyNode>;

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

impl From<RaftEntry> for LogEntry {
    fn from(entry: RaftEntry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(entry) => Payload::Normal(entry),
            EntryPayload::Membership(voters) => Payload::Membership((&voters).into()),
        };
        let log_id = entry.log_id.into();
        Self { log_id, payload }
    }
}

impl From<LogEntry> for RaftEntry {
    fn from(entry: LogEntry) -> Self {
        let payload = match entry.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Normal(entry) => EntryPayload::Normal(entry),
            Payload::Membership(voters) => EntryPayload::Membership(voters.into()),
        };
        let log_id = entry.log_id.into();
        Self { log_id, payload }
    }
}

/// Converts a message in both directions. Both types have the same fields.
macro_rules! convert {
    ($ours:ty, $theirs:ty, |$from:ident| $fields:tt) => {
        impl From<$theirs> for $ours {
            fn from($from: $theirs) -> Self {
                Self $fields
            }
        }

        impl From<$ours> for $theirs {
            fn from($from: $ours) -> Self {
                Self $fields
            }
        }
    };
}

convert!(VoteRequest, raft::VoteRequest<Types>, |request| {
    vote: request.vote.into(),
    last_log_id: request.last_log_id.map(Into::into),
    leadership_transfer: request.leadership_transfer,
});

convert!(VoteResponse, raft::VoteResponse<Types>, |response| {
    vote: response.vote.into(),
    vote_granted: response.vote_granted,
    last_log_id: response.last_log_id.map(Into::into),
});

convert!(AppendRequest, AppendEntriesRequest<Types>, |request| {
    vote: request.vote.into(),
    prev_log_id: request.prev_log_id.map(Into::into),
    entries: request.entries.into_iter().map(Into::into).collect(),
    leader_commit: request.leader_commit.map(Into::into),
});

impl From<AppendEntriesResponse<Types>> for AppendResponse {
    fn from(response: AppendEntriesResponse<Types>) -> Self {
        match response {
            AppendEntriesResponse::Success => Self::Success,
            AppendEntriesResponse::PartialSuccess(id) => Self::PartialSuccess(id.map(Into::into)),
            AppendEntriesResponse::Conflict => Self::Conflict,
            AppendEntriesResponse::HigherVote(vote) => Self::HigherVote(vote.into()),
        }
    }
}

impl From<AppendResponse> for AppendEntriesResponse<Types> {
    fn from(response: AppendResponse) -> Self {
        match response {
            AppendResponse::Success => Self::Success,
            AppendResponse::PartialSuccess(id) => Self::PartialSuccess(id.map(Into::into)),
            AppendResponse::Conflict => Self::Conflict,
            AppendResponse::HigherVote(vote) => Self::HigherVote(vote.into()),
        }
    }
}
