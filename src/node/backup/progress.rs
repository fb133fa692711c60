//! Decides up to which log position a listing has every scheduled backup. A backup is listed only after its upload, so
//! this tracks which uploads may be under way. It does no I/O and reads no wall clock.

use std::time::Duration;
use synod_log::LogState;
use synod_wire::Token;
use tokio::time::Instant;

/// A node that is no longer the leader abandons a backup that has taken this long.
pub(crate) const FORMER_LEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The uploads of former leaders have ended this long after a change of the leader.
const SETTLE_TIME: Duration = Duration::from_secs(45);

/// The contract's term and a log index. Indexes repeat after a rollback, but only in a later term.
pub(crate) type Position = (u64, u64);

/// What a node's applied state says about the leader.
#[derive(Clone, Copy)]
pub(crate) struct Applied {
    pub position: Position,
    pub is_leader: bool,
    /// The entry that began the leader's term or round. `None` if the log has never had another leader.
    leader_change: Option<Position>,
}

impl Applied {
    pub(crate) fn of(log: &LogState, node: Token) -> Self {
        let current = log.term.as_ref();
        Self {
            position: (current.map_or(0, |it| it.term.0), log.applied_index),
            is_leader: current.is_some_and(|it| it.leader == node),
            leader_change: current
                .filter(|_| !log.terms.is_empty() || log.recoveries > 0)
                .map(|it| (it.term.0, it.index)),
        }
    }
}

/// What a node knows about unfinished backups at the start of a listing.
#[derive(Clone, Copy)]
pub(crate) enum Unfinished {
    /// A former leader may be uploading a backup of any position.
    Unknown,
    /// This node is the leader, and no unfinished or future backup is below this position.
    NotBelow(Position),
    /// Another node is the leader, and stores one backup at a time. This node has applied the log up to this position.
    AtLeader(Position),
}

impl Unfinished {
    /// Returns the position below which the listing has every backup.
    pub(crate) fn complete_to(self, listed: &[Position]) -> Position {
        match self {
            Self::Unknown => (0, 0),
            Self::NotBelow(position) => position,
            // A listing is not atomic, so a backup that began during it proves nothing about the one before.
            Self::AtLeader(start) => {
                let earlier = listed.iter().copied().filter(|it| *it < start);
                earlier.max().unwrap_or_default()
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct Progress {
    /// The last change of the leader, and when this node first saw it.
    leader_change: Option<(Position, Instant)>,
    /// The position before this node's first attempt at the backup that is due. A failed upload may still arrive.
    attempted_from: Option<Position>,
}

impl Progress {
    pub(crate) fn observe(&mut self, applied: Applied, now: Instant) {
        if self.leader_change.map(|it| it.0) != applied.leader_change {
            self.leader_change = applied.leader_change.map(|it| (it, now));
        }
    }

    /// Must be called before the backup's state is captured.
    pub(crate) fn begin_backup(&mut self, applied: Applied) {
        self.attempted_from.get_or_insert(applied.position);
    }

    pub(crate) fn end_backup(&mut self) {
        self.attempted_from = None;
    }

    pub(crate) fn unfinished(&mut self, applied: Applied, now: Instant) -> Unfinished {
        self.observe(applied, now);
        if self
            .leader_change
            .is_some_and(|(_, seen)| now < seen + SETTLE_TIME)
        {
            Unfinished::Unknown
        } else if applied.is_leader {
            let attempted_from = self.attempted_from.unwrap_or(applied.position);
            Unfinished::NotBelow(attempted_from.min(applied.position))
        } else {
            Unfinished::AtLeader(applied.position)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LISTED: [Position; 3] = [(2, 900), (2, 10), (1, 700)];

    fn leader(index: u64) -> Applied {
        Applied {
            position: (2, index),
            is_leader: true,
            leader_change: None,
        }
    }

    #[test]
    fn a_leader_vouches_for_everything_before_its_unfinished_backup() {
        let (mut progress, now) = (Progress::default(), Instant::now());
        progress.begin_backup(leader(20));
        progress.begin_backup(leader(30));
        assert_eq!(
            progress.unfinished(leader(40), now).complete_to(&LISTED),
            (2, 20)
        );
        progress.end_backup();
        assert_eq!(
            progress.unfinished(leader(40), now).complete_to(&LISTED),
            (2, 40)
        );
    }

    #[test]
    fn every_node_waits_for_the_uploads_of_former_leaders() {
        for (is_leader, settled) in [(true, (2, 40)), (false, (2, 10))] {
            let (mut progress, mut now) = (Progress::default(), Instant::now());
            // A fast election changes the leader within a term.
            for round in [(2, 5), (2, 30)] {
                let applied = Applied {
                    is_leader,
                    leader_change: Some(round),
                    ..leader(40)
                };
                for expected in [(0, 0), (0, 0), settled] {
                    assert_eq!(
                        progress.unfinished(applied, now).complete_to(&LISTED),
                        expected
                    );
                    now += FORMER_LEADER_TIMEOUT;
                }
            }
        }
    }
}
