//! Makes Raft's voters follow the membership that the log has adopted, one configuration change at a time. A change
//! that an earlier leader began is finished first. Only a learner that has caught up and supports the cluster's feature
//! level is promoted, and a leader never removes itself.
//!
//! `next` is the rule, and is pure. `follow_members` carries it out.

use super::error::{LogError, stopped};
use super::types::{RaftLogId, Types};
use super::{Inner, Log};
use crate::fencing::VOTERS_MAX;
use crate::format::types::Membership;
use crate::util::lock;
use futures_util::future::BoxFuture;
use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, EmptyNode, RaftMetrics};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_wire::Token;

/// A learner that lacks at most so many entries has caught up.
const LAG_MAX: u64 = 64;

/// What a call of [`Log::follow_members`] did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembersStep {
    /// Nothing is left to do.
    Steady,
    /// This member gets the log from now on.
    Learning(Token),
    /// This member votes from now on.
    Promoted(Token),
    /// This one, and whoever else the roster no longer lists, votes no longer or gets the log no longer.
    Removed(Token),
    /// Because of this member: it lacks entries, it does not answer, a change that concerns it is not committed, or the state that it gets is being written.
    Waiting(Token),
}

type Change = ChangeMembers<u64, EmptyNode>;

/// What the rule looks at.
#[derive(Clone, Debug, Default)]
struct Scene {
    me: u64,
    /// Whom the roster in force lists.
    listed: BTreeSet<u64>,
    /// The effective voters; two sets = half way.
    sets: Vec<BTreeSet<u64>>,
    /// All that get the log.
    nodes: BTreeSet<u64>,
    /// The effective set is not committed yet, and this member is what it changes.
    pending: Option<u64>,
    /// Who holds the log and has answered of late.
    ready: BTreeSet<u64>,
}

/// The rule. Who has left goes first, since he counts in quorums and helps none; one change at a time. All voters that have left go in one: if they went one by
/// one, a majority without the first would still need the others, who may not answer any more.
fn next(scene: &Scene) -> (MembersStep, Option<Change>) {
    let one = |id: u64| BTreeSet::from([id]);
    if let Some(id) = scene.pending {
        return (MembersStep::Waiting(Token(id)), None);
    }
    if let [from, .., to] = &scene.sets[..] {
        // Raft goes to the last set, whatever else is asked of it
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
    /// One step of Raft's voters towards the last applied `Members` entry: every member listed there votes in
    /// the log, seated or not. For the leader in office, once its TermStart is applied; call it again and again.
    pub fn follow_members(
        &self,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<MembersStep, LogError>> {
        Box::pin(self.step_membership(deadline))
    }

    async fn step_membership(&self, deadline: Duration) -> Result<MembersStep, LogError> {
        let log = &self.0;
        log.ensure_elected()?;
        let leader = log.raft.as_leader().map_err(|_| LogError::NotInOffice)?;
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
        // nothing happens if anything has changed since we looked
        let unless_changed = [
            Precondition::CommittedLeaderId {
                committed_leader_id: leader.to_committed_leader_id(),
            },
            Precondition::LastMembershipLogId {
                last_membership_log_id: *metrics.membership_config.log_id(),
            },
        ];
        // who loses his vote stays a learner for one more step: that is how he hears that he may go
        let changing = log.raft.change_membership_if(change, true, unless_changed);
        match tokio::time::timeout(deadline, changing).await {
            Ok(Ok(_)) => Ok(step),
            // it may still be committed; the next call sees what became of it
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
    /// The roster in force, once everything before our own TermStart is applied: an older one would undo steps.
    fn listed(&self) -> Option<BTreeSet<u64>> {
        let office = lock(&self.out.office).map(|(term, _)| term);
        self.log_state(|state| {
            let started = state.term.as_ref().filter(|term| term.leader == self.token);
            let members = &state.members.as_ref()?.members;
            (started?.term == office?).then(|| members.iter().map(|m| m.token.0).collect())
        })
    }

    /// Waits until these have the voter set that does without them and a heartbeat that calls it committed, or answer no more; a lease and two round trips at the most, so that none of
    /// them holds anything up.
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
        // whoever misses it sees by the leader's multicast that the log goes on, or ends by his own clock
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

    /// Holds (nearly) all of the log and has answered recently: a learner that died is not promoted.
    fn is_ready(&self, metrics: &RaftMetrics<Types>, id: u64) -> bool {
        let last = metrics.last_log_index.unwrap_or(0);
        let within = self.out.lease + 2 * self.out.peers.round_trip(id);
        matched(metrics, id).is_some_and(|id| last.saturating_sub(id.index) <= LAG_MAX)
            && has_answered(metrics, id, within)
    }
}

/// Something that we sent no longer ago than this; we lead.
fn has_answered(metrics: &RaftMetrics<Types>, id: u64, within: Duration) -> bool {
    let beats = metrics.heartbeat.as_ref();
    let sent = beats.and_then(|beats| beats.get(&id).copied().flatten());
    sent.is_some_and(|at| openraft::Instant::elapsed(&*at) <= within)
}

/// Up to which entry this member has what we have, as far as we know; we lead.
pub fn matched(metrics: &RaftMetrics<Types>, id: u64) -> Option<RaftLogId> {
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

    /// Node 1 leads 1, 2, 3, all listed.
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
    fn one_step_at_a_time_and_none_while_a_change_is_on_its_way() {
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
            // what another leader left half done is finished, and nothing else is begun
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
            // a full house takes nobody in: followers would refuse the entry, and the log would stop there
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
