//! A disk on which every call blocks. The test has one tokio thread, so any wait for the disk on it stops the test.

use super::Drive;
use crate::Mute;
use crate::merkle::leaves::PIECE_LEN;
use crate::tests::world::{Node, TIMEOUT, World, eventually, settings, up};
use crate::util::lock;
use std::sync::mpsc;
use std::time::{Duration, Instant};
use synod_wire::{Term, Token};
use tempfile::TempDir;

/// Three nodes that take no snapshots, led by node 1 on this drive.
async fn led_on(drive: &Drive) -> World {
    let mut world = World::asleep();
    let (dir, (fence, post)) = (TempDir::new().unwrap(), world.door(1, Mute::Unmuted));
    let files = drive.files(Token(1)).unwrap();
    let engine = World::open_on(files, settings(1, dir.path()), fence.clone(), post);
    let engine = engine.await.unwrap();
    world.enter(1, Node { dir, fence, engine });
    for token in [2, 3] {
        let dir = TempDir::new().unwrap();
        world.start(token, dir, Mute::Unmuted).await;
    }
    world.snapshot_after = 1 << 30;
    world.bootstrap().await;
    world
}

#[tokio::test]
async fn a_hung_disk_blocks_no_thread_and_no_status_call() {
    let drive = Drive::default();
    let mut world = led_on(&drive).await;
    // Node 3 will need entries that are only on the leader's disk.
    let behind = world.stop(3).await;
    world.grow(PIECE_LEN - 100).await;
    let ((thaw, thawed), (frozen, is_frozen)) = (mpsc::channel(), mpsc::channel());
    let freezer = std::thread::spawn(move || {
        let _held = lock(&drive.0);
        frozen.send(()).unwrap();
        thawed.recv_timeout(3 * TIMEOUT)
    });
    is_frozen.recv().unwrap();
    world.restart(3, behind).await;

    // Single entries, until the writer's queue is full. They cross the index at which Merkle leaves are stored.
    let (engine, started) = (world.engine(1), Instant::now());
    while engine.entries_unsynced() < 1_025 {
        assert!(started.elapsed() < 2 * TIMEOUT, "{:?}", engine.status());
        engine.propose(up(1), Duration::from_millis(1)).await.ok();
    }
    for _ in 0..20 {
        let written = engine.propose(up(1), Duration::from_millis(1)).await;
        assert!(written.is_err());
    }
    let status = engine.status();
    assert!(status.position.index < PIECE_LEN && status.appended > PIECE_LEN);
    let (index, root) = engine.root();
    assert_eq!(engine.compare(Token(2), index, root), None);
    engine.claim(Some((Term(1), 1)));
    assert_eq!(world.nodes[&1].fence.read(|s| s.term), Term(1));

    thaw.send(()).expect("a call waited for the disk");
    freezer.join().unwrap().unwrap();
    eventually("every node applies the entries", || {
        let mut nodes = world.nodes.values();
        nodes.all(|node| node.engine.status().applied >= status.appended)
    })
    .await;
    world.end().await;
}
