//! A restore refuses bad content, also when the snapshot's checksum is right.

use crate::virtual_time::{in_virtual_time, on_real_threads};
use crate::world::*;
use std::io::ErrorKind;
use synod_log::Log;
use synod_log::format::snapshot::Decoded;
use synod_wire::Hash;
use tempfile::TempDir;

async fn content(log: &Log) -> Vec<u8> {
    let mut content = Vec::new();
    log.backup().await.unwrap().write_to(&mut content).unwrap();
    content
}

fn restore(log: &Log, mut content: &[u8]) -> Result<(), ErrorKind> {
    let parent = TempDir::new().unwrap();
    let dir = parent.path().join("log");
    let restored = on_real_threads(|_| log.restore(&dir, &mut content).map(drop));
    restored.map_err(|why| why.kind())
}

#[test]
fn content_that_ends_early_is_invalid_data() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let log = world.engine(1);
        let content = content(log).await;
        assert_eq!(restore(log, &content), Ok(()));
        for len in [0, 20, 100, content.len() - 20, content.len() - 1] {
            assert_eq!(
                restore(log, &content[..len]),
                Err(ErrorKind::InvalidData),
                "{len} bytes"
            );
        }
        world.end().await;
    });
}

#[test]
fn the_claimed_length_of_a_block_is_not_allocated() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let log = world.engine(1);
        let content = content(log).await;
        let (len, rest) = content.split_first_chunk().unwrap();
        let (hash, rest) = rest.split_first_chunk().unwrap();
        let mut snapshot = &rest[..usize::try_from(u64::from_be_bytes(*len)).unwrap()];
        let decoded = log.with_state(|state| state.decode(&mut snapshot, Hash(*hash)));
        let Decoded {
            header, mut state, ..
        } = decoded.unwrap();
        let manifest = postcard::to_stdvec(&vec![(u64::MAX, Hash::ZERO)]).unwrap();
        state.log.archive = postcard::from_bytes(&manifest).unwrap();
        let mut snapshot = Vec::new();
        let id = state.encode(&header, &mut snapshot).unwrap();
        let content = [&id.len.to_be_bytes()[..], &id.hash.0, &snapshot].concat();
        assert_eq!(restore(log, &content), Err(ErrorKind::InvalidData));
        world.end().await;
    });
}
