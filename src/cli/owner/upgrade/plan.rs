//! Works out the next step of a rolling upgrade from one node's view of the cluster.

use serde::Serialize;
use std::fmt;
use synod_api::types::{Admission, AllowedHash, HashKind, HashState, MemberVersion, UpgradeStatus};
use synod_attest::date::utc;
use synod_node::observe::conditions::restart::answer;

/// The output of `synod upgrade --json`.
#[derive(Serialize)]
pub(super) struct Plan {
    pub feature_level: u8,
    pub members: Vec<Member>,
    pub delay_s: Option<u64>,
    pub hashes: Vec<AllowedHash>,
    pub chain_error: Option<String>,
    pub next: Step,
}

#[derive(Serialize)]
pub(super) struct Member {
    #[serde(flatten)]
    pub status: MemberVersion,
    pub compose_hash: Option<String>,
    pub image_hash: Option<String>,
    /// Its restart is safe, and a quorum remains while it is down.
    pub can_restart: bool,
}

#[derive(Debug, PartialEq, Serialize)]
#[serde(tag = "step", rename_all = "snake_case")]
pub(super) enum Step {
    WaitForDelay {
        hash: String,
        until: Option<u64>,
    },
    WaitForNode {
        node: u64,
    },
    WaitForLeader,
    /// The next node cannot restart safely yet.
    WaitToRestart {
        node: u64,
        reason: String,
    },
    Restart {
        node: u64,
        stops_writes: bool,
    },
    /// The members run different hashes, and the node does not know which is the newer.
    Align,
    Raise {
        level: u8,
    },
    None,
}

impl Member {
    /// Why it must not restart now.
    fn obstacle(&self) -> Option<String> {
        let restart = self.status.restart.as_ref().filter(|it| !it.safe)?;
        restart.conditions.first().map(ToString::to_string)
    }

    fn hash(&self, kind: HashKind) -> Option<&String> {
        match kind {
            HashKind::Compose => self.compose_hash.as_ref(),
            _ => self.image_hash.as_ref(),
        }
    }

    fn lacks(&self, hash: &AllowedHash) -> bool {
        self.hash(hash.kind).is_some_and(|own| *own != hash.hash)
    }
}

impl Plan {
    /// The allowed compose hashes that no member runs, once the upgrade is over.
    pub(super) fn unused(&self) -> impl Iterator<Item = &AllowedHash> {
        self.hashes.iter().filter(|hash| {
            self.next == Step::None
                && (hash.kind, hash.state) == (HashKind::Compose, HashState::Allowed)
                && self.members.iter().all(|member| member.lacks(hash))
        })
    }

    pub(super) fn new(status: &UpgradeStatus, admission: Admission) -> Self {
        let member = |member: &MemberVersion| {
            let mut software = admission.members.iter();
            let software = software.find(|it| it.token_id == member.token_id);
            let restart = answer(status, member);
            let can_restart =
                restart.safe && restart.conditions.iter().all(|it| it.code != "writes_stop");
            let mut status = member.clone();
            status.restart = Some(restart);
            Member {
                status,
                compose_hash: software.and_then(|it| it.compose_hash.clone()),
                image_hash: software.and_then(|it| it.image_hash.clone()),
                can_restart,
            }
        };
        let members: Vec<_> = status.members.iter().map(member).collect();
        Self {
            feature_level: status.feature_level,
            next: next_step(status, &members, &admission.hashes),
            members,
            delay_s: admission.delay_s,
            hashes: admission.hashes,
            chain_error: admission.error,
        }
    }
}

fn next_step(status: &UpgradeStatus, members: &[Member], hashes: &[AllowedHash]) -> Step {
    const KINDS: [HashKind; 2] = [HashKind::Compose, HashKind::Image];
    // The members should run the hashes that were added last.
    let newest = |kind| {
        let listed =
            |it: &&AllowedHash| matches!(it.state, HashState::Pending | HashState::Allowed);
        let dated = hashes
            .iter()
            .filter(|it| it.kind == kind && it.added_at.is_some());
        dated.filter(listed).max_by_key(|it| it.added_at)
    };
    let targets: Vec<_> = KINDS.into_iter().filter_map(newest).collect();
    let awaited = |it: &&&AllowedHash| {
        it.state == HashState::Pending && members.iter().any(|member| member.lacks(it))
    };
    if let Some(last) = targets
        .iter()
        .filter(awaited)
        .max_by_key(|it| it.effective_at)
    {
        let (hash, until) = (last.hash.clone(), last.effective_at);
        return Step::WaitForDelay { hash, until };
    }

    let highest = members
        .iter()
        .filter_map(|it| it.status.max_feature_level)
        .max();
    let is_outdated = |member: &&Member| {
        let level = member.status.max_feature_level;
        level.is_some() && level < highest || targets.iter().any(|hash| member.lacks(hash))
    };
    // Nodes that are down go first, and the leader last, which saves elections. The one node that can restart may
    // be what blocks the others.
    let order = |it: &&Member| {
        (
            it.status.caught_up,
            it.obstacle().is_some(),
            it.status.leader,
            it.status.token_id,
        )
    };
    let outdated = members.iter().filter(is_outdated).min_by_key(order);
    let is_late = |it: &&Member| {
        it.status.voter && (!it.status.caught_up || it.status.max_feature_level.is_none())
    };
    let late = members.iter().find(is_late).map(|it| it.status.token_id);
    let differ = |kind| {
        let mut hashes = members.iter().filter_map(|member| member.hash(kind));
        let first = hashes.next();
        hashes.any(|hash| Some(hash) != first)
    };
    match (outdated, late) {
        (Some(member), _) if !member.status.caught_up => restart(member, false),
        (_, Some(node)) => Step::WaitForNode { node },
        _ if !members.iter().any(|it| it.status.leader) => Step::WaitForLeader,
        (Some(member), None) => match member.obstacle() {
            Some(reason) => Step::WaitToRestart {
                node: member.status.token_id,
                reason,
            },
            None => restart(member, !member.can_restart),
        },
        (None, None) if KINDS.into_iter().any(differ) => Step::Align,
        (None, None) => match status.supported_level {
            Some(level) if level > status.feature_level => Step::Raise { level },
            _ => Step::None,
        },
    }
}

fn restart(member: &Member, stops_writes: bool) -> Step {
    let node = member.status.token_id;
    Step::Restart { node, stops_writes }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::WaitForDelay { hash, until } => {
                let until = until.map_or("its delay has ended".to_owned(), utc);
                write!(f, "Audit {hash}. Start no node on it until {until}.")
            }
            Self::WaitForNode { node } => {
                write!(f, "Wait until node {node} has caught up. Start it if it is down.")
            }
            Self::WaitForLeader => f.write_str("Wait until the cluster has a leader."),
            Self::WaitToRestart { node, reason } => write!(f, "Do not restart node {node} yet. {reason}"),
            Self::Restart { node, stops_writes } => {
                write!(f, "Restart node {node} on the new release, and keep its disk.")?;
                match stops_writes {
                    true => f.write_str(" Writes stop meanwhile, because the others are no quorum."),
                    false => Ok(()),
                }
            }
            Self::Align => f.write_str(
                "The members run different hashes. Restart those on the older one, one at a time.",
            ),
            Self::Raise { level } => write!(
                f,
                "Once you are sure that you will not go back, run `synod upgrade --raise {level}`. With --node or \
                 --deployment, add a voter's --token and its owner's --keystore."
            ),
            Self::None => f.write_str(
                "Nothing. A higher feature level needs a higher MAX LEVEL on every voter: a newer release, without \
                 --max-feature-level.",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_api::types::MemberSoftware;

    /// Each member is a compose hash, a highest level and whether it has caught up. Node 1 leads, at level 1.
    fn plan(members: &[(&str, u8, bool)], new: Option<HashState>) -> Plan {
        let (mut status, mut admission) = (UpgradeStatus::default(), Admission::default());
        status.feature_level = 1;
        status.supported_level = members.iter().map(|member| member.1).min();
        for (token, (hash, level, caught_up)) in (1..).zip(members) {
            let (mut member, mut software) = (MemberVersion::default(), MemberSoftware::default());
            (member.token_id, member.voter, member.leader) = (token, true, token == 1);
            (member.max_feature_level, member.caught_up) = (Some(*level), *caught_up);
            (software.token_id, software.compose_hash) = (token, Some((*hash).to_owned()));
            status.members.push(member);
            admission.members.push(software);
        }
        admission.hashes.extend(new.map(|state| {
            let mut hash = AllowedHash::default();
            (hash.hash, hash.state) = ("new".to_owned(), state);
            (hash.added_at, hash.effective_at) = (Some(10), Some(20));
            hash
        }));
        Plan::new(&status, admission)
    }

    const OLD: (&str, u8, bool) = ("old", 1, true);
    const NEW: (&str, u8, bool) = ("new", 2, true);
    const STARTING: (&str, u8, bool) = ("new", 2, false);
    const ALLOWED: Option<HashState> = Some(HashState::Allowed);

    fn restart(node: u64, stops_writes: bool) -> Step {
        Step::Restart { node, stops_writes }
    }

    #[test]
    fn a_roll_waits_for_the_delay_restarts_the_leader_last_and_then_raises_the_level() {
        let (hash, until) = ("new".to_owned(), Some(20));
        let pending = plan(&[OLD; 3], Some(HashState::Pending));
        assert_eq!(pending.next, Step::WaitForDelay { hash, until });
        for (members, step) in [
            ([OLD, OLD, OLD], restart(2, false)),
            ([OLD, STARTING, OLD], Step::WaitForNode { node: 2 }),
            ([OLD, NEW, OLD], restart(3, false)),
            ([OLD, NEW, NEW], restart(1, false)),
            ([NEW, NEW, NEW], Step::Raise { level: 2 }),
            ([OLD, OLD, ("old", 1, false)], restart(3, false)),
        ] {
            assert_eq!(plan(&members, ALLOWED).next, step, "{members:?}");
        }
    }

    #[test]
    fn only_a_hash_that_nobody_runs_is_unused() {
        let mut plan = plan(&[("new", 1, true); 3], ALLOWED);
        assert_eq!(plan.unused().count(), 0);
        plan.hashes[0].hash = "old".to_owned();
        assert_eq!(plan.unused().count(), 1);
    }

    #[test]
    fn a_node_can_restart_only_if_a_quorum_remains() {
        let can = |members: &[_]| -> Vec<bool> {
            let members = plan(members, ALLOWED).members;
            members.iter().map(|member| member.can_restart).collect()
        };
        assert_eq!(can(&[OLD; 3]), [true; 3]);
        assert_eq!(can(&[OLD, STARTING, OLD]), [false, true, false]);
        assert_eq!(can(&[OLD, STARTING, OLD, OLD, OLD]), [true; 5]);
        assert_eq!(can(&[OLD; 2]), [false; 2]);
        assert_eq!(plan(&[OLD; 2], ALLOWED).next, restart(2, true));
    }

    #[test]
    fn the_roll_takes_the_node_that_can_restart_or_waits() {
        let next = |safe: u64| {
            let mut status = UpgradeStatus::default();
            for mut member in plan(&[OLD, OLD, NEW], None)
                .members
                .into_iter()
                .map(|it| it.status)
            {
                let obstacle = synod_api::types::Condition::critical("peers_without_chain", "", "");
                member.restart =
                    Some(Vec::from_iter((member.token_id != safe).then_some(obstacle)).into());
                status.members.push(member);
            }
            Plan::new(&status, Admission::default()).next
        };
        assert_eq!(next(1), restart(1, false));
        assert!(matches!(next(3), Step::WaitToRestart { node: 2, .. }));
    }

    #[test]
    fn without_a_dated_hash_only_the_levels_show_who_is_outdated() {
        assert_eq!(plan(&[OLD; 3], None).next, Step::None);
        assert_eq!(plan(&[OLD; 3], Some(HashState::Removed)).next, Step::None);
        assert_eq!(plan(&[OLD, NEW, OLD], None).next, restart(3, false));
        assert_eq!(plan(&[OLD, ("new", 1, true), OLD], None).next, Step::Align);
    }
}
