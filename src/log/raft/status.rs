//! What the node may know about its engine at a glance.

use crate::peers::Peers;
use crate::raft::{LogId, Types, outside, position};
use crate::request::voter_sets;
use openraft::{Instant as _, RaftMetrics, ServerState};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use synod_wire::{LogPosition, Token};

/// What the engine is at the moment. It says nothing about the office: the contract and the log do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Not in the voter set, or not born.
    #[default]
    Learner,
    /// Follows.
    Follower,
    /// Asks for votes.
    Candidate,
    /// Leads the engine.
    Leader,
    /// Takes no part: for good as [`View::fault`] says, or for now as [`View::full`] says.
    Stopped,
}

/// One look at the engine. Indexes start at 1; 0 = nothing yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct View {
    /// Last durable log id.
    pub position: LogPosition,
    /// The last entry, durable or not.
    pub appended: u64,
    /// The log on this disk begins here; what came before is in the snapshot.
    pub begins: u64,
    /// Entries that stood on this disk and that no majority had: they went since the start.
    pub cut: u64,
    /// Highest index known to be committed here.
    pub committed: u64,
    /// Highest index applied to the state.
    pub applied: u64,
    /// What the engine is.
    pub role: Role,
    /// The engine's own term.
    pub raft_term: u64,
    /// Whom the engine follows.
    pub engine_leader: Option<Token>,
    /// Leader: since a quorum acknowledged.
    pub quorum_ack_age_ms: Option<u64>,
    /// Is there anything in the log?
    pub born: bool,
    /// Since the gate admitted an append.
    pub append_age_ms: Option<u64>,
    /// Since somebody who leads, or is to lead, needed this voter.
    pub asked_age_ms: Option<u64>,
    /// Who votes in the log, by the last voter set known here to be committed (in each half of a joint one). Ascending.
    pub voters: Vec<Token>,
    /// Who takes the log and does not vote in it, by the same set. Ascending.
    pub learners: Vec<Token>,
    /// Whose votes a leader needs: the newest voter set that stands here, and while it changes also the one before it.
    pub electorate: Vec<BTreeSet<Token>>,
    /// Whose vote a leader may still need: who stands in any half of the committed voter set, or of the newest one.
    pub needed: BTreeSet<Token>,
    /// Why this engine takes no part any more (another content under the same id, a broken disk).
    pub fault: Option<String>,
    /// Why it takes no part now: the disk is full. What it has applied stays right, and it goes on when there is room.
    pub full: Option<String>,
}

/// What a view is made of, beside the engine's metrics.
pub struct Sight {
    pub durable: Option<LogId>,
    pub purged: Option<LogId>,
    pub cut: u64,
    pub applied: u64,
    pub last_append: Option<Instant>,
    pub last_asked: Option<Instant>,
    pub fault: Option<String>,
    pub full: Option<String>,
}

impl View {
    /// Everybody to whom a leader sends the log, voter or not. Ascending.
    pub fn replicas(&self) -> Vec<Token> {
        let mut all = self.needed.clone();
        all.extend(&self.learners);
        all.into_iter().collect()
    }

    pub(crate) fn of(metrics: &RaftMetrics<Types>, sight: Sight, peers: &Peers) -> Self {
        let stopped = metrics
            .running_state
            .as_ref()
            .err()
            .map(ToString::to_string);
        let fault = sight.fault.or(stopped);
        let role = match metrics.state {
            _ if fault.is_some() || sight.full.is_some() => Role::Stopped,
            ServerState::Learner => Role::Learner,
            ServerState::Follower => Role::Follower,
            ServerState::Candidate => Role::Candidate,
            ServerState::Leader => Role::Leader,
            ServerState::Shutdown => Role::Stopped,
        };
        let committed = metrics.committed_membership_config.membership();
        let (voters, learners) = committed
            .nodes()
            .map(|(id, _)| *id)
            .partition::<Vec<u64>, _>(|id| {
                committed
                    .get_joint_config()
                    .iter()
                    .all(|set| set.contains(id))
            });
        let newest = metrics.membership_config.membership();
        let needed = committed.voter_ids().chain(newest.voter_ids());
        // who leads alone is its own quorum, and nobody acknowledges it
        let alone = metrics.membership_config.voter_ids().count() == 1;
        // openraft dates an acknowledgement by its request, which makes a distant quorum look silent.
        let acknowledged = metrics.last_quorum_acked.map(|sent| {
            let sets = newest.get_joint_config();
            let arrived = peers.quorum_acknowledged(metrics.id, sets, Instant::now());
            let age = arrived.map_or(Duration::MAX, |at| at.elapsed());
            millis(age.min(sent.elapsed()))
        });
        Self {
            position: position(sight.durable),
            appended: metrics
                .last_log_index
                .map_or(0, |last| last.saturating_add(1)),
            begins: outside(sight.purged) + 1,
            cut: sight.cut,
            committed: outside(metrics.local_committed),
            applied: sight.applied,
            role,
            raft_term: metrics.current_term,
            engine_leader: metrics.current_leader.map(Token),
            quorum_ack_age_ms: if alone && role == Role::Leader {
                Some(0)
            } else {
                acknowledged
            },
            born: metrics.last_log_index.is_some(),
            append_age_ms: sight.last_append.map(|at| millis(at.elapsed())),
            asked_age_ms: sight.last_asked.map(|at| millis(at.elapsed())),
            voters: voters.into_iter().map(Token).collect(),
            learners: learners.into_iter().map(Token).collect(),
            electorate: voter_sets(newest),
            needed: needed.map(Token).collect(),
            fault,
            full: sight.full,
        }
    }
}

pub fn millis(age: Duration) -> u64 {
    u64::try_from(age.as_millis()).unwrap_or(u64::MAX)
}
