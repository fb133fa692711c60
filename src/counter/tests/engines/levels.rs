//! Runs a test at the oldest and the newest feature level. Level 1 has neither pipelined appends nor segments.

use crate::virtual_time::in_virtual_time;
use std::thread;
use synod_log::FeatureLevel;

pub const LEVELS: [FeatureLevel; 2] = [FeatureLevel::V1, FeatureLevel::LATEST];

/// Each run has a thread of its own, so that a panic message names the level.
pub fn at_both_levels(test: impl AsyncFn(FeatureLevel) + Sync) {
    let test = &test;
    thread::scope(|scope| {
        for level in LEVELS {
            let run = move || in_virtual_time(test(level));
            let named = thread::Builder::new().name(format!("feature level {level}"));
            named.spawn_scoped(scope, run).unwrap();
        }
    });
}

/// The name of the snapshot file in a log directory.
pub fn snapshot_name(level: FeatureLevel) -> &'static str {
    match level {
        FeatureLevel::V1 => "snapshot",
        _ => "snapshot.v3",
    }
}
