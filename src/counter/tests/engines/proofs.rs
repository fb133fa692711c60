//! Every node keeps what a receipt needs after compaction: the leaf of each entry, and the membership history.

use crate::snapshots::{MANY, compacted};
use crate::virtual_time::in_virtual_time;
use crate::world::*;
use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;
use synod_log::{Entry, FeatureLevel, LogState, MembersStep, NoProof, Payload, entry_leaf};
use synod_wire::{Hash, Token};
use tokio::time::Instant;

fn file(world: &World, token: u64) -> PathBuf {
    world.nodes[&token].dir.path().join("leaves")
}

/// The first leaf on this node's disk, if there is one.
fn first_leaf(world: &World, token: u64) -> Option<Hash> {
    let mut leaf = Hash::ZERO;
    let found = std::fs::File::open(file(world, token)).ok()?;
    found.read_exact_at(&mut leaf.0, 0).ok()?;
    Some(leaf)
}

/// Flips a bit of the first leaf on this node's disk. A second call restores it.
fn flip(world: &World, token: u64) {
    let mut leaf = first_leaf(world, token).unwrap();
    leaf.0[0] ^= 1_u8 << token;
    let found = OpenOptions::new().write(true).open(file(world, token));
    found.unwrap().write_all_at(&leaf.0, 0).unwrap();
}

/// The leaf of a control entry. Genesis precedes the first feature level that has salts.
fn leaf(log: &LogState, index: u64, bytes: &[u8]) -> Hash {
    let entry = Entry::parse(bytes).unwrap();
    if log.level == FeatureLevel::V1 || log.log_id == Some(entry.hash()) {
        return entry_leaf(index, bytes);
    }
    let mut salted = LogState {
        level: log.level,
        salt_secret: log.salt_secret,
        ..LogState::default()
    };
    salted.record(index, &Payload::Normal(entry));
    salted.tree.last()
}

/// Waits until this node gives proofs, and checks those of the first entry, each membership and each `TermStart`.
async fn proves(world: &World, token: u64, first: Hash) {
    let engine = world.engine(token);
    let deadline = Instant::now() + TIMEOUT;
    while let Err(why) = engine.prove(1).await {
        assert!(Instant::now() < deadline, "node {token}: {why}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let mut leaves = vec![(1, first)];
    engine.read_local(|state| {
        let log = state.log;
        let member_lists = log.history.entries();
        leaves.extend(member_lists.map(|(index, bytes)| (index, leaf(log, index, bytes))));
    });
    assert_eq!(leaves.len(), 4, "Genesis twice, and two memberships");
    let (size, root) = engine.root();
    for (index, leaf) in leaves {
        let proof = engine.prove(index).await.unwrap();
        let found = (proof.size, proof.root(leaf));
        assert_eq!(found, (size, Some(root)), "entry {index}");
    }
}

#[test]
fn a_member_that_joined_by_snapshot_proves_the_first_entry_and_every_membership() {
    in_virtual_time(async {
        let mut world = compacted().await;
        let first = first_leaf(&world, 1).unwrap();
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(MembersStep::Promoted(Token(4))).await;
        world.agree(MANY).await;
        proves(&world, 4, first).await;
        // Its own entries are compacted too, and then no peer is reachable.
        world.grow(MANY).await;
        world.agree(2 * MANY).await;
        eventually("node 4 lets go of entries that it was sent", || {
            world.engine(4).status().begins > MANY
        })
        .await;
        let dir = world.stop(4).await;
        // Requests to these nodes fail at once. On a cut link, each would wait for its timeout.
        let unreachable = std::mem::take(&mut *world.links.engines.lock().unwrap());
        world.restart(4, dir).await;
        proves(&world, 4, first).await;
        // One bit on its disk flips.
        flip(&world, 4);
        let nothing = world.engine(4).prove(1).await;
        assert_eq!(nothing, Err(NoProof::Missing));
        world.links.engines.lock().unwrap().extend(unreachable);
        world.agree(2 * MANY).await;
        proves(&world, 4, first).await;
        assert_eq!(first_leaf(&world, 4), Some(first));
        world.end().await;
    });
}

#[test]
fn wrong_leaves_are_refused_and_backfill_resumes_after_a_restart() {
    in_virtual_time(async {
        let mut world = compacted().await;
        let first = first_leaf(&world, 1).unwrap();
        [1, 2, 3].iter().for_each(|liar| flip(&world, *liar));
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(MembersStep::Learning(Token(4))).await;
        eventually(
            "node 4 did not believe 2 and 3 and asked the leader",
            || first_leaf(&world, 4) == first_leaf(&world, 1),
        )
        .await;
        assert_eq!(world.engine(4).prove(1).await, Err(NoProof::Missing));
        let dir = world.stop(4).await;
        flip(&world, 3);
        world.restart(4, dir).await;
        world.agree(MANY).await;
        proves(&world, 4, first).await;
        assert_eq!(first_leaf(&world, 4), Some(first));
        world.end().await;
    });
}
