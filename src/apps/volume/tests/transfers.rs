//! What the engine asks the bucket to download ahead of its reads.

use crate::lab::{FILE, KIB, Lab, MIB, NO_SNAPSHOTS, follower};
use synod_volume::*;

/// One pack of 32 blocks.
fn stored_file() -> Lab {
    let mut lab = Lab::new(true, 8 * MIB, NO_SNAPSHOTS);
    lab.settings.pack_bytes = MIB;
    lab.restart();
    lab.append(512 * KIB);
    lab.checkpoint();
    lab
}

fn chunks(extents: &[Extent]) -> Vec<(u64, u64)> {
    let ranges = extents.iter().map(|it| &it.range);
    Vec::from_iter(ranges.map(|it| (it.start / CHUNK_BYTES, it.end / CHUNK_BYTES)))
}

#[test]
fn extents_follow_the_file_across_packs() {
    let mut lab = stored_file();
    for block in [3, 10, 11, 12] {
        lab.write(block * BLOCK_BYTES, BLOCK_BYTES).unwrap();
    }
    lab.checkpoint();
    let extents = lab.volume.borrow().read(FILE, 0, u64::MAX).extents();
    assert_eq!(chunks(&extents), [(0, 10), (0, 4), (13, 32)]);
    assert!(extents[0].pack == extents[2].pack && extents[0].pack != extents[1].pack);
}

#[test]
fn a_checkpoint_loads_the_blocks_that_it_completes_in_one_call() {
    let mut lab = stored_file();
    for (block, len) in [(0, 1), (8, 1), (16, BLOCK_BYTES), (24, 1)] {
        lab.write(block * BLOCK_BYTES, len).unwrap();
    }
    lab.platform.get().loads.clear();
    lab.checkpoint();
    let loads = Vec::from_iter(lab.platform.get().loads.iter().map(|it| chunks(it)));
    assert_eq!(loads, [[(0, 1), (8, 9), (24, 25)]]);
    assert_eq!(lab.is_stored(), Ok(true));
}

#[test]
fn a_standby_warms_its_cache_with_each_checkpoint() {
    let mut lab = stored_file();
    let (mut standby, _) = follower(&lab.platform, lab.settings);
    for has_checkpoint in [false, false, true] {
        lab.overwrite(KIB);
        if has_checkpoint {
            lab.checkpoint();
        }
        standby.follow().unwrap();
        assert_eq!(lab.platform.get().warmed, upkeep::newest_packs(&lab.volume));
    }
}
