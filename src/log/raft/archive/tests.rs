//! The archive in a cluster: new members, and files that the host has changed.

use crate::tests::world::{World, eventually};
use crate::tests::{ARCHIVED, Notes};
use crate::{ArchiveError, MembersStep};
use std::path::PathBuf;
use synod_wire::Token;

const BLOCKS: u64 = 12;

/// Longer than the first chunk of a transfer.
fn text(number: u64) -> String {
    format!("block {number:03};").repeat(1_000)
}

fn file(world: &World, token: u64) -> PathBuf {
    world.nodes[&token].dir.path().join("archive")
}

/// Half of the blocks are from before the level rose. Snapshots have replaced the entries of all.
async fn archived() -> World {
    let world = World::bootstrapped_at(crate::FeatureLevel::V1).await;
    for number in 0..BLOCKS {
        if number == BLOCKS / 2 {
            assert!(!file(&world, 1).exists(), "level 1 has no archive");
            world.raise().await;
        }
        let notes = world.engine(1).handle::<Notes>();
        notes
            .submit((ARCHIVED + number, text(number)))
            .await
            .unwrap();
    }
    let (last, _) = world.engine(1).root();
    while (1..=3).any(|token| world.engine(token).status().begins <= last) {
        world.grow(500).await;
    }
    world
}

async fn has_everything(world: &World, token: u64) {
    let log = world.engine(token);
    let whole: String = (0..BLOCKS).map(text).collect();
    eventually("the archive is complete", || {
        let status = log.archive_status();
        let on_disk = std::fs::read(file(world, token)).unwrap_or_default();
        (status.blocks, status.missing) == (BLOCKS, 0) && on_disk == whole.as_bytes()
    })
    .await;
    for number in 0..BLOCKS {
        assert_eq!(
            *log.read_block(number).await.unwrap(),
            text(number).as_bytes()
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_fetches_each_block_from_a_member_that_has_it() {
    let mut world = archived().await;
    // No follower has a valid copy of the later blocks.
    std::fs::write(file(&world, 2), text(0)).unwrap();
    std::fs::write(file(&world, 3), text(1).repeat(20)).unwrap();
    world.join(4).await;
    world.adopt(&[1, 2, 3, 4]).await;
    world.follow(MembersStep::Promoted(Token(4))).await;
    has_everything(&world, 4).await;
    assert_eq!(world.engine(4).archive_status().damaged, 0);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_changed_block_is_never_served_and_is_fetched_again() {
    let world = archived().await;
    has_everything(&world, 2).await;
    world.links.cut.lock().unwrap().insert(2);
    let swapped = (0..BLOCKS).map(|number| text(if number == 3 { 4 } else { number }));
    std::fs::write(file(&world, 2), swapped.collect::<String>()).unwrap();
    let log = world.engine(2);
    assert_eq!(log.read_block(3).await, Err(ArchiveError::Missing(3)));
    assert!(log.read_block(4).await.is_ok());
    let status = log.archive_status();
    assert_eq!((status.missing, status.damaged), (1, 1));
    world.links.cut.lock().unwrap().clear();
    has_everything(&world, 2).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_finds_a_truncated_or_deleted_file_without_any_reader() {
    let mut world = archived().await;
    for kept in [Some(5), None] {
        let path = file(&world, 3);
        let dir = world.stop(3).await;
        match kept {
            Some(kept) => std::fs::write(path, (0..kept).map(text).collect::<String>() + "bl"),
            None => std::fs::remove_file(path),
        }
        .unwrap();
        world.restart(3, dir).await;
        has_everything(&world, 3).await;
        let damaged = world.engine(3).archive_status().damaged;
        assert_eq!(damaged, BLOCKS - kept.unwrap_or(0));
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_keeps_blocks_in_memory_and_holds_back_the_snapshot() {
    let world = World::bootstrapped().await;
    let (log, path) = (world.engine(1), file(&world, 1));
    std::os::unix::fs::symlink("/dev/full", &path).unwrap();
    for number in 0..BLOCKS {
        let (notes, note) = (log.handle::<Notes>(), (ARCHIVED + number, text(number)));
        let (index, _) = notes.submit(note).await.unwrap();
        assert_eq!(
            *log.read_block(number).await.unwrap(),
            text(number).as_bytes()
        );
        if number == 0 {
            world.grow(1_000).await;
            let snapshots = &log.0.out.snapshots;
            snapshots.idle().await;
            assert!(
                snapshots
                    .last()
                    .is_none_or(|(last, _)| last.index + 1 < index)
            );
        }
    }
    std::fs::remove_file(path).unwrap();
    has_everything(&world, 1).await;
    world.end().await;
}
