//! Raft's basic types: log ids, votes, voter sets and log entries.

use super::entry::Entry;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use synod_wire::Token;

/// Ordered by term, then by index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LogId {
    pub term: u64,
    /// Counted from 0. The public API counts from 1: see [`log_index`].
    pub index: u64,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.term, self.index)
    }
}

/// The index of an entry in the public API. It counts from 1, so that 0 means "no entry".
pub fn log_index(id: Option<impl Into<LogId>>) -> u64 {
    id.map_or(0, |id| id.into().index.saturating_add(1))
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "EncodedVote", try_from = "EncodedVote")]
pub struct Vote {
    pub term: u64,
    pub voted_for: u64,
    /// A quorum has granted it.
    pub committed: bool,
}

/// The candidate is encoded as an option that is never `None`.
type EncodedVote = (u64, Option<u64>, bool);

impl From<Vote> for EncodedVote {
    fn from(vote: Vote) -> Self {
        (vote.term, Some(vote.voted_for), vote.committed)
    }
}

impl TryFrom<EncodedVote> for Vote {
    type Error = &'static str;

    fn try_from((term, voted_for, committed): EncodedVote) -> Result<Self, Self::Error> {
        let voted_for = voted_for.ok_or("the vote names no candidate")?;
        Ok(Self {
            term,
            voted_for,
            committed,
        })
    }
}

/// Raft's configuration, by token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// One voter set, or two in joint consensus.
    pub sets: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    pub nodes: BTreeSet<u64>,
}

impl Membership {
    /// Whether the node votes in every set.
    pub fn is_voter(&self, id: u64) -> bool {
        self.sets.iter().all(|set| set.contains(&id))
    }

    pub fn voter_sets(&self) -> Vec<BTreeSet<Token>> {
        self.sets.iter().map(tokens).collect()
    }
}

pub fn tokens(ids: &BTreeSet<u64>) -> BTreeSet<Token> {
    ids.iter().copied().map(Token).collect()
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    pub log_id: LogId,
    pub payload: Payload,
}

/// What the log holds at one index.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Payload {
    /// The empty entry that a new Raft leader appends.
    Blank,
    /// A control entry, or commands for a state machine.
    Normal(Entry),
    /// A change of Raft's configuration.
    Membership(Membership),
}

impl Vote {
    /// A vote that only records a Raft term. No token has the id 0, so it helps no candidate.
    pub(crate) fn for_nobody(term: u64) -> Self {
        Self {
            term,
            voted_for: 0,
            committed: false,
        }
    }
}
