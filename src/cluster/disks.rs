//! Detects stale disks by comparing a restarted peer's log with what its earlier incarnations reported.

use crate::{Cluster, Notice};
use synod_wire::message::Heartbeat;
use synod_wire::{Incarnation, LogPosition, Token};

/// What a peer has reported about its log.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct DiskSeen {
    incarnation: Incarnation,
    position: LogPosition,
    /// The furthest that an earlier incarnation got. It is kept until the peer votes again, so that a second restart
    /// does not hide a rollback.
    floor: LogPosition,
    /// The first JOIN of this incarnation has been compared with the floor.
    compared: bool,
}

impl DiskSeen {
    fn of(self, incarnation: Incarnation) -> Self {
        match incarnation == self.incarnation {
            true => self,
            false => Self {
                incarnation,
                floor: self.floor.max(self.position),
                ..Self::default()
            },
        }
    }
}

impl Cluster {
    pub(crate) fn see_disk(&mut self, from: Token, beat: &Heartbeat) {
        let Some(mut seen) = self.disk_of(from) else {
            return;
        };
        seen.position = beat.position;
        if !beat.muted {
            seen.floor = LogPosition::default();
        }
        self.disks.insert(from, seen);
    }

    /// Reports a peer that booted with less than it had. `found` comes from its JOIN.
    pub(crate) fn compare_disk(&mut self, token: Token, found: LogPosition) {
        let Some(mut seen) = self.disk_of(token).filter(|seen| !seen.compared) else {
            return;
        };
        (seen.compared, seen.position) = (true, seen.position.max(found));
        self.disks.insert(token, seen);
        if found < seen.floor {
            self.notice(Notice::OlderDisk {
                token,
                expected: seen.floor,
                found,
            });
        }
    }

    /// Whether this peer is recovering with a log that ends before an earlier one of its own.
    pub(crate) fn has_stale_disk(&self, token: Token) -> bool {
        let is_behind = |seen: DiskSeen| seen.position < seen.floor;
        !self.speaks(token) && self.disk_of(token).is_some_and(is_behind)
    }

    fn disk_of(&self, token: Token) -> Option<DiskSeen> {
        let incarnation = self.chain.as_ref()?.member(token)?.incarnation;
        let seen = self.disks.get(&token).copied().unwrap_or_default();
        Some(seen.of(incarnation))
    }
}
