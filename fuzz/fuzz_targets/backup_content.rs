//! The decrypted content of a backup. The input is a snapshot, [`SEPARATOR`], and the blocks and leaves. The target
//! supplies the snapshot's length and checksum. A restore takes bounded memory. It either reports `InvalidData` and
//! leaves no files, or builds a directory that a node can open.

#![no_main]

use libfuzzer_sys::fuzz_target;
use std::io::ErrorKind;
use std::sync::LazyLock;
use synod_fuzz::sample::{self, CLUSTER, LEADER, SCHEMA, sha256};
use synod_fuzz::{memory::bounded, seed};
use synod_log::{FeatureLevel, Files, RESTORED_MARKER, fuzz};
use tempfile::TempDir;
use tokio::runtime::Runtime;

const SEPARATOR: &[u8] = b"<end>";

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().expect("a runtime starts"));

fn accepts(input: &[u8]) -> bool {
    let Some(len) = input
        .windows(SEPARATOR.len())
        .position(|it| it == SEPARATOR)
    else {
        return false;
    };
    let (snapshot, rest) = (&input[..len], &input[len + SEPARATOR.len()..]);
    let content = [
        &(len as u64).to_be_bytes()[..],
        &sha256(snapshot).0,
        snapshot,
        rest,
    ]
    .concat();
    // On a disk, the syncs would take most of the time.
    let parent = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new());
    let parent = parent.expect("there is a temporary directory");
    let (dir, _context) = (parent.path().join("log"), RUNTIME.enter());
    match bounded(input, || {
        fuzz::restore(&dir, CLUSTER, LEADER, &SCHEMA, &content)
    }) {
        Ok(restored) => restored.commit().expect("the directory is renamed"),
        Err(why) => {
            assert_eq!(why.kind(), ErrorKind::InvalidData, "{why}");
            std::fs::remove_dir(parent.path()).expect("no files are left");
            return false;
        }
    }
    let opening = Files::open(
        dir.clone(),
        CLUSTER,
        LEADER,
        synod_fuzz::sample::application(),
    );
    RUNTIME.block_on(opening).expect("a restored log opens");
    assert!(dir.join(RESTORED_MARKER).exists());
    true
}

fn seeds() -> [Vec<u8>; 2] {
    [
        (FeatureLevel::V1, vec![]),
        (FeatureLevel::LATEST, vec![[7; 16], [8; 16]]),
    ]
    .map(|(level, blocks)| {
        let (mut state, leaves) = sample::state(level);
        for block in &blocks {
            fuzz::archive(&mut state, block);
        }
        let mut input = [&sample::snapshot(&state), SEPARATOR, blocks.as_flattened()].concat();
        input.extend((leaves.len() as u64).to_be_bytes());
        input.extend(leaves.iter().flat_map(|leaf| leaf.0));
        input.extend(0_u64.to_be_bytes());
        input
    })
}

fuzz_target!(init: seed(seeds(), accepts), |input: &[u8]| {
    accepts(input);
});
