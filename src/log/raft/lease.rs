//! Heartbeats and the leader lease. openraft fixes both at start-up, and uses them as limits on the round trip. Its
//! own timers are therefore set too long to matter, and this module applies the configured ones.
//!
//! The lease affects only liveness: a leader without one refuses writes early, and a node with one refuses votes.
//! Reads never rely on it.

use super::error::refuse_stopped;
use super::types::Types;
use super::{Inner, Log};
use crate::fencing::Refusal;
use crate::format::types::Vote;
use crate::util::lock;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::raft::{TransferLeaderRequest, VoteRequest, VoteResponse};
use std::sync::{Mutex, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// A node id that no token has.
const NOBODY: u64 = u64::MAX;

type Voted = Result<VoteResponse<Types>, Refusal>;

#[derive(Default)]
pub(super) struct Lease {
    /// When the last append of the current Raft leader arrived.
    renewed: Mutex<Option<Instant>>,
    /// The calls of [`Log::send_heartbeat`].
    pub ticks: watch::Sender<()>,
}

impl Log {
    /// Sends Raft's heartbeat now if this node leads, so that it shares a wake-up with the caller's own. Calls at up to
    /// twice the configured interval replace the log's timer. The timer takes over again when one is late.
    pub fn send_heartbeat(&self) {
        self.0.lease.ticks.send_replace(());
    }
}

/// Sends heartbeats while this node leads, until the log is closed or dropped.
pub(super) async fn send_heartbeats(
    log: Weak<Inner>,
    interval: Duration,
    mut ticks: watch::Receiver<()>,
) {
    let mut pause = interval;
    loop {
        pause = match tokio::time::timeout(pause, ticks.changed()).await {
            Ok(Ok(())) => interval * 5 / 2,
            Ok(Err(_)) => return,
            Err(_) => interval,
        };
        let Some(log) = log.upgrade().filter(|log| !*log.closed.borrow()) else {
            return;
        };
        let raft_term = log.raft.metrics().borrow_watched().current_term;
        let has_stopped = match log.leads() {
            true if log.out.votes.has_abandoned(raft_term) => Log(log).resign().await.is_err(),
            true => log.raft.trigger().heartbeat().await.is_err(),
            false => false,
        };
        if has_stopped {
            return;
        }
    }
}

impl Inner {
    /// Whether openraft leads, with or without a lease.
    pub(crate) fn leads(&self) -> bool {
        self.raft.metrics().borrow_watched().state == ServerState::Leader
    }

    /// Whether this node leads and a quorum has acknowledged it recently.
    pub(crate) fn holds_lease(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config();
        let peers = &self.out.peers;
        metrics.state == ServerState::Leader
            && peers.has_lease(self.token.0, sets, self.out.lease, Instant::now())
    }

    /// As [`super::peers::Peers::quorum_round_trip`], for the newest voters.
    pub(crate) fn quorum_round_trip(&self) -> Option<Duration> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let sets = metrics.membership_config.membership().get_joint_config();
        self.out.peers.quorum_round_trip(self.token.0, sets)
    }

    /// An append with this vote arrived.
    pub(crate) fn renew_lease(&self, vote: Vote) {
        if vote.term >= self.raft.metrics().borrow_watched().current_term {
            *lock(&self.lease.renewed) = Some(Instant::now());
        }
    }

    /// Whether this node's own lease or its leader's is still running.
    /// With fast elections, a lease ends as soon as the fence names another leader.
    fn is_leased(&self) -> bool {
        let holder = self.raft.metrics().borrow_watched().current_leader;
        if self.out.restriction.is_used()
            && self.out.fence.read(|it| it.leader).map(|it| it.0) != holder
        {
            return false;
        }
        let renewed = *lock(&self.lease.renewed);
        renewed.is_some_and(|at| at.elapsed() < self.out.lease) || self.holds_lease()
    }

    /// Starts a pre-vote unless a lease is running. A plain election by a stale node would depose a healthy leader.
    pub(crate) async fn campaign(&self) -> Result<(), Fatal<Types>> {
        if self.is_leased() {
            return Ok(());
        }
        let vote = self.raft.metrics().borrow_watched().vote;
        if vote.committed {
            // A transfer to another node ends openraft's own lease here, and does nothing else.
            let release = TransferLeaderRequest::new(vote, NOBODY, None);
            self.raft.handle_transfer_leader(release).await?.ok();
        }
        self.raft.trigger().elect(true).await?;
        // A sole voter skips the pre-vote. A trigger that is queued while it syncs its vote would discard that vote and
        // sync another, so this waits until openraft has handled the trigger.
        self.raft.with_raft_state(|_| ()).await
    }

    /// Answers by Raft's rules for logs and terms, with this module's lease in place of openraft's.
    pub(crate) async fn pre_vote(&self, request: VoteRequest<Types>) -> Voted {
        let (vote, last_log_id) = (request.vote, request.last_log_id);
        let mut answer = self.raft.pre_vote(request).await.map_err(refuse_stopped)?;
        answer.vote_granted =
            !self.is_leased() && last_log_id >= answer.last_log_id && vote >= answer.vote;
        Ok(answer)
    }

    /// Lets openraft decide, unless a lease is running.
    pub(crate) async fn vote(&self, mut request: VoteRequest<Types>) -> Voted {
        if self.is_leased() {
            // A pre-vote reports this node's vote and log without changing them.
            let mut answer = self.pre_vote(request).await?;
            answer.vote_granted = false;
            return Ok(answer);
        }
        // Naming the vote that openraft holds makes it skip its lease checks, and no others.
        request.leadership_transfer_from = Some(self.raft.metrics().borrow_watched().vote);
        self.raft.vote(request).await.map_err(refuse_stopped)
    }
}
