//! Which stored backups the current log continues, and which of those are no longer needed. It does no I/O.

use super::catalog::{LISTED_MAX, Stored, short_id};
use std::collections::BTreeSet;
use synod_log::LogState;

/// A log lists this many earlier terms without a gap. Before them it keeps only recoveries.
const CONSECUTIVE_TERMS: usize = 256;
/// A backup that is dated further ahead was taken with a wrong clock, and must not postpone the next.
const CLOCK_SKEW_MAX_S: u64 = 60;
/// A listing may lack the backups that were begun this long before it.
const UNLISTED_MAX_S: u64 = 30;
const DAY_S: u64 = 86_400;

/// A log since its last recovery.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    log: u64,
    /// Each term with its first index, oldest first.
    terms: Vec<(u64, u64)>,
}

impl History {
    pub(crate) fn of(state: &LogState) -> Self {
        let earlier = &state.terms[state.terms.len().saturating_sub(CONSECUTIVE_TERMS)..];
        let (terms, first) = (earlier.iter().chain(&state.term), state.recovery_term());
        let terms = terms.filter(|it| it.term >= first);
        Self {
            log: state.log_id.map_or(0, short_id),
            terms: terms.map(|it| (it.term.0, it.index)).collect(),
        }
    }

    /// Whether this log is known to have every entry of the backup. A rollback is followed by a new term, which then
    /// starts at or below the index of each backup that has lost writes.
    pub(crate) fn continues(&self, backup: &Stored) -> bool {
        let Some(at) = self.terms.iter().position(|it| it.0 == backup.term) else {
            return false;
        };
        // A fast election lists its term again. Its leader needs a new term before it serves a restarted node.
        let later = self.terms[at..].iter().find(|it| it.0 != backup.term);
        let end = later.map_or(u64::MAX, |it| it.1);
        backup.log == self.log && (self.terms[at].1..end).contains(&backup.index)
    }

    /// The backup from which the schedule counts. `all` is newest first.
    pub(crate) fn last(&self, all: &[Stored], now_s: u64) -> Option<Stored> {
        let is_past = |it: &Stored| it.time_s <= now_s + CLOCK_SKEW_MAX_S;
        all.iter()
            .copied()
            .find(|it| self.continues(it) && is_past(it))
    }

    /// Whether a listing that began at `listed_s` has every backup but those of the last moments. A backup is listed only
    /// once its upload has ended, which can take hours, and an upload can be under way whenever a backup is due.
    pub(crate) fn is_complete(&self, all: &[Stored], listed_s: u64, interval_s: u64) -> bool {
        let is_recent = |last: Stored| listed_s <= last.time_s + interval_s + UNLISTED_MAX_S;
        all.len() < LISTED_MAX && self.last(all, listed_s).is_some_and(is_recent)
    }

    /// What may be deleted now that `verified` has been read back. The newest `keep` backups stay, and the last one of
    /// each of `keep` days. Both are counted, so neither a long outage nor a clock that jumps makes backups expire.
    pub(crate) fn expired(&self, all: &[Stored], verified: &Stored, keep: usize) -> Vec<Stored> {
        if !self.continues(verified) {
            return Vec::new();
        }
        let (mut days, mut expired) = (BTreeSet::from([verified.time_s / DAY_S]), Vec::new());
        let position = |it: &Stored| (it.term, it.index, it.time_s);
        let older = all
            .iter()
            .filter(|it| self.continues(it) && position(it) < position(verified));
        for (newer, backup) in (1..).zip(older) {
            let ends_day = days.len() < keep && days.insert(backup.time_s / DAY_S);
            if newer >= keep && !ends_day {
                expired.push(*backup);
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_log::TermRecord;
    use synod_wire::{Hash, Incarnation, Term, Token};

    const LOG: Hash = Hash([1; 32]);

    /// A log with these terms and first indexes, of which `recovery` began with a recovery.
    fn history(terms: &[(u64, u64)], recovery: Option<u64>) -> History {
        let record = |&(term, index): &(u64, u64)| TermRecord {
            term: Term(term),
            leader: Token(1),
            incarnation: Incarnation(1),
            tx: Hash::ZERO,
            block: 0,
            index,
            anchor: Default::default(),
            voted_muted: Vec::new(),
            recovered: Vec::from_iter((recovery == Some(term)).then_some(Token(1))),
            let_go: None,
            time_ms: 0,
            author: None,
        };
        let mut terms = Vec::from_iter(terms.iter().map(record));
        History::of(&LogState {
            log_id: Some(LOG),
            recoveries: recovery.iter().count() as u64,
            term: terms.pop(),
            terms,
            ..LogState::default()
        })
    }

    fn backup(term: u64, index: u64, time_s: u64) -> Stored {
        Stored {
            term,
            index,
            time_s,
            log: short_id(LOG),
            size_bytes: 1,
        }
    }

    /// Stores each new backup and prunes, as a leader does. Returns what is left, oldest first.
    fn run(history: &History, old: &[Stored], new: impl Iterator<Item = Stored>) -> Vec<Stored> {
        let mut all = BTreeSet::from_iter(old.iter().copied());
        for backup in new {
            all.insert(backup);
            let listed = Vec::from_iter(all.iter().rev().copied());
            for expired in history.expired(&listed, &backup, 3) {
                all.remove(&expired);
            }
        }
        Vec::from_iter(all)
    }

    fn hourly(term: u64, hours: std::ops::Range<u64>) -> impl Iterator<Item = Stored> {
        hours.map(move |hour| backup(term, hour, hour * 3_600))
    }

    fn indexes(all: &[Stored]) -> Vec<u64> {
        all.iter().map(|it| it.index).collect()
    }

    #[test]
    fn a_backup_after_a_fast_election_counts() {
        let history = history(&[(1, 1), (1, 8), (3, 12)], None);
        assert!(history.continues(&backup(1, 9, 0)));
        assert!(!history.continues(&backup(1, 12, 0)));
    }

    #[test]
    fn a_listing_is_incomplete_while_a_backup_may_be_uploading() {
        let (history, interval_s) = (history(&[(1, 1)], None), 3_600);
        let last = Stored {
            term: 1,
            index: 5,
            time_s: 1_000,
            log: short_id(LOG),
            size_bytes: 0,
        };
        let is_complete = |all: &[Stored], at| history.is_complete(all, at, interval_s);
        assert!(is_complete(&[last], 4_630) && !is_complete(&[last], 4_631));
        assert!(!is_complete(&[], 1_000) && !is_complete(&[Stored { log: 0, ..last }], 1_000));
    }

    #[test]
    fn the_newest_backups_and_the_last_of_each_day_stay_across_elections() {
        let new = hourly(1, 1..50).chain(hourly(4, 50..110));
        let left = run(&history(&[(1, 1), (4, 50)], None), &[], new);
        assert_eq!(indexes(&left), [71, 95, 107, 108, 109]);
    }

    #[test]
    fn a_long_outage_expires_only_one_backup() {
        let old = Vec::from_iter(hourly(1, 1..4));
        let left = run(&history(&[(1, 1)], None), &old, hourly(1, 9_000..9_001));
        assert_eq!(indexes(&left), [2, 3, 9_000]);
    }

    #[test]
    fn an_emptied_or_restored_cluster_keeps_all_earlier_backups() {
        let old = Vec::from_iter(hourly(1, 1..10));
        let restored = history(&[(1, 1), (2, 6)], Some(2));
        let emptied = History {
            log: 7,
            terms: vec![(1, 1), (2, 20)],
        };
        for history in [restored, emptied] {
            let log = history.log;
            assert_eq!(history.last(&old, u64::from(u32::MAX)), None);
            let left = run(
                &history,
                &old,
                hourly(2, 20..500).map(|it| Stored { log, ..it }),
            );
            assert!(left.starts_with(&old) && left.len() == old.len() + 5);
        }
    }

    #[test]
    fn backups_with_rolled_back_writes_stay() {
        let old = Vec::from_iter(hourly(1, 1..10).chain(hourly(2, 10..12)));
        let left = run(&history(&[(1, 1), (3, 8)], None), &old, hourly(3, 12..500));
        assert_eq!(indexes(&left), [8, 9, 10, 11, 455, 479, 497, 498, 499]);
    }

    #[test]
    fn a_gap_in_the_list_of_terms_hides_no_rollback() {
        let terms = [(1, 1)].into_iter().chain((500..757).map(|it| (it, it)));
        let history = history(&Vec::from_iter(terms), Some(1));
        assert!(!history.continues(&backup(1, 9, 0)) && history.continues(&backup(500, 500, 0)));
    }

    #[test]
    fn later_names_never_displace_the_verified_backup() {
        let forged = Vec::from_iter(hourly(1, 900..910));
        let left = run(&history(&[(1, 1)], None), &forged, hourly(1, 1..6));
        assert_eq!(indexes(&left[..4]), [3, 4, 5, 900]);
    }

    #[test]
    fn a_backup_from_the_future_does_not_postpone_the_next() {
        let all = [backup(1, 9, 5_000), backup(1, 8, 1_030), backup(1, 7, 900)];
        assert_eq!(history(&[(1, 1)], None).last(&all, 1_000), Some(all[1]));
    }
}
