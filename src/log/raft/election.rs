//! Bootstraps the log, and starts and ends this node's Raft leadership. The contract decides who may do that.

use super::error::{LogError, ProposeError, stopped};
use super::peers::TIMEOUT_MAX;
use super::types::RaftVote;
use super::{Inner, Log};
use crate::format::rpc::AppendRequest;
use crate::format::types::{LogEntry, LogId, Membership, Payload, Vote};
use crate::util::lock;
use futures_util::future::BoxFuture;
use openraft::errors::{InitializeError, RaftError};
use openraft::raft::VoteRequest;
use std::collections::BTreeSet;
use std::time::Duration;
use synod_wire::{Term, Token};
use tokio::time::Instant;

/// Token ids start at 1.
const NOBODY: u64 = 0;

impl Log {
    /// Sets the term and newest block that this node's Raft requests name. With `None` it sends none.
    pub fn claim(&self, leadership: Option<(Term, u64)>) {
        *lock(&self.0.out.leadership) = leadership;
    }

    /// Creates the log with these voters, and asks for their votes. Only the winner of the first election calls it.
    pub fn bootstrap(&self, members: &[Token]) -> BoxFuture<'_, Result<(), LogError>> {
        let voters = members.iter().map(|token| token.0).collect();
        Box::pin(self.0.bootstrap(voters))
    }

    /// Whether this leader must write `Genesis`. An old log looks new until it is applied, so this waits for that.
    pub fn needs_genesis(&self, deadline: Duration) -> BoxFuture<'_, Result<bool, ProposeError>> {
        Box::pin(async move {
            let is_new = || self.0.log_state(|state| state.log_id.is_none());
            if is_new() {
                self.read_barrier(None, deadline).await?;
            }
            Ok(is_new())
        })
    }

    /// Asks for votes once, with a pre-vote first. It reports no result: repeat it until this node leads or is replaced.
    /// Wait for each call before the next, or a sole voter discards the vote that it is syncing.
    pub fn campaign(&self) -> BoxFuture<'_, Result<(), LogError>> {
        Box::pin(async {
            self.0.ensure_elected()?;
            self.0.allow_votes();
            self.0.campaign().await.map_err(stopped)
        })
    }

    /// Makes a Raft leader a follower, and does nothing on any other node. openraft has no call for that, so this votes
    /// for nobody in the next Raft term.
    pub fn resign(&self) -> BoxFuture<'_, Result<(), LogError>> {
        Box::pin(async {
            let raft = &self.0.raft;
            if raft.as_leader().is_err() {
                return Ok(());
            }
            let vote = self.0.metrics().vote;
            let last_log_id = raft.with_raft_state(|state| state.log_ids.last().copied());
            let request = VoteRequest {
                vote: RaftVote::new(vote.leader_id.term.saturating_add(1), NOBODY),
                last_log_id: last_log_id.await.map_err(stopped)?,
                // Overrides this node's own lease.
                leadership_transfer_from: Some(vote),
            };
            raft.vote(request).await.map(drop).map_err(stopped)
        })
    }
}

impl Inner {
    /// Lets vote requests leave for as long as one election can last.
    fn allow_votes(&self) {
        *lock(&self.out.asked_until) = Some(Instant::now() + self.out.lease * 2 + TIMEOUT_MAX);
    }

    async fn bootstrap(&self, voters: BTreeSet<u64>) -> Result<(), LogError> {
        self.ensure_elected()?;
        if !voters.contains(&self.token.0) {
            return Err(LogError::NotAMember);
        }
        self.allow_votes();
        match self.raft.initialize(voters.clone()).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(why))) => match why.last_log_id {
                None => self.bootstrap_after_vote(why.vote.into(), voters).await,
                Some(_) => Err(LogError::AlreadyBootstrapped(why.to_string())),
            },
            Err(RaftError::APIError(InitializeError::NotInMembers(_))) => Err(LogError::NotAMember),
            Err(RaftError::APIError(InitializeError::InvalidMembership(why))) => Err(stopped(why)),
            Err(RaftError::Fatal(why)) => Err(stopped(why)),
        }
    }

    /// The previous winner died between this node's vote and its first append, and openraft does not initialise a node
    /// that has voted. So this node performs that append itself: the first entry holds only the voters, whoever writes
    /// it. The vote is kept, so nobody votes twice in its Raft term. A node with more entries would have won the ballot.
    async fn bootstrap_after_vote(&self, vote: Vote, nodes: BTreeSet<u64>) -> Result<(), LogError> {
        let sets = vec![nodes.clone()];
        let first = LogEntry {
            log_id: LogId { term: 0, index: 0 },
            payload: Payload::Membership(Membership { sets, nodes }),
        };
        let append = AppendRequest {
            vote: Vote {
                committed: true,
                ..vote
            },
            prev_log_id: None,
            entries: vec![first],
            leader_commit: None,
        };
        let response = self.raft.append_entries(append.into()).await;
        match response.map_err(stopped)? {
            Ok(_) => Ok(()),
            Err(why) => Err(LogError::AlreadyBootstrapped(why.to_string())),
        }
    }
}
