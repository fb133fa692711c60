//! The status of the log: its indexes, Raft's role and voters, and any fault.

use super::Log;
use crate::format::types::{LogId, Membership, log_index};
use crate::histogram::Timings;
use crate::storage::CommitLatency;
use crate::util::{lock, millis};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, ServerState};
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;
use synod_wire::{LogPosition, Token};
use tokio::time::Instant;

/// This node's role in Raft. The contract and the log decide who leads the cluster, which may differ.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// The node is not a voter, or the log is not bootstrapped.
    #[default]
    Learner,
    /// The node is a voter that follows a leader.
    Follower,
    /// The node is requesting votes.
    Candidate,
    /// The node is Raft's leader.
    Leader,
    /// The node takes no part, either permanently ([`Status::fault`]) or until its disk has space ([`Status::full`]).
    Stopped,
}

/// A snapshot of Raft's status. Indexes start at 1, and 0 means no entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    /// Last durable log id.
    pub position: LogPosition,
    /// The last entry, durable or not.
    pub appended: u64,
    /// The first index of the log on this disk. Earlier entries are in the snapshot.
    pub begins: u64,
    /// The number of uncommitted entries that were truncated since the log was opened.
    pub cut: u64,
    /// Highest index known to be committed here.
    pub committed: u64,
    /// Highest index applied to the state.
    pub applied: u64,
    /// This node's role in Raft.
    pub role: Role,
    /// Raft's own term.
    pub raft_term: u64,
    /// The leader that Raft follows.
    pub raft_leader: Option<Token>,
    /// On a leader, the time since a quorum acknowledged it.
    pub quorum_ack_age_ms: Option<u64>,
    /// Whether the log has any entry.
    pub bootstrapped: bool,
    /// Whether Raft waits for the disk to save its vote.
    pub is_saving_vote: bool,
    /// The time since the fence admitted an append.
    pub append_age_ms: Option<u64>,
    /// The time since a leader or a candidate last sent this node a Raft request.
    pub asked_age_ms: Option<u64>,
    /// The voters of the last committed configuration, in ascending order. In joint consensus, those in both sets.
    pub voters: Vec<Token>,
    /// The other nodes of that configuration, in ascending order.
    pub learners: Vec<Token>,
    /// The voter sets of the newest configuration. A leader needs a majority of each.
    pub electorate: Vec<BTreeSet<Token>>,
    /// The nodes whose votes a leader may still need: all voters of the committed or the newest configuration.
    pub needed: BTreeSet<Token>,
    /// Why this log has stopped permanently, such as a fork or a failed disk.
    pub fault: Option<String>,
    /// Set while the disk is full. The applied state stays correct, and the log continues once there is space.
    pub full: Option<String>,
}

impl Status {
    /// The voters and learners, in ascending order.
    pub fn replicas(&self) -> Vec<Token> {
        let mut all = self.needed.clone();
        all.extend(&self.learners);
        all.into_iter().collect()
    }
}

impl Log {
    /// Samples of the time from the append of an entry on this node until it is applied here.
    pub fn commit_latency(&self) -> CommitLatency {
        self.0.out.store.commit_timer().totals()
    }

    /// The writes that this node has applied since it started or last loaded a snapshot.
    pub fn writes_applied(&self) -> u64 {
        self.with_state(|state| state.recorder.writes)
    }

    /// Histograms of the disk, the peers and commits.
    pub fn timings(&self) -> Timings {
        let store = &self.0.out.store;
        Timings {
            commits: store.commit_timer().histogram(),
            ..store.timings().clone()
        }
    }

    /// [`Status::applied`] alone, without the allocations of a whole status.
    pub fn applied_index(&self) -> u64 {
        *self.0.out.applied.index.borrow()
    }

    /// [`Status::fault`] alone, which is cheap enough to check for each request.
    pub fn stop_reason(&self) -> Option<String> {
        self.fault().or_else(|| {
            let metrics = self.0.raft.metrics();
            let metrics = metrics.borrow_watched();
            let stopped = metrics.running_state.as_ref().err();
            stopped.map(ToString::to_string)
        })
    }

    /// How long ago this leader sent the newest request that a quorum has acknowledged, rounded up.
    pub fn confirmed_age_ms(&self) -> Option<u64> {
        let sent = self.0.raft.metrics().borrow_watched().last_quorum_acked?;
        Some(millis(sent.elapsed()) + 1)
    }

    /// The current status.
    pub fn status(&self) -> Status {
        let (out, store) = (&self.0.out, &self.0.out.store);
        let age_ms = |at: &Mutex<Option<Instant>>| lock(at).map(|at| millis(at.elapsed()));
        let durable = *store.durable().borrow();
        // These come first, because Raft cannot publish its metrics while they are borrowed.
        let (begins, cut) = (log_index(store.purged()) + 1, store.cut());
        let (applied, fault) = (*out.applied.index.borrow(), self.fault());
        let is_saving_vote = store.is_saving_vote();
        let (full, metrics) = (store.space().full(), self.0.raft.metrics());
        let metrics = metrics.borrow_watched();
        let stopped = metrics.running_state.as_ref().err();
        let fault = fault.or(stopped.map(ToString::to_string));
        let role = match metrics.state {
            _ if fault.is_some() || full.is_some() => Role::Stopped,
            ServerState::Learner => Role::Learner,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Leader => Role::Leader,
            ServerState::Shutdown => Role::Stopped,
        };
        let committed = metrics.committed_membership_config.membership();
        let sets = committed.get_joint_config();
        let nodes = committed.nodes().map(|(id, _)| Token(*id));
        let (voters, learners) = nodes.partition(|id| sets.iter().all(|set| set.contains(&id.0)));
        let newest = metrics.membership_config.membership();
        let needed = committed.voter_ids().chain(newest.voter_ids());
        // A single voter is its own quorum, and gets no acknowledgements.
        let alone = metrics.membership_config.voter_ids().count() == 1;
        // openraft dates an acknowledgement by its request, which makes a distant quorum look silent.
        let acknowledged = metrics.last_quorum_acked.map(|sent| {
            let (sets, now) = (newest.get_joint_config(), Instant::now());
            let arrived = out.peers.quorum_acknowledged(metrics.id, sets, now);
            let age = arrived.map_or(Duration::MAX, |at| at.elapsed());
            millis(age.min(sent.elapsed()))
        });
        let last = metrics.last_log_index;
        Status {
            position: durable.map_or_else(LogPosition::default, position),
            appended: last.map_or(0, |last| last.saturating_add(1)),
            begins,
            cut,
            applied,
            committed: log_index(metrics.local_committed),
            role,
            raft_term: metrics.current_term,
            raft_leader: metrics.current_leader.map(Token),
            quorum_ack_age_ms: (alone && role == Role::Leader)
                .then_some(0)
                .or(acknowledged),
            bootstrapped: last.is_some(),
            is_saving_vote,
            append_age_ms: age_ms(&self.0.last_append),
            asked_age_ms: age_ms(&self.0.last_asked),
            voters,
            learners,
            electorate: Membership::from(newest).voter_sets(),
            needed: needed.map(Token).collect(),
            fault,
            full,
        }
    }
}

fn position(id: LogId) -> LogPosition {
    LogPosition {
        raft_term: id.term,
        index: log_index(Some(id)),
    }
}
