//! Storage faults of the simulated Raft engine: a hung fsync, a stalled apply loop and a compacted log.

use crate::engine::{Disk, Engine};
use crate::world::World;
use synod_wire::Token;

/// What hangs, with the number of entries that it had finished. A restart ends the hang.
#[derive(Clone, Copy, Debug)]
pub enum Hang {
    /// The engine still appends in memory and replicates, but it cannot vote or acknowledge a new entry.
    Fsync(usize),
    /// The engine still votes and replicates, but it answers no client.
    Apply(usize),
}

impl Engine {
    pub fn hang_fsync(&mut self) {
        self.hang.get_or_insert(Hang::Fsync(self.disk.log.len()));
    }

    pub fn hang_apply(&mut self) {
        self.hang.get_or_insert(Hang::Apply(self.disk.committed));
    }

    pub fn compact(&mut self) {
        self.disk.compacted = self.applied();
    }

    pub fn can_sync(&self) -> bool {
        !matches!(self.hang, Some(Hang::Fsync(_)))
    }

    pub fn durable(&self) -> usize {
        match self.hang {
            Some(Hang::Fsync(len)) => len,
            Some(Hang::Apply(_)) | None => self.disk.log.len(),
        }
    }

    pub fn applied(&self) -> usize {
        match self.hang {
            Some(Hang::Apply(len)) => len,
            Some(Hang::Fsync(_)) | None => self.disk.committed,
        }
    }

    /// Whether entries are waiting for the hang to end. Until then, a node cannot notice the hang.
    pub fn has_backlog(&self) -> bool {
        self.durable() < self.disk.log.len() || self.applied() < self.disk.committed
    }

    /// The disk after a crash, which loses the entries that were not synced.
    pub fn crash(self) -> Disk {
        let (durable, mut disk) = (self.durable(), self.disk);
        disk.log.truncate(durable);
        disk.committed = disk.committed.min(durable);
        disk
    }
}

impl World {
    /// Whether the follower needs a snapshot that too few other members can confirm. They must overlap every majority.
    pub fn refuses_snapshot(&self, leader: Token, follower: Token) -> bool {
        let compacted = self.nodes[&leader].engine.disk.compacted;
        if self.nodes[&follower].engine.disk.log.len() >= compacted {
            return false;
        }
        let confirms = |token: &&Token| {
            self.is_unmuted(**token)
                && self.contract.is_seated(**token)
                && self.network.has_link(follower, **token)
                && self.nodes[token].engine.disk.committed >= compacted
        };
        let seats = self.contract.view.seated_count;
        (self.nodes.keys().filter(confirms).count() as u64) < seats - seats / 2
    }
}
