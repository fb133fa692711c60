//! Makes Raft's voters follow the membership that the log has adopted, one configuration change at a time. A change
//! that an earlier leader began is finished first. Only a learner that has caught up and supports the cluster's feature
//! level is promoted, and a leader never removes itself.
//!
//! `next` is the rule, and is pure. `follow_members` carries it out.

use super::error::{LogError, stopped};
use super::types::{RaftLogId, Types};
use super::{Inner, Log};
use crate::fencing::VOTERS_MAX;
use crate::format::types::{Membership, Payload};
use crate::util::lock;
use futures_util::future::BoxFuture;
use openraft::alias::{CommittedLeaderIdOf, StoredMembershipOf};
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode, RaftMetrics};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_wire::Token;

/// A learner that lacks at most this many entries has caught up.
const LAG_MAX: u64 = 64;

/// What a call of [`Log::follow_members`] did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembersStep {
    /// Nothing is left to do.
    Steady,
    /// This member has become a learner.
    Learning(Token),
    /// This member has become a voter.
    Promoted(Token),
    /// This member has lost its vote or stopped being a learner, along with any others that are no longer listed.
    Removed(Token),
    /// This member lags or is silent, its last change is uncommitted, or its snapshot is being written.
    Waiting(Token),
}

type Change = ChangeMembers<u64, EmptyNode>;
pub(super) type Hook = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// The inputs of the rule.
#[derive(Clone, Debug, Default)]
struct Scene {
    me: u64,
    /// The members of the current membership.
    listed: BTreeSet<u64>,
    /// The effective voter set, or two in joint consensus.
    sets: Vec<BTreeSet<u64>>,
    /// Voters and learners.
    nodes: BTreeSet<u64>,
    /// The member that an uncommitted configuration changes.
    pending: Option<u64>,
    /// The nodes that have caught up and responded recently.
    ready: BTreeSet<u64>,
}

/// Chooses the next change. Departed members go first, because they count in quorums without helping. All departed
/// voters go in one change: otherwise a majority without the first could still need the others, which may be down.
fn next(scene: &Scene) -> (MembersStep, Option<Change>) {
    let one = |id: u64| BTreeSet::from([id]);
    if let Some(id) = scene.pending {
        return (MembersStep::Waiting(Token(id)), None);
    }
    if let [from, .., to] = &scene.sets[..] {
        // Any change of the voters makes openraft leave joint consensus for the last set.
        let finish = Some(ChangeMembers::AddVoterIds(BTreeSet::new()));
        let step = match to.difference(from).next() {
            Some(id) => MembersStep::Promoted(Token(*id)),
            None => {
                let gone = from.difference(to).next().copied();
                MembersStep::Removed(Token(gone.unwrap_or(scene.me)))
            }
        };
        return (step, finish);
    }
    let votes = |id: &u64| scene.sets.iter().any(|set| set.contains(id));
    let gone = |id: &&u64| **id != scene.me && !scene.listed.contains(id);
    let (voters, others): (BTreeSet<u64>, BTreeSet<u64>) =
        scene.nodes.iter().filter(gone).partition(|id| votes(id));
    if let Some(first) = voters.first() {
        let step = MembersStep::Removed(Token(*first));
        return (step, Some(ChangeMembers::RemoveVoters(voters)));
    }
    if let Some(first) = others.first() {
        let step = MembersStep::Removed(Token(*first));
        return (step, Some(ChangeMembers::RemoveNodes(others)));
    }
    let room = scene.nodes.len() < VOTERS_MAX;
    let missing = scene.listed.difference(&scene.nodes).next();
    if let (Some(id), true) = (missing, room) {
        let node = [(*id, EmptyNode::new())].into();
        return (
            MembersStep::Learning(Token(*id)),
            Some(ChangeMembers::AddNodes(node)),
        );
    }
    let mut learners = scene.nodes.iter().filter(|id| !votes(id)).peekable();
    let waiting = learners.peek().copied().or(missing);
    if let Some(id) = learners.find(|id| scene.ready.contains(id)) {
        let change = ChangeMembers::AddVoterIds(one(*id));
        return (MembersStep::Promoted(Token(*id)), Some(change));
    }
    let step = waiting.map_or(MembersStep::Steady, |id| MembersStep::Waiting(Token(*id)));
    (step, None)
}

impl Log {
    /// Moves Raft's voters one step towards the last applied `Members` entry. Every listed member becomes a Raft voter,
    /// seated or not. The leader calls this repeatedly once its `TermStart` is applied.
    pub fn follow_members(
        &self,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<MembersStep, LogError>> {
        Box::pin(async move {
            if let Some(hook) = self.0.before_membership_step.get() {
                // Work that cannot finish must not prevent a change of the voters.
                let _ = tokio::time::timeout(deadline, hook()).await;
            }
            self.step_membership(deadline).await
        })
    }

    /// Makes [`Self::follow_members`] wait for work that needs the current voters. The hook must not own the log.
    pub fn before_membership_step(&self, hook: Hook) {
        self.0.before_membership_step.get_or_init(|| hook);
    }

    async fn step_membership(&self, deadline: Duration) -> Result<MembersStep, LogError> {
        let log = &self.0;
        log.ensure_elected()?;
        let leader = log.raft.as_leader().map_err(|_| LogError::NotLeading)?;
        let Some(listed) = log.listed() else {
            return Ok(MembersStep::Waiting(log.token));
        };
        let proposed = log.levels.proposed.lock().await;
        let metrics = log.metrics();
        let mut scene = log.scene(&metrics, listed);
        let level = self.feature_level().max(*proposed);
        for id in scene.ready.clone() {
            let is_voter = scene.sets.iter().any(|set| set.contains(&id));
            if !is_voter && !log.may_vote_at(Token(id), level).await {
                scene.ready.remove(&id);
            }
        }
        let (step, change) = next(&scene);
        if !matches!(
            change,
            Some(ChangeMembers::AddVoterIds(_) | ChangeMembers::RemoveVoters(_))
        ) {
            log.out.restriction.end_voter_change();
        } else if !log.out.restriction.request_voter_change() {
            return Ok(MembersStep::Waiting(log.token));
        }
        let (Some(change), Some(about)) = (change, step.about()) else {
            return Ok(step);
        };
        if !log.holds_lease() {
            return Ok(MembersStep::Waiting(about));
        }
        if matches!(step, MembersStep::Learning(_)) && !log.make_way(deadline).await {
            return Ok(MembersStep::Waiting(about));
        }
        if let ChangeMembers::RemoveNodes(gone) = &change {
            log.see_off(gone).await;
        }
        // A hand-over may have begun during these waits. An entry that the successor lacks would cost it this vote.
        log.ensure_elected()?;
        if log.accepts_writes().is_err() {
            return Ok(MembersStep::Waiting(about));
        }
        let changing = log.change(
            leader.to_committed_leader_id(),
            &metrics.membership_config,
            change,
        );
        match tokio::time::timeout(deadline, changing).await {
            Ok(Ok(())) => Ok(step),
            // The change may still be committed. The next call sees the result.
            Err(_) => Ok(MembersStep::Waiting(about)),
            Ok(Err(RaftError::APIError(
                ClientWriteError::PreconditionFailed(_)
                | ClientWriteError::ChangeMembershipError(_)
                | ClientWriteError::ForwardToLeader(_)
                | ClientWriteError::LogEntryDiscarded(_),
            ))) => Ok(MembersStep::Waiting(about)),
            Ok(Err(RaftError::Fatal(why))) => Err(stopped(why)),
        }
    }
}

impl MembersStep {
    fn about(self) -> Option<Token> {
        match self {
            Self::Steady => None,
            Self::Learning(token)
            | Self::Promoted(token)
            | Self::Removed(token)
            | Self::Waiting(token) => Some(token),
        }
    }
}

impl Inner {
    /// Commits a change, unless the leader or the configuration has changed meanwhile.
    ///
    /// openraft would add or remove a single voter without joint consensus. A cold start relies on the old voters having
    /// committed each later voter set, so this appends the joint configuration itself.
    async fn change(
        &self,
        committed_leader_id: CommittedLeaderIdOf<Types>,
        from: &StoredMembershipOf<Types>,
        change: Change,
    ) -> Result<(), RaftError<Types, ClientWriteError<Types>>> {
        let after = |last_membership_log_id| {
            [
                Precondition::CommittedLeaderId {
                    committed_leader_id,
                },
                Precondition::LastMembershipLogId {
                    last_membership_log_id,
                },
            ]
        };
        let (mut joint, mut last) = (Membership::from(from.membership()), *from.log_id());
        let new_voters = match (&joint.sets[..], &change) {
            ([old], ChangeMembers::AddVoterIds(ids)) => Some(old | ids),
            ([old], ChangeMembers::RemoveVoters(ids)) => Some(old - ids),
            _ => None,
        };
        if let Some(voters) = new_voters {
            joint.sets.push(voters);
            let appending =
                self.raft
                    .append_membership(joint.into(), Payload::Blank.into(), after(last));
            last = Some(appending.await?.log_id);
        }
        // A removed voter stays a learner for one more step, so that it learns of its removal.
        let changing = self.raft.change_membership_if(change, true, after(last));
        changing.await.map(drop)
    }

    /// The current members, once this leader's `TermStart` is applied. An older membership would undo changes.
    fn listed(&self) -> Option<BTreeSet<u64>> {
        let leadership = lock(&self.out.leadership).map(|(term, _)| term);
        self.log_state(|state| {
            let started = state.term.as_ref().filter(|term| term.leader == self.token);
            let members = &state.members.as_ref()?.members;
            (started?.term == leadership?).then(|| members.iter().map(|m| m.token.0).collect())
        })
    }

    /// Waits until these members have the configuration that removes them and know that it is committed, or stop
    /// responding. The wait is at most a lease and two round trips, so that none of them can block the change.
    async fn see_off(&self, gone: &BTreeSet<u64>) {
        let committed_by = tokio::time::Instant::now();
        let are_told = |metrics: &RaftMetrics<Types>| {
            gone.iter().all(|id| {
                let has = matched(metrics, *id) >= *metrics.membership_config.log_id();
                let knows = has && has_answered(metrics, *id, committed_by.elapsed());
                knows || !self.is_ready(metrics, *id)
            })
        };
        let waiting = self.raft.wait(Some(self.out.two_rounds()));
        // A member that misses it sees the log advance in the leader's multicast, or exits after its own timeout.
        let _ = waiting
            .metrics(are_told, "notified the removed members")
            .await;
    }

    fn scene(&self, metrics: &RaftMetrics<Types>, listed: BTreeSet<u64>) -> Scene {
        let effective = &metrics.membership_config;
        let committed = &metrics.committed_membership_config;
        let pending = (effective.log_id() != committed.log_id()).then(|| {
            let [new, old] = [effective, committed].map(|stored| {
                let membership = Membership::from(stored.membership());
                let nodes = membership.nodes.iter();
                BTreeSet::from_iter(nodes.map(|id| (*id, membership.is_voter(*id))))
            });
            let changed = new.symmetric_difference(&old).next();
            changed.map_or(self.token.0, |(id, _)| *id)
        });
        let Membership { sets, nodes } = effective.membership().into();
        let ready = nodes.iter().filter(|id| self.is_ready(metrics, **id));
        Scene {
            me: self.token.0,
            listed,
            ready: ready.copied().collect(),
            sets,
            nodes,
            pending,
        }
    }

    /// Whether a node has nearly caught up and has responded recently. A dead learner must not be promoted.
    fn is_ready(&self, metrics: &RaftMetrics<Types>, id: u64) -> bool {
        let last = metrics.last_log_index.unwrap_or(0);
        let within = self.out.lease + 2 * self.out.peers.round_trip(id);
        matched(metrics, id).is_some_and(|id| last.saturating_sub(id.index) <= LAG_MAX)
            && has_answered(metrics, id, within)
    }
}

/// Whether the member has answered a request that this leader sent at most `within` ago.
fn has_answered(metrics: &RaftMetrics<Types>, id: u64, within: Duration) -> bool {
    let beats = metrics.heartbeat.as_ref();
    let sent = beats.and_then(|beats| beats.get(&id).copied().flatten());
    sent.is_some_and(|at| openraft::Instant::elapsed(&*at) <= within)
}

/// The last entry that this leader knows the member to have.
pub(super) fn matched(metrics: &RaftMetrics<Types>, id: u64) -> Option<RaftLogId> {
    let replication = metrics.replication.as_ref();
    replication.and_then(|r| r.get(&id).copied().flatten())
}

#[cfg(test)]
mod tests {
    use super::*;
    use MembersStep::{Learning, Promoted, Removed, Steady, Waiting};

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    /// Node 1 leads nodes 1, 2 and 3, which are all listed.
    fn scene(change: impl Fn(&mut Scene)) -> Scene {
        let mut scene = Scene {
            me: 1,
            listed: set(&[1, 2, 3]),
            sets: vec![set(&[1, 2, 3])],
            nodes: set(&[1, 2, 3]),
            pending: None,
            ready: set(&[1, 2, 3]),
        };
        change(&mut scene);
        scene
    }

    #[test]
    fn membership_changes_one_step_at_a_time() {
        type Row = (MembersStep, Option<Change>, fn(&mut Scene));
        let table: Vec<Row> = vec![
            (Steady, None, |_| {}),
            (Waiting(Token(4)), None, |s| {
                (s.listed, s.pending) = (set(&[1, 2]), Some(4));
            }),
            (
                Learning(Token(4)),
                Some(ChangeMembers::AddNodes([(4, EmptyNode::new())].into())),
                |s| s.listed = set(&[1, 2, 3, 4, 5]),
            ),
            (Waiting(Token(4)), None, |s| {
                (s.listed, s.nodes) = (set(&[1, 2, 3, 4]), set(&[1, 2, 3, 4]));
            }),
            (
                Promoted(Token(5)),
                Some(ChangeMembers::AddVoterIds(set(&[5]))),
                |s| {
                    s.listed = set(&[1, 2, 3, 4, 5, 6]);
                    s.nodes = s.listed.clone();
                    s.ready = set(&[2, 3, 5, 6]);
                },
            ),
            (
                Removed(Token(3)),
                Some(ChangeMembers::RemoveVoters(set(&[3]))),
                |s| s.listed = set(&[1, 2, 4]),
            ),
            (
                Removed(Token(2)),
                Some(ChangeMembers::RemoveVoters(set(&[2, 3]))),
                |s| (s.listed, s.nodes) = (set(&[1]), set(&[1, 2, 3, 4])),
            ),
            (
                Removed(Token(4)),
                Some(ChangeMembers::RemoveNodes(set(&[4]))),
                |s| s.nodes = set(&[1, 2, 3, 4]),
            ),
            (Steady, None, |s| s.listed = set(&[2, 3])),
            // An earlier leader's change is finished before another begins.
            (
                Promoted(Token(4)),
                Some(ChangeMembers::AddVoterIds(set(&[]))),
                |s| {
                    s.sets = vec![set(&[1, 2, 3]), set(&[1, 2, 3, 4])];
                    s.nodes = set(&[1, 2, 3, 4]);
                },
            ),
            (
                Removed(Token(3)),
                Some(ChangeMembers::AddVoterIds(set(&[]))),
                |s| {
                    s.sets = vec![set(&[1, 2, 3]), set(&[1, 2])];
                    s.listed = set(&[1, 2, 4]);
                },
            ),
            // A full configuration takes no learner: followers would refuse the entry, which would block the log.
            (Waiting(Token(65)), None, |s| {
                s.nodes = (1..=64).collect();
                s.sets = vec![s.nodes.clone()];
                s.listed = (1..=65).collect();
            }),
        ];
        for (row, (step, change, bend)) in table.into_iter().enumerate() {
            assert_eq!(next(&scene(bend)), (step, change), "row {row}");
        }
    }
}
