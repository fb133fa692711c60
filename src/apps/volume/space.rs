//! Decides whether an operation fits. Space is reserved when an operation is accepted, so that a sync never fails for
//! lack of it. PostgreSQL, for one, cannot recover from such a failure without a restart.

use crate::item::{BLOCK_BYTES, Key, ROOT, index_bytes};
use crate::ports::Room;
use crate::settings::Settings;
use crate::tree::Size;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// Kept free for the blocks of one operation, the cleaning of one pack, a manifest and a root.
const MARGIN_BYTES: u64 = 512 * KIB;
/// The margin, one operation in the log, and the garbage that is not worth cleaning.
const FIXED_BYTES: u64 = 1280 * KIB;
/// Left for the lease and the application's own keys.
const UNRESERVED_BYTES: u64 = 64 * KIB;
/// Guard holds the log in memory twice.
const LOG_BYTES_MAX: u64 = 96 * MIB;
/// With a bucket. The items of such a volume take about 1 GiB of memory.
const DATA_BYTES_MAX: u64 = 128 << 30;
const INDEX_BYTES_MAX: u64 = 1 << 30;
/// The length of a name that `df -i` assumes.
const NAME_BYTES: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// `ENOSPC`.
    Full,
    /// A commit or a checkpoint will make room. Try again after it.
    Wait,
}

/// For `df`, in bytes of files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub used_bytes: u64,
    pub free_bytes: u64,
    index_bytes: u64,
}

impl Usage {
    /// How much one file can grow without taking the last `spare_bytes`. Each of its blocks takes a part of the index.
    pub fn allocatable_bytes(&self, spare_bytes: u64) -> u64 {
        let entry_bytes = index_bytes(&Key::Block(ROOT, 0), 0);
        // The range may begin and end inside a block.
        let room_bytes = self
            .free_bytes
            .saturating_sub(spare_bytes + 2 * entry_bytes);
        // Without a bucket, a byte of the index takes the space of two bytes of data.
        room_bytes / (BLOCK_BYTES + 2 * entry_bytes) * BLOCK_BYTES
    }

    /// The used and the free part of the index for `df -i`, in empty files. Blocks and attributes share the index, so
    /// they count as used too. New files may not take the last `spare_bytes`.
    pub fn inodes(&self, spare_bytes: u64) -> (u64, u64) {
        let file_bytes = index_bytes(&Key::Inode(ROOT), 0)
            + index_bytes(&Key::Entry(ROOT, Default::default()), NAME_BYTES);
        // Without a bucket, a byte of the index takes the space of two bytes of data.
        let room_bytes = self.free_bytes.saturating_sub(spare_bytes) / 2;
        let free_bytes = room_bytes.min(INDEX_BYTES_MAX.saturating_sub(self.index_bytes));
        (
            self.index_bytes.div_ceil(file_bytes),
            free_bytes / file_bytes,
        )
    }
}

/// A volume's use of its reservation at one moment.
pub(crate) struct Space {
    pub settings: Settings,
    pub room: Room,
    pub size: Size,
    /// Packs in the cluster, and on their way there.
    pub pack_bytes: u64,
    /// The part of them that only snapshots need.
    pub snapshot_bytes: u64,
    /// Records, and the operations that wait for one.
    pub log_bytes: u64,
    /// The blocks that the next checkpoint will write.
    pub dirty_bytes: u64,
    /// What the running checkpoint may still add to the packs in the cluster.
    pub promised_bytes: u64,
}

/// Packs may be a third garbage, and a checkpoint may rewrite the whole index before the old one is deleted.
fn weight_bytes(size: Size) -> u64 {
    2 * size.data_bytes + 4 * size.index_bytes
}

impl Space {
    /// The reservation with which a volume without a bucket can always clean.
    pub(crate) fn need_bytes(&self) -> u64 {
        weight_bytes(self.size) + self.snapshot_bytes + FIXED_BYTES
    }

    fn limit_bytes(&self) -> u64 {
        let available = self.room.available_bytes.saturating_sub(UNRESERVED_BYTES);
        available.max(self.room.reserved_bytes)
    }

    /// All that has been stored or promised.
    fn taken_bytes(&self) -> u64 {
        let next_checkpoint = match self.settings.has_bucket {
            true => 0,
            false => self.dirty_bytes + self.size.index_bytes,
        };
        self.pack_bytes + self.log_bytes + self.promised_bytes + next_checkpoint + MARGIN_BYTES
    }

    /// The reservation to ask for. `extra_bytes` is for an operation that waits.
    pub(crate) fn wanted_bytes(&self, extra_bytes: u64) -> u64 {
        let limit = self.limit_bytes();
        let wanted = match self.settings.has_bucket {
            true => self.pack_bytes + (limit / 2).clamp(FIXED_BYTES, LOG_BYTES_MAX),
            false => self.need_bytes() * 9 / 8 + (limit / 8).min(LOG_BYTES_MAX / 3) + extra_bytes,
        };
        wanted.max(self.taken_bytes()).min(limit)
    }

    /// The reservation of a volume that nobody has mounted.
    pub(crate) fn idle_bytes(&self) -> u64 {
        let least = match self.settings.has_bucket {
            true => self.pack_bytes + FIXED_BYTES,
            false => self.need_bytes(),
        };
        least.max(self.taken_bytes()).min(self.limit_bytes())
    }

    /// Whether the files may grow so much. `Wait` comes with the further reservation that they need.
    pub(crate) fn may_grow(&self, growth: Size) -> Result<(), (Refusal, u64)> {
        let extra = weight_bytes(growth);
        if extra == 0 {
            return Ok(());
        }
        if self.settings.has_bucket {
            let fits = self.size.data_bytes + growth.data_bytes <= DATA_BYTES_MAX
                && self.size.index_bytes + growth.index_bytes <= INDEX_BYTES_MAX;
            return fits.then_some(()).ok_or((Refusal::Full, 0));
        }
        match self.need_bytes() + extra {
            need if need <= self.room.reserved_bytes => Ok(()),
            need if need - self.snapshot_bytes <= self.limit_bytes() => Err((Refusal::Wait, extra)),
            _ => Err((Refusal::Full, 0)),
        }
    }

    /// Whether snapshots have to go before the reservation can cover so much more.
    pub(crate) fn needs_snapshots_space(&self, extra_bytes: u64) -> bool {
        self.need_bytes() + extra_bytes > self.limit_bytes()
    }

    pub(crate) fn has_room_for(&self, log_bytes: u64, growth: Size) -> bool {
        let index_bytes = if self.settings.has_bucket {
            0
        } else {
            growth.index_bytes
        };
        self.taken_bytes() + log_bytes + index_bytes <= self.room.reserved_bytes
    }

    /// Whether the log is so long that operations would soon have to wait.
    pub(crate) fn is_checkpoint_due(&self) -> bool {
        let free = self.room.reserved_bytes;
        let free = free.saturating_sub(self.pack_bytes + MARGIN_BYTES);
        let threshold = self.settings.checkpoint_bytes.min(free / 3);
        let dirty_max = match self.settings.has_bucket {
            true => 2 * self.settings.checkpoint_bytes,
            false => threshold,
        };
        self.log_bytes >= threshold || self.dirty_bytes >= dirty_max
    }

    /// How much live data a checkpoint may copy. Twice its new data outruns the garbage, because a pack is cleaned only
    /// when a third of it is dead.
    pub(crate) fn cleaning_bytes(&self) -> u64 {
        let pack = self.settings.pack_bytes;
        let wanted = 2 * self.dirty_bytes + 4 * pack;
        let free = self.room.reserved_bytes.saturating_sub(self.taken_bytes());
        match self.settings.has_bucket {
            true => wanted,
            false => wanted.min(free / 2 + pack),
        }
    }

    /// What snapshots may take in the cluster. They give way before an operation has to fail.
    pub(crate) fn snapshot_budget_bytes(&self, extra_bytes: u64) -> u64 {
        let files = weight_bytes(self.size) + FIXED_BYTES + extra_bytes;
        self.limit_bytes().saturating_sub(files)
    }

    pub(crate) fn usage(&self) -> Usage {
        let (used_bytes, capacity) = match self.settings.has_bucket {
            true => (self.size.data_bytes, DATA_BYTES_MAX),
            false => (
                weight_bytes(self.size) / 2,
                self.limit_bytes().saturating_sub(FIXED_BYTES) / 2,
            ),
        };
        Usage {
            used_bytes,
            free_bytes: capacity.saturating_sub(used_bytes),
            index_bytes: self.size.index_bytes,
        }
    }
}

/// No operation can allocate more.
pub(crate) const ALLOCATION_BYTES_MAX: u64 = DATA_BYTES_MAX;
