//! What a running node does about damaged entries that no peer supplies.
//!
//! Dropping them needs a restart, after which the node counts as a lost disk. Until then it can still vote, and
//! the others may need that. So it first hands over, and restarts only once they have a quorum without it.

use crate::Cluster;
use crate::view::{View, majority};
use std::collections::BTreeSet;
use synod_wire::Token;

/// The pause after a hand-over. It doubles, because the successor may be unable to win, or damaged too.
const HAND_OVER_PAUSE_MIN_MS: u64 = 15_000;
const HAND_OVER_PAUSE_MAX_MS: u64 = 3_600_000;
const NOTICE_MIN_MS: u64 = 1_000;
/// A turn lasts this many times [`notice_ms`], because the nodes do not begin to count at the same moment.
const TURN_NOTICES: u64 = 3;
/// A leader that blocks every commit for this long restarts, although the others then need an owner or a cold start.
const BLOCKING_MAX_MS: u64 = 30_000;

/// What the core needs to know about a damaged log.
#[derive(Clone, Debug)]
pub struct Damage {
    /// The peers that know of no damage to their own logs.
    pub intact_peers: BTreeSet<Token>,
    /// Raft has stopped for good, so the node is of no use to the others.
    pub has_stopped_raft: bool,
    /// The node has the gas for another registration.
    pub affords_restart: bool,
    /// The disk has room for a copy of the log.
    pub has_space: bool,
}

/// What a node with a damaged log is doing about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairStep {
    /// It leads, and hands over to a voter that keeps up.
    HandingOver,
    /// The other voters are not yet a quorum with a leader and every committed entry.
    WaitingForPeers,
    /// It could not register again, because it cannot reach the chain.
    WaitingForChain,
    /// It could not register again, because it lacks gas.
    WaitingForGas,
    /// It could not start again, because it lacks disk space.
    WaitingForSpace,
    /// It sets the files aside and starts again.
    Restarting,
}

pub(crate) struct Repair {
    step: RepairStep,
    found: Progress,
    intact_peers: BTreeSet<Token>,
    hand_over_due: u64,
    hand_over_pause_ms: u64,
    /// Since when the others have been a quorum.
    spare: Option<Progress>,
    /// Since when its commit index has been stuck while it won Raft's votes.
    blocking: Option<Progress>,
}

/// A time, and this node's commit index then.
#[derive(Clone, Copy)]
pub(crate) struct Progress {
    at: u64,
    committed: u64,
}

impl Progress {
    fn of(view: &View) -> Self {
        let (at, committed) = (view.now, view.raft.committed);
        Self { at, committed }
    }

    fn is_held_by(self, view: &View, token: Token) -> bool {
        token != view.me.token
            && view.is_present(token)
            && view.position_of(token).index >= self.committed
    }
}

impl Cluster {
    /// Call this after each tick.
    pub fn set_damage(&mut self, damage: Option<Damage>) {
        let (Some(damage), repair) = (damage, self.repair.take()) else {
            return;
        };
        let mut repair = repair.unwrap_or(Repair {
            step: RepairStep::WaitingForPeers,
            found: Progress::of(&self.view),
            intact_peers: BTreeSet::new(),
            hand_over_due: 0,
            hand_over_pause_ms: HAND_OVER_PAUSE_MIN_MS,
            spare: None,
            blocking: None,
        });
        repair.intact_peers.clone_from(&damage.intact_peers);
        // No successor can win against the log of a leader that blocks every commit.
        let is_blocking = self.blocks_commits(&mut repair);
        let is_intact = |it| damage.intact_peers.contains(&it);
        let is_due =
            self.is_spare(&mut repair.spare, is_intact) || damage.has_stopped_raft || is_blocking;
        let obstacle = match damage {
            Damage {
                has_space: false, ..
            } => Some(RepairStep::WaitingForSpace),
            _ if self.view.chain_silent => Some(RepairStep::WaitingForChain),
            Damage {
                affords_restart: false,
                ..
            } => Some(RepairStep::WaitingForGas),
            _ => None,
        };
        // The turns begin after the obstacle, which may end for several nodes at once.
        let would_count = repair.spare.take_if(|_| obstacle.is_some()).is_some();
        // A node that is about to exit for good must not register again.
        let stays = !self.departure.is_departing()
            && (self.view.member(self.view.me.token)).is_some_and(|it| it.active);
        repair.step = match !is_blocking && self.hand_over_damaged(&mut repair) {
            true => RepairStep::HandingOver,
            false if stays && (is_due || would_count) => obstacle.unwrap_or(RepairStep::Restarting),
            false => RepairStep::WaitingForPeers,
        };
        self.repair = Some(repair);
    }

    /// `None` unless the log has damage that no peer supplies.
    pub fn repair_step(&self) -> Option<RepairStep> {
        self.repair.as_ref().map(|it| it.step)
    }

    /// Whether to write a snapshot from memory. Either no intact voter that is present has what was committed when the
    /// damage was found, or this node has won and cannot commit until it has purged the damage.
    pub fn should_save_state(&self) -> bool {
        let view = &self.view;
        let is_stuck = self.won().is_some() && !self.is_leading();
        self.repair.as_ref().is_some_and(|repair| {
            let holds =
                |it: &Token| repair.intact_peers.contains(it) && repair.found.is_held_by(view, *it);
            view.now - repair.found.at >= notice_ms(view)
                && (is_stuck || !view.all_voters().iter().any(holds))
        })
    }

    /// Returns whether this node leads and has a successor.
    fn hand_over_damaged(&mut self, repair: &mut Repair) -> bool {
        let (view, now) = (&self.view, self.view.now);
        let fits = |&it: &Token| {
            repair.intact_peers.contains(&it)
                && view.may_lead(it)
                && self.leadership.transfer.keeps_up(view, it)
        };
        let successor = view.seats().into_iter().rfind(fits);
        let Some(to) = successor.filter(|_| self.is_leading()) else {
            return false;
        };
        if now >= repair.hand_over_due {
            repair.hand_over_due = now + repair.hand_over_pause_ms;
            repair.hand_over_pause_ms = HAND_OVER_PAUSE_MAX_MS.min(2 * repair.hand_over_pause_ms);
            self.move_leader(to);
        }
        true
    }

    /// Whether this leader commits nothing although every voter is present, because no follower can get past its damaged
    /// entries. While it leads, nobody else could, not even in a recovery. Another voter has what it has committed.
    fn blocks_commits(&self, repair: &mut Repair) -> bool {
        let (view, voters) = (&self.view, self.view.all_voters());
        let now = Progress::of(view);
        let has_voters = voters.iter().all(|it| view.is_present(*it))
            && voters
                .iter()
                .any(|it| repair.intact_peers.contains(it) && now.is_held_by(view, *it));
        repair
            .blocking
            .take_if(|it| !has_voters || it.committed != now.committed);
        // It may be elected again and again meanwhile, because its log is the longest.
        let is_stuck = self.won().is_some() && self.leadership.progress.commit.is_stuck(view);
        has_voters && is_stuck && now.at - repair.blocking.get_or_insert(now).at >= BLOCKING_MAX_MS
    }

    /// Whether the others have had an intact leader and a quorum for a while, and hold what was committed before that.
    /// `spare` keeps the start of that time between calls.
    pub(crate) fn is_spare(
        &self,
        spare: &mut Option<Progress>,
        is_intact: impl Fn(Token) -> bool,
    ) -> bool {
        let (view, me) = (&self.view, self.view.me.token);
        let is_quorum = |counts: &dyn Fn(Token) -> bool| {
            majority(&view.seats(), counts) && view.raft_majority(counts)
        };
        let is_ready = |it| {
            let beat = view.peers.heartbeat(it);
            it != me
                && view.peers.is_alive(it)
                && view.may_elect(it)
                && beat.is_some_and(|it| !it.muted && it.term == view.highest_term())
        };
        let leader = view.leader().filter(|it| is_intact(*it));
        let is_led = leader.is_some_and(|it| is_ready(it) && view.claims_quorum(it));
        if !is_led || self.leader_gone() || !is_quorum(&is_ready) {
            *spare = None;
            return false;
        }
        let since = *spare.get_or_insert(Progress::of(view));
        // Lower ids go first, so that two nodes that have waited for the same event do not both restart.
        let turns = view.seats().range(..me).count() as u64;
        if view.now - since.at < (1 + turns * TURN_NOTICES) * notice_ms(view) {
            return false;
        }
        let is_held = is_quorum(&|it| is_ready(it) && since.is_held_by(view, it));
        *spare = is_held.then_some(since);
        is_held
    }
}

/// Long enough for a heartbeat to arrive, or for its absence to be noticed.
fn notice_ms(view: &View) -> u64 {
    view.fail_ms().max(NOTICE_MIN_MS)
}
