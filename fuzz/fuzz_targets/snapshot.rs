//! A snapshot of the built-in state machines, for which the target supplies the checksum. Decoding takes bounded memory.
//! An accepted snapshot is refused under another checksum, and its state survives a round trip.

#![no_main]

use libfuzzer_sys::fuzz_target;
use synod_fuzz::sample::{self, SCHEMA, sha256};
use synod_fuzz::{memory::bounded, seed};
use synod_log::format::snapshot::SnapshotError;
use synod_log::{FeatureLevel, fuzz};
use synod_wire::Hash;

fn accepts(input: &[u8]) -> bool {
    let decoded = bounded(input, || SCHEMA.decode(&mut &*input, sha256(input)));
    let Some(decoded) = decoded.ok().filter(|it| fuzz::check_snapshot(it).is_ok()) else {
        return false;
    };
    assert_eq!(decoded.id.len, input.len() as u64);
    let damaged = SCHEMA.decode(&mut &*input, Hash::ZERO);
    assert!(matches!(damaged, Err(SnapshotError::Checksum { .. })));

    let written = sample::snapshot(&decoded.state);
    let again = SCHEMA.decode(&mut &*written, sha256(&written));
    let mut again = again.expect("a node reads its own snapshot").state;
    if again.log.level == FeatureLevel::V1 {
        // At this level, decoding records the snapshot's own length in the schedule.
        again.log.schedule = decoded.state.log.schedule;
    }
    assert_eq!(sample::snapshot(&again), written);
    true
}

fn seeds() -> impl Iterator<Item = Vec<u8>> {
    let levels = (1..=FeatureLevel::LATEST.get()).filter_map(FeatureLevel::new);
    levels.map(|level| sample::snapshot(&sample::state(level).0))
}

fuzz_target!(init: seed(seeds(), accepts), |input: &[u8]| {
    accepts(input);
});
