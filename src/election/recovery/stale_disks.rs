//! Detects stale disks by comparing a restarted peer's log with what its earlier incarnations reported.

use crate::events::{Notice, Outbox};
use crate::view::View;
use std::collections::BTreeMap;
use synod_wire::{Incarnation, LogPosition, Token, message::Heartbeat};

/// What a peer has reported about its log.
#[derive(Clone, Copy, Debug, Default)]
struct Disk {
    incarnation: Incarnation,
    position: LogPosition,
    /// The furthest that an earlier incarnation got. It is kept until the peer votes again, so that a second restart
    /// does not hide a rollback.
    floor: LogPosition,
    /// The first JOIN of this incarnation has been compared with the floor.
    compared: bool,
}

#[derive(Default)]
pub(crate) struct StaleDisks(BTreeMap<Token, Disk>);

impl StaleDisks {
    pub(crate) fn on_heartbeat(&mut self, view: &View, from: Token, beat: &Heartbeat) {
        if let Some(mut disk) = self.current(view, from) {
            disk.position = beat.position;
            if !beat.muted {
                disk.floor = LogPosition::default();
            }
            self.0.insert(from, disk);
        }
    }

    /// Reports a peer that booted with less than it had.
    pub(crate) fn on_join(
        &mut self,
        view: &View,
        token: Token,
        found: LogPosition,
        out: &mut Outbox,
    ) {
        if let Some(mut disk) = self.current(view, token).filter(|disk| !disk.compared) {
            (disk.compared, disk.position) = (true, disk.position.max(found));
            self.0.insert(token, disk);
            if found < disk.floor {
                out.notify(Notice::OlderDisk {
                    token,
                    expected: disk.floor,
                    found,
                });
            }
        }
    }

    /// Whether this peer's log ends before an earlier one of its own.
    pub(crate) fn is_behind(&self, view: &View, token: Token) -> bool {
        matches!(self.current(view, token), Some(disk) if disk.position < disk.floor)
    }

    fn current(&self, view: &View, token: Token) -> Option<Disk> {
        let incarnation = view.member(token)?.incarnation;
        let mut disk = self.0.get(&token).copied().unwrap_or_default();
        if disk.incarnation != incarnation {
            disk.floor = disk.floor.max(std::mem::take(&mut disk.position));
            (disk.incarnation, disk.compared) = (incarnation, false);
        }
        Some(disk)
    }
}
