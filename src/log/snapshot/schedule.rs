//! Decides when the next snapshot is due. The schedule is part of the replicated state, so all nodes take their
//! snapshots at the same indexes.

use serde::{Deserialize, Serialize};

/// The overhead of an entry: its hash, its id and its key in the file.
const ENTRY_BYTES: u64 = 64;
/// Lower bound on the snapshot interval, so that the bootstrap node cannot force constant snapshots.
const AFTER_BYTES_MIN: u64 = 1 << 10;
/// A new member triggers a snapshot if this many bytes follow the last one: about 300 trades, or 600 signatures.
const NEWCOMER_BYTES: u64 = 64 << 10;
/// A snapshot of this size takes about a second to write.
const LARGE_BYTES: u64 = 64 << 20;

/// The snapshot interval, and the progress towards the next snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// The interval from Genesis, or 0 before it.
    after_bytes: u64,
    since_bytes: u64,
    /// The size of the newest snapshot: its length in version 2, and the state machines' estimate in version 3.
    written_bytes: u64,
}

impl Schedule {
    /// Counts an entry of `len` bytes.
    pub(crate) fn applied(&mut self, len: u64) {
        self.since_bytes = self.since_bytes.saturating_add(len + ENTRY_BYTES);
    }

    /// The shortest regular interval, in bytes of entries.
    pub fn after_bytes(&self) -> u64 {
        self.after_bytes
    }

    pub(crate) fn set(&mut self, after_bytes: u64) {
        self.after_bytes = after_bytes.max(AFTER_BYTES_MIN);
    }

    /// A token is listed for the first time. A snapshot spares it from checking the signatures in old entries.
    pub(crate) fn newcomer(&mut self) {
        if self.since_bytes >= NEWCOMER_BYTES {
            self.since_bytes = u64::MAX;
        }
    }

    /// Whether the entries since the last snapshot are sooner sent than a new snapshot is written.
    pub(crate) fn has_recent_large_snapshot(&self) -> bool {
        self.written_bytes >= LARGE_BYTES && self.since_bytes < self.written_bytes / 4
    }

    /// Asks for a snapshot right after the current entry.
    pub(crate) fn make_due(&mut self) {
        self.since_bytes = u64::MAX;
    }

    /// As [`Self::make_due`], and asks for all entries up to that snapshot to be erased from the disk.
    pub(crate) fn request_erasure(&mut self) {
        (self.since_bytes, self.written_bytes) = (u64::MAX, u64::MAX);
    }

    pub(crate) fn is_erasure_due(&self) -> bool {
        self.written_bytes == u64::MAX
    }

    /// Frees the disk once the state has shrunk to a quarter of its last snapshot.
    pub(crate) fn follow_size(&mut self, size_bytes: u64) {
        if size_bytes < self.written_bytes / 4 && self.written_bytes - size_bytes > self.after_bytes
        {
            self.request_erasure();
        }
    }

    /// Starts the next interval. This precedes the encoding, so that a restored node has the same schedule.
    pub(crate) fn restart(&mut self) {
        self.since_bytes = 0;
    }

    /// Records the size of the newest snapshot.
    pub fn wrote(&mut self, bytes: u64) {
        self.written_bytes = bytes;
    }

    /// The interval grows with the state, so that snapshots cost no more disk writes than the log.
    pub(crate) fn is_due(&self) -> bool {
        self.after_bytes != 0 && self.since_bytes >= self.after_bytes.max(self.written_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_snapshot_interval_grows_with_the_state() {
        let mut schedule = Schedule::default();
        schedule.applied(1_024);
        assert!(!schedule.is_due(), "nobody has said how often");
        schedule.set(1);
        assert_eq!(
            (schedule.is_due(), schedule.after_bytes()),
            (true, AFTER_BYTES_MIN)
        );
        schedule.wrote(1_100);
        assert!(!schedule.is_due());
        schedule.applied(0);
        assert!(schedule.is_due());
    }

    #[test]
    fn a_large_snapshot_is_recent_for_a_quarter_of_its_size() {
        for (written, since, is_recent) in [(100, 24, true), (100, 25, false), (63, 1, false)] {
            let mut schedule = Schedule::default();
            schedule.wrote(written << 20);
            schedule.applied(since << 20);
            assert_eq!(schedule.has_recent_large_snapshot(), is_recent);
        }
    }

    #[test]
    fn a_new_member_triggers_a_snapshot_unless_the_last_one_is_recent() {
        let mut schedule = Schedule::default();
        schedule.set(8 << 20);
        schedule.wrote(100 << 20);
        schedule.applied(NEWCOMER_BYTES - ENTRY_BYTES - 1);
        schedule.newcomer();
        assert!(
            !schedule.is_due(),
            "a few entries are sooner sent than a state"
        );
        schedule.applied(1);
        assert!(!schedule.is_due(), "nobody came");
        schedule.newcomer();
        assert!(schedule.is_due());
        schedule.restart();
        assert!(!schedule.is_due(), "once");
    }
}
