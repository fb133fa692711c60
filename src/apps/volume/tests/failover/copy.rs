//! One machine, and the guard that runs on it.

use crate::host::Disk;
use std::collections::VecDeque;
use synod_volume::failover::{Effect, Event, Failover};
use synod_volume::recovery::{Claimed, Stall};

/// Each fault lasts until the time in its field.
#[derive(Default)]
pub(super) struct Machine {
    pub disk: Disk,
    pub guard: Option<Guard>,
    pub down_until_ms: u64,
    pub paused_until_ms: u64,
    pub cut_off_until_ms: u64,
    pub stuck_until_ms: u64,
}

pub(super) struct Guard {
    pub process: u64,
    /// It changes at each [`Effect::Cancel`], so that earlier requests get no answer.
    pub generation: u64,
    pub failover: Failover,
    /// The time that the freezer has last received.
    pub runs_until_ms: u64,
    pub is_blocked: bool,
    /// The answers that have arrived, or will at this time.
    pub answers: Vec<(u64, Event)>,
    /// The effects that wait for the storage engine.
    pub work: VecDeque<Effect>,
    pub mounted: Option<Mounted>,
}

pub(super) struct Mounted {
    pub claimed: Claimed,
    /// How many claims had happened with this one.
    pub claim: u64,
    pub version: usize,
    pub stall: Stall,
}

impl Machine {
    pub(super) fn may_run(&self, now_ms: u64) -> bool {
        let guard = self.guard.as_ref();
        guard.is_some_and(|it| now_ms < it.runs_until_ms && !it.is_blocked)
    }
}
