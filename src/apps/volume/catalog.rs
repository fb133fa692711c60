//! How long each object stays in the bucket. A checkpoint stores the catalog after its manifest.

use crate::id::RootId;
use crate::ports::{Backups, History, Position};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How long the bucket keeps what a recovery may have left behind.
pub const HOLD_S: u64 = 30 * 86_400;
/// How long the cluster may keep failing to list its backups before garbage goes anyway. The bucket has a newer root by
/// then, so a deletion can cost a backup its older files, but never the newest ones.
pub const BACKUP_WAIT_S: u64 = 7 * 86_400;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Catalog {
    pub clock: Clock,
    /// The cluster's history and the number of the owner's decisions when the checkpoint began.
    pub history: Option<History>,
    pub decisions: u64,
    /// A position before this checkpoint's commit.
    pub began: Position,
    /// Since when every checkpoint has had garbage that lacked a list of the backups, on the catalog's clock. Any time
    /// in the future means that the last one had none.
    pub unlisted_since_s: u64,
    /// The manifest's packs in the bucket, by number.
    pub packs: BTreeMap<u64, Lifetime>,
    /// All roots but the checkpoint's own.
    pub roots: BTreeMap<RootId, Lifetime>,
    pub scrub: ScrubProgress,
}

/// Counts the seconds that have passed on both guard's clock and the cluster's, so a step of one deletes nothing.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Clock {
    pub elapsed_s: u64,
    /// The last Unix time of guard and of the cluster.
    last_s: Option<(u64, u64)>,
}

impl Clock {
    pub(crate) fn advance(&mut self, guard_s: u64, cluster_s: u64) {
        if let Some((guard, cluster)) = self.last_s.replace((guard_s, cluster_s)) {
            let passed = guard_s
                .saturating_sub(guard)
                .min(cluster_s.saturating_sub(cluster));
            self.elapsed_s = self.elapsed_s.saturating_add(passed);
        }
    }
}

/// A point in the cluster's log. The time is part of the stored format, and decides nothing.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Moment {
    pub position: Position,
    pub time_s: u64,
}

/// Times in seconds are those of the catalog's [`Clock`].
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Lifetime {
    /// No commit before this moment has needed the object.
    pub from: Moment,
    /// Since when no committed checkpoint or snapshot has needed it.
    pub released: Option<(Moment, u64)>,
    pub held_until_s: u64,
}

/// What the collector does with an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// A backup or a hold keeps it, perhaps for weeks.
    Keep,
    /// A later checkpoint should look again.
    Wait,
    /// The cluster does not say which backups need it. It is overdue once it has been garbage for [`BACKUP_WAIT_S`].
    Unlisted {
        is_overdue: bool,
    },
    Delete,
}

impl Lifetime {
    pub(crate) fn since(position: Position) -> Self {
        Self {
            from: Moment {
                position,
                time_s: 0,
            },
            ..Self::default()
        }
    }

    /// `now` must follow the last commit. While its position is unknown it is the maximum, which a later call lowers.
    pub(crate) fn release(&mut self, now: Moment, elapsed_s: u64) {
        let (moment, _) = self.released.get_or_insert((now, elapsed_s));
        moment.position = moment.position.min(now.position);
    }

    /// `recovery_term` is the term of the cluster's last recovery or restore.
    pub(crate) fn fate(
        &self,
        elapsed_s: u64,
        garbage_s: u64,
        backups: &Backups,
        recovery_term: u64,
    ) -> Fate {
        if elapsed_s < self.held_until_s {
            return Fate::Keep;
        }
        let is_old = |(_, since_s): &(Moment, u64)| elapsed_s - since_s >= garbage_s;
        let Some((until, since_s)) = self.released.filter(is_old) else {
            return Fate::Wait;
        };
        let overdue_s = elapsed_s - since_s - garbage_s;
        let (is_complete, retained) = match backups {
            Backups::Unknown => (false, &[][..]),
            Backups::Positions {
                complete_to,
                retained,
                ..
            } => (*complete_to >= until.position, &retained[..]),
        };
        // The cluster never deletes its backups from before a recovery, so they count only for as long as a hold.
        let counts = |it: &&Position| it.term >= recovery_term || overdue_s < HOLD_S;
        let used = self.from.position..=until.position;
        let is_in_backup = retained.iter().filter(counts).any(|it| used.contains(it));
        match (is_complete, is_in_backup) {
            (true, true) => Fate::Keep,
            (true, false) => Fate::Delete,
            (false, _) => Fate::Unlisted {
                is_overdue: !is_in_backup && overdue_s >= BACKUP_WAIT_S,
            },
        }
    }
}

/// How far the scrub has read, by the numbers of packs.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ScrubProgress {
    /// The Unix time at which the round began.
    pub began_s: Option<u64>,
    pub next: u64,
    pub end: u64,
    /// The packs that neither the bucket nor the cache had whole.
    pub lost: BTreeSet<u64>,
}
