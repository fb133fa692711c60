//! The options that the loop depends on.

use synod_election::RollbackTolerance;
use synod_wire::{ClusterId, Wh};

/// One replica's options.
pub struct Settings {
    /// The election core's timeouts.
    pub timing: synod_election::Settings,
    /// Blocks that must follow a membership change before the log adopts it.
    pub confirmations: u64,
    /// Whether the voters may follow a leader before the contract records it.
    pub fast_elections: bool,
    /// How many stale disks a cold start allows for.
    pub rollback_tolerance: RollbackTolerance,
    /// `None` without an anchor contract.
    pub anchors: Option<AnchorSettings>,
    /// Used only if this replica is the first leader.
    pub genesis: Genesis,
}

/// When anchors are sent and trusted.
#[derive(Clone, Copy, Debug)]
pub struct AnchorSettings {
    /// The time between two anchors of a log that grows.
    pub interval_ms: u64,
    /// The time between two requested anchors, after a burst.
    pub request_interval_ms: u64,
    /// An entry that stays unanchored for this long makes the anchor overdue.
    pub overdue_ms: u64,
    /// Whether writes are refused while the anchor is overdue.
    pub pause: bool,
    /// A reorganisation is not expected to remove an anchor of this age.
    pub final_after_s: u64,
}

/// What the first entry of a log fixes for all replicas.
#[derive(Clone, Copy)]
pub struct Genesis {
    /// The cluster's identifier.
    pub cluster: ClusterId,
    /// What each member is credited once.
    pub initial_credit: Wh,
    /// The bytes of entries between two snapshots.
    pub snapshot_after_bytes: u64,
}
