//! Watches the disk, the apply loop and the commit index. A leader that cannot make progress steps down.
//!
//! A leader that has stepped down accepts no writes, and its heartbeats say that it is a candidate. It keeps sending
//! appends, so it resumes without an election if the fault ends first.

use crate::candidate::BALLOT_BLOCKS;
use crate::mute::most;
use crate::{Cluster, EngineFacts};
use synod_wire::Token;
use synod_wire::message::Role;

/// A leader whose links are stalled stays leader for this long in total, while a majority's heartbeats show that they
/// follow it. At 20 % packet loss TCP is sometimes silent for seconds, and an election would only add to that.
pub(crate) const STALLED_MAX_MS: u64 = 4_000;
/// The total is reset after this long without a stall.
const WELL_MS: u64 = 10_000;
/// Pending work that does not advance for this long, or for the fail time if that is longer, is stuck. A busy disk can
/// take a second or two for one fsync.
const STUCK_AFTER_MIN_MS: u64 = 3_000;

/// Measures how long an index has stood still while work was pending.
#[derive(Clone, Copy, Debug, Default)]
struct Timer {
    index: Option<u64>,
    waited_ms: u64,
}

impl Timer {
    /// `index` is `None` if no work is pending.
    fn observe(&mut self, index: Option<u64>, elapsed_ms: u64) {
        let stands_still = index.is_some() && index == self.index;
        self.waited_ms = match stands_still {
            true => self.waited_ms + elapsed_ms,
            false => 0,
        };
        self.index = index;
    }
}

#[derive(Debug, Default)]
pub(crate) struct Progress {
    disk: Timer,
    apply: Timer,
    commit: Timer,
    /// How long this leader has paused writes for a successor.
    paused: Timer,
    /// How long the leader's heartbeats have said that it has stepped down.
    stepped_down: Timer,
}

impl Cluster {
    /// Takes the facts of a tick. A node whose disk or apply loop is stuck counts as stopped.
    pub(crate) fn watch_progress(&mut self, facts: EngineFacts) {
        self.may_lead_raft = facts.leading || facts.stalled || facts.stopped;
        self.outdated_in = self.outdated_in.filter(|_| self.may_lead_raft);
        self.engine = facts;
        // Time in which this process did not run is no fault of its disk or its peers.
        let elapsed_ms = (self.now - self.ticked).min(2 * self.settings.heartbeat_ms);
        let (durable, applied) = (self.engine.position.index, self.engine.applied);
        let unsynced = (durable < self.engine.appended).then_some(durable);
        let unapplied = (applied < self.engine.committed).then_some(applied);
        let (uncommitted, resigned) = (self.pending_commit(), self.term_of_resigned_leader());
        self.progress.disk.observe(unsynced, elapsed_ms);
        self.progress.apply.observe(unapplied, elapsed_ms);
        self.progress.commit.observe(uncommitted, elapsed_ms);
        self.progress.stepped_down.observe(resigned, elapsed_ms);
        let paused = self.pen_down().then(|| self.highest_term().0);
        self.progress.paused.observe(paused, elapsed_ms);

        let is_stuck = self.disk_is_stuck() || self.apply_is_stuck();
        self.engine.stopped |= is_stuck;
        let is_in_the_way =
            self.engine.leading && self.commit_is_stuck() && self.others_could_lead();
        if is_stuck || is_in_the_way || self.cannot_start_term() || self.successor_is_overdue() {
            (self.engine.leading, self.engine.stalled) = (false, false);
        }
        self.count_stalls();
    }

    pub(crate) fn disk_is_stuck(&self) -> bool {
        self.progress.disk.waited_ms >= self.stuck_after_ms()
    }

    pub(crate) fn apply_is_stuck(&self) -> bool {
        self.progress.apply.waited_ms >= self.stuck_after_ms()
    }

    pub(crate) fn commit_is_stuck(&self) -> bool {
        self.progress.commit.waited_ms >= self.stuck_after_ms()
    }

    /// CheckQuorum, seen from a follower that may still receive the leader's appends.
    pub(crate) fn leader_has_stepped_down(&self) -> bool {
        self.progress.stepped_down.waited_ms >= self.settings.fail_ms
            && self.term_of_resigned_leader().is_some()
    }

    pub(crate) fn stuck_after_ms(&self) -> u64 {
        STUCK_AFTER_MIN_MS.max(self.settings.fail_ms)
    }

    /// The voters that are present but lack committed entries.
    pub(crate) fn lagging_voters(&self) -> Vec<Token> {
        let committed = self.leaders_log().map_or(0, |(_, committed)| committed);
        let lags = |token: &Token| {
            Some(*token) != self.leader()
                && self.is_present(*token)
                && self.position_of(*token).index < committed
        };
        self.all_voters().into_iter().filter(lags).collect()
    }

    /// The leader's commit index, if it has entries to commit, or if the next entry could not be committed.
    fn pending_commit(&self) -> Option<u64> {
        let (last, committed) = self.leaders_log()?;
        if last > committed {
            return Some(committed);
        }
        let lagging = self.lagging_voters();
        let could_acknowledge =
            |token| !lagging.contains(&token) && (self.is_present(token) || !self.is_member(token));
        let sets = &self.engine.voters;
        let is_blocked =
            !lagging.is_empty() && !sets.iter().all(|set| most(set, could_acknowledge));
        is_blocked.then_some(committed)
    }

    /// The last index and the commit index of a leader that has a quorum's acknowledgement.
    fn leaders_log(&self) -> Option<(u64, u64)> {
        let leader = self.leader()?;
        if leader == self.me.token {
            let leads = self.engine.leading || self.engine.stalled;
            return leads.then_some((self.engine.appended, self.engine.committed));
        }
        let beat = self.peers.get(&leader)?;
        let leads = self.claims_its_quorum(leader);
        leads.then_some((beat.position.index, beat.committed))
    }

    /// Otherwise stepping down would only cause elections that cannot succeed.
    fn others_could_lead(&self) -> bool {
        let is_ready = |token| {
            token != self.me.token
                && self.is_present(token)
                && self.speaks(token)
                && self.position_of(token).index >= self.engine.committed
        };
        self.engine.voters.iter().all(|set| most(set, is_ready))
    }

    /// The leader's ballot for another candidate keeps it from writing until the ballot expires, even if that election
    /// has failed. A new election ends the promise sooner.
    fn successor_is_overdue(&self) -> bool {
        self.progress.paused.waited_ms >= self.stuck_after_ms() + BALLOT_BLOCKS * self.block_ms()
    }

    /// `TermStart` names the election's transaction, so a winner that has lost the chain cannot write it.
    fn cannot_start_term(&self) -> bool {
        self.chain_silent && self.won().is_some() && self.elected_in_vain().is_some()
    }

    fn term_of_resigned_leader(&self) -> Option<u64> {
        let beat = self.peers.get(&self.leader()?)?;
        let has_resigned = beat.role == Role::Candidate && beat.term == self.highest_term();
        has_resigned.then_some(beat.term.0)
    }

    fn count_stalls(&mut self) {
        if self.engine.leading {
            let since = *self.acknowledged_since.get_or_insert(self.now);
            if self.now - since >= WELL_MS {
                self.stalled_ms = 0;
            }
            return;
        }
        self.acknowledged_since = None;
        if self.engine.stalled {
            self.stalled_ms += self.now - self.ticked;
        }
    }
}
