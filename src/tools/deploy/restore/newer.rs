//! Decides whether a restore would discard writes that a newer backup may still hold. It does no I/O.

use crate::file::DEVELOPMENT_CHAIN;
use anyhow::{Result, bail};
use synod_node::backup::Header;
use synod_node::backup::catalog::{Stored, short_id};

const INTERVAL_DEFAULT_S: u64 = 3_600;
/// The time that the upload of a backup may take.
const UPLOAD_S: u64 = 600;
const UPLOAD_IN_DEVELOPMENT_S: u64 = 20;
pub(super) const OVERRIDE: &str =
    "If those writes are lost for good or unwanted, pass --discard-newer-writes";

/// A backup's or an anchor's place in the cluster's history.
#[derive(Clone, Copy)]
pub struct Mark {
    /// The start of the log's id, if it is known.
    pub log: Option<u64>,
    pub index: u64,
    /// Unix seconds.
    pub time_s: u64,
}

impl Mark {
    pub fn of(backup: &Header) -> Self {
        Self {
            log: Some(short_id(backup.log_id)),
            index: backup.index,
            time_s: backup.time_ms / 1_000,
        }
    }

    fn is_of_another_log(self, other: Self) -> bool {
        self.log.zip(other.log).is_some_and(|(a, b)| a != b)
    }

    /// Whether it has entries that `backup` lacks. A later mark with a lower index follows a recovery.
    fn is_beyond(self, backup: Self) -> bool {
        self.index != backup.index || self.is_of_another_log(backup)
    }
}

/// Fails if the anchor is so much later than the backup that the schedule has stored another one. The bucket can hide
/// that one, but not the anchor. `interval_s` is that of the schedule, if it is known.
pub fn check_anchor(
    backup: Mark,
    anchor: Mark,
    interval_s: Option<u64>,
    chain_id: u64,
) -> Result<()> {
    let upload_s = match chain_id {
        DEVELOPMENT_CHAIN => UPLOAD_IN_DEVELOPMENT_S,
        _ => UPLOAD_S,
    };
    let explained_s = interval_s.unwrap_or(INTERVAL_DEFAULT_S) + upload_s;
    let gap_s = anchor.time_s.saturating_sub(backup.time_s);
    if anchor.is_beyond(backup) && gap_s > explained_s {
        bail!(
            "the anchor shows writes from {} after this backup, so a newer backup should exist. Look for it, also among \
             the bucket's earlier versions. {OVERRIDE}",
            span(gap_s)
        );
    }
    if anchor.is_of_another_log(backup) {
        bail!(
            "the anchor belongs to another log than this backup. Restore a backup of that log. {OVERRIDE}"
        );
    }
    Ok(())
}

/// Fails if the bucket's newest backup, whose name is `name`, has writes that this one lacks.
pub(super) fn check_newest(backup: Mark, newest: &Stored, name: &str) -> Result<()> {
    let newest = Mark {
        log: Some(newest.log),
        index: newest.index,
        time_s: newest.time_s,
    };
    // A backup that was saved from a stale disk has a later time, but a lower index.
    let is_longer = newest.index > backup.index && !newest.is_of_another_log(backup);
    if is_longer || newest.time_s > backup.time_s && newest.is_beyond(backup) {
        bail!("the bucket has a newer backup. Pass --restore {name}. {OVERRIDE}");
    }
    Ok(())
}

pub(super) fn span(seconds: u64) -> String {
    match seconds {
        ..120 => format!("{seconds} s"),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKUP: Mark = mark(1, 50, 10_000);

    const fn mark(log: u64, index: u64, time_s: u64) -> Mark {
        let log = Some(log);
        Mark { log, index, time_s }
    }

    #[test]
    fn an_anchor_may_be_later_only_by_what_the_schedule_explains() {
        for (anchor, interval_s, passes) in [
            (mark(1, 40, 9_000), None, true),
            (mark(1, 90, 14_200), None, true),
            (mark(1, 90, 14_201), None, false),
            (mark(1, 90, 14_201), Some(86_400), true),
            (mark(1, 90, 10_661), Some(60), false),
            (mark(1, 50, 99_000), None, true),
            (mark(1, 30, 99_000), None, false),
            (mark(2, 50, 10_000), None, false),
        ] {
            let checked = check_anchor(BACKUP, anchor, interval_s, 8_453);
            assert_eq!(checked.is_ok(), passes, "{checked:?} at {}", anchor.time_s);
        }
    }

    #[test]
    fn a_backup_must_have_the_writes_of_the_buckets_newest() {
        for (log, index, time_s, passes) in [
            (1, 50, 10_000, true),
            (1, 50, 12_000, true),
            (1, 40, 9_000, true),
            (2, 90, 9_000, true),
            (1, 51, 9_000, false),
            (1, 40, 11_000, false),
            (2, 50, 11_000, false),
        ] {
            let newest = Stored {
                term: 1,
                index,
                time_s,
                log,
                size_bytes: 0,
            };
            let checked = check_newest(BACKUP, &newest, "name");
            assert_eq!(checked.is_ok(), passes, "{newest:?}");
        }
    }
}
