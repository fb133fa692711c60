//! Rejects requests that no honest node would send. Raft only asserts these rules, so breaking one could crash it.

use super::Refusal;
use crate::format::entry::Control;
use crate::format::rpc::{AppendRequest, Request, Rpc, TRACED_MAX, VoteRequest};
use crate::format::types::{LogEntry, LogId, Membership, Payload, Vote};
use synod_wire::{ClusterId, Token};

/// Upper bound on indexes and Raft terms, so that adding one never overflows.
const NUMBER_MAX: u64 = 1 << 60;
/// Upper bound on the nodes of a configuration, including learners.
pub(crate) const VOTERS_MAX: usize = 64;

impl Request {
    pub(crate) fn check(&self, from: Token, cluster: ClusterId) -> Result<(), Refusal> {
        let done = match &self.rpc {
            Rpc::PreVote(vote) | Rpc::Vote(vote) | Rpc::Witness { request: vote, .. } => {
                check_vote(from, vote)
            }
            Rpc::Append(append) => check_append(from, append, cluster),
            Rpc::ReadTraced(traced) => ensure(
                (1..=TRACED_MAX).contains(&traced.len()),
                "the read has no trace contexts, or too many",
            ),
            Rpc::Snapshot(chunk) => check_author(from, &chunk.vote)
                .and_then(|()| ensure(chunk.vote.committed, "a snapshot needs a committed vote")),
            Rpc::Leaves(first) | Rpc::LeavesUpTo { first, .. } => {
                ensure(*first > 0, "the first leaf is number 1")
            }
            // The batcher validates a write when it decodes it.
            Rpc::Write { .. }
            | Rpc::Writes { .. }
            | Rpc::MoreResults(_)
            | Rpc::MemberList(..)
            | Rpc::UntaggedWrite(_)
            | Rpc::UntaggedWriteTraced(_) => Ok(()),
            Rpc::Features | Rpc::RaiseLevel(_) | Rpc::Sign { .. } => Ok(()),
            Rpc::SnapshotSignatures(_) | Rpc::Audit(_) => Ok(()),
            Rpc::Message(_) => Ok(()),
            Rpc::Report(_) | Rpc::Block { .. } | Rpc::Transfer | Rpc::Read | Rpc::SnapshotAt(_) => {
                Ok(())
            }
        };
        done.map_err(|why| Refusal::Malformed(why.to_owned()))
    }
}

type Checked = Result<(), &'static str>;

fn ensure(holds: bool, why: &'static str) -> Checked {
    if holds { Ok(()) } else { Err(why) }
}

fn check_vote(from: Token, request: &VoteRequest) -> Checked {
    check_author(from, &request.vote)?;
    ensure(
        !request.vote.committed,
        "a vote request carries a committed vote",
    )?;
    ensure(
        !request.leadership_transfer,
        "Raft leadership transfer is not supported",
    )?;
    ensure(
        request
            .last_log_id
            .is_none_or(|id| in_range(id) && id.term < request.vote.term),
        "last log id out of range",
    )
}

fn check_author(from: Token, vote: &Vote) -> Checked {
    ensure(vote.voted_for == from.0, "the vote is not the sender's own")?;
    ensure(
        (1..NUMBER_MAX).contains(&vote.term),
        "Raft term out of range",
    )
}

fn in_range(id: LogId) -> bool {
    id.index < NUMBER_MAX && id.term < NUMBER_MAX
}

fn check_append(from: Token, request: &AppendRequest, cluster: ClusterId) -> Checked {
    check_author(from, &request.vote)?;
    ensure(request.vote.committed, "an append needs a committed vote")?;
    ensure(
        request.leader_commit.is_none_or(in_range),
        "commit index out of range",
    )?;
    ensure(
        request.prev_log_id.is_none_or(in_range),
        "previous log id out of range",
    )?;
    let mut prev = request.prev_log_id;
    for entry in &request.entries {
        let id = entry.log_id;
        ensure(in_range(id), "log id out of range")?;
        ensure(
            id.index == prev.map_or(0, |p| p.index + 1),
            "entries are not consecutive",
        )?;
        ensure(
            prev.is_none_or(|p| p.term <= id.term),
            "Raft terms decrease",
        )?;
        check_payload(entry, cluster)?;
        prev = Some(id);
    }
    ensure(
        prev.is_none_or(|p| p.term <= request.vote.term),
        "entries have a later Raft term than the sender",
    )
}

fn check_payload(entry: &LogEntry, cluster: ClusterId) -> Checked {
    match &entry.payload {
        Payload::Blank => Ok(()),
        Payload::Normal(entry) => match entry.control() {
            Some(Control::Genesis { cluster: found, .. }) => {
                ensure(*found == cluster, "Genesis of another cluster")
            }
            // Whether any other entry takes effect is decided when it is applied.
            _ => Ok(()),
        },
        Payload::Membership(members) => {
            check_voters(members)?;
            ensure(
                entry.log_id.index != 0
                    || members.sets.len() == 1 && members.nodes.len() == members.sets[0].len(),
                "the first voter set must not be joint or have learners",
            )
        }
    }
}

pub(crate) fn check_voters(members: &Membership) -> Checked {
    let sets = &members.sets;
    ensure(
        (1..=2).contains(&sets.len()),
        "a membership must have one voter set, or two in joint consensus",
    )?;
    ensure(
        sets.iter().all(|set| (1..=VOTERS_MAX).contains(&set.len())),
        "1 to 64 voters",
    )?;
    ensure(
        members.nodes.len() <= VOTERS_MAX,
        "a membership has at most 64 nodes",
    )?;
    ensure(
        sets.iter().flatten().all(|id| members.nodes.contains(id)),
        "a voter is missing from the node list",
    )
}
