//! Watches the disk, the apply loop and the commit index. A leader that cannot make progress steps down.
//!
//! A leader that has stepped down accepts no writes, and its heartbeats say that it is a candidate. It keeps sending
//! appends, so it resumes without an election if the fault ends first.

use crate::view::{BALLOT_BLOCKS, View};
use synod_wire::{Token, message::Role};

/// Pending work that does not advance for this long is stuck. A busy disk can take a second or two for one fsync.
pub(crate) fn stuck_after_ms(view: &View) -> u64 {
    view.fail_ms().max(3_000)
}

/// Measures how long an index has stood still while work was pending.
#[derive(Default)]
pub(crate) struct Timer {
    index: Option<u64>,
    waited_ms: u64,
}

impl Timer {
    /// `index` is `None` if no work is pending.
    fn observe(&mut self, index: Option<u64>, elapsed_ms: u64) {
        let waits = index.is_some() && index == self.index;
        let waited_ms = self.waited_ms + elapsed_ms;
        (self.index, self.waited_ms) = (index, if waits { waited_ms } else { 0 });
    }

    pub(crate) fn is_stuck(&self, view: &View) -> bool {
        self.waited_ms >= stuck_after_ms(view)
    }
}

#[derive(Default)]
pub(crate) struct Progress {
    pub disk: Timer,
    pub apply: Timer,
    pub commit: Timer,
    /// How long this leader has made no progress without a voter that it must not count.
    restricted: Timer,
    /// How long this leader has paused writes because of a ballot that it signed while it had stepped down.
    paused: Timer,
    /// How long the leader's heartbeats have said that it has stepped down.
    resigned: Timer,
}

impl Progress {
    pub(crate) fn on_tick(&mut self, view: &View, has_promised: bool) {
        // Time in which this process did not run is no fault of its disk or its peers.
        let elapsed_ms = (view.now - view.last_tick).min(2 * view.settings.heartbeat_ms);
        let (durable, applied) = (view.raft.position.index, view.raft.applied);
        let unsynced = (durable < view.raft.appended).then_some(durable);
        let unapplied = (applied < view.raft.committed).then_some(applied);
        let paused = has_promised.then(|| view.highest_term().0);
        self.disk.observe(unsynced, elapsed_ms);
        self.apply.observe(unapplied, elapsed_ms);
        self.commit.observe(pending_commit(view), elapsed_ms);
        self.restricted
            .observe(restricted_progress(view), elapsed_ms);
        self.resigned.observe(resigned_term(view), elapsed_ms);
        self.paused.observe(paused, elapsed_ms);
    }

    pub(crate) fn node_is_stuck(&self, view: &View) -> bool {
        self.disk.is_stuck(view) || self.apply.is_stuck(view)
    }

    pub(crate) fn must_step_down(&self, view: &View) -> bool {
        self.node_is_stuck(view)
            || view.raft.leading && self.commit.is_stuck(view) && others_could_lead(view)
            // Its listed followers may need a Raft snapshot that too few can confirm, and a recording lifts its
            // restriction only with a commit.
            || view.raft.leading && self.restricted.is_stuck(view)
            // `TermStart` names the election's transaction, so a winner that has lost the chain too early cannot write it.
            || view.chain_silent && view.won().is_some() && view.unstarted_term() > view.known_election
            // The leader's ballot for another node keeps it from writing until the ballot expires, even if that
            // election has failed. A new election ends the promise sooner.
            || self.paused.waited_ms >= stuck_after_ms(view) + BALLOT_BLOCKS * view.block_ms()
    }

    /// CheckQuorum, seen from a follower that may still receive the leader's appends.
    pub(crate) fn leader_has_stepped_down(&self, view: &View) -> bool {
        self.resigned.waited_ms >= view.settings.fail_ms && resigned_term(view).is_some()
    }
}

/// The voters that are present but lack committed entries.
pub(crate) fn lagging_voters(view: &View) -> Vec<Token> {
    let committed = leaders_log(view).map_or(0, |(_, committed)| committed);
    let is_follower = |token| Some(token) != view.leader() && view.is_present(token);
    let lags = |token: &Token| is_follower(*token) && view.position_of(*token).index < committed;
    view.all_voters().into_iter().filter(lags).collect()
}

/// The leader's commit index, if it has entries to commit, or if the next entry could not be committed.
fn pending_commit(view: &View) -> Option<u64> {
    let (last, committed) = leaders_log(view)?;
    if last > committed {
        return Some(committed);
    }
    let lagging = lagging_voters(view);
    let could_ack = |it| !lagging.contains(&it) && (view.is_present(it) || !view.is_member(it));
    (!lagging.is_empty() && !view.raft_majority(could_ack)).then_some(committed)
}

/// The last index and the commit index of a leader that has a quorum's acknowledgement.
fn leaders_log(view: &View) -> Option<(u64, u64)> {
    let (leader, raft) = (view.leader()?, &view.raft);
    if leader == view.me.token {
        return (raft.leading || raft.stalled).then_some((raft.appended, raft.committed));
    }
    let (beat, leads) = (view.peers.heartbeat(leader)?, view.claims_quorum(leader));
    leads.then_some((beat.position.index, beat.committed))
}

/// Otherwise stepping down would only cause elections that cannot succeed.
fn others_could_lead(view: &View) -> bool {
    let votes = |it| it != view.me.token && view.is_present(it) && view.peers.is_up_to_date(it);
    view.raft_majority(|it| votes(it) && view.position_of(it).index >= view.raft.committed)
}

/// A number that changes while any follower catches up, if a restricted leader waits for a commit.
fn restricted_progress(view: &View) -> Option<u64> {
    let committed = pending_commit(view).filter(|_| view.could_gain_voter)?;
    let voters = view.all_voters().into_iter();
    let indexes = voters.map(|it| view.position_of(it).index);
    let lagging = indexes.filter(|it| *it < committed);
    Some(lagging.fold(committed, u64::wrapping_add))
}

fn resigned_term(view: &View) -> Option<u64> {
    (view.role_of(view.leader()?)? == Role::Candidate).then(|| view.highest_term().0)
}
