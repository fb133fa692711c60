//! Clusters that prune their Merkle leaves: levels, new members, backups and proofs from peers.

use super::world::*;
use crate::format::audit::Finding;
use crate::format::rpc::{Response, decode, encode};
use crate::*;
use futures_util::future::BoxFuture;
use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use synod_wire::Token;
use tempfile::TempDir;

fn allow(world: &World, tokens: &[u64]) {
    for token in tokens {
        world.engine(*token).set_leaf_window(16);
        world.engine(*token).allow_pruning(u64::MAX);
    }
}

async fn grow_until_pruned(world: &World, tokens: &[u64], size: u64) {
    let began = Instant::now();
    while tokens
        .iter()
        .any(|it| world.engine(*it).pruned_leaves() <= size)
    {
        assert!(began.elapsed() < TIMEOUT, "the leaves are not pruned");
        world.grow(20).await;
    }
}

async fn proves_only_kept_entries(log: &Log) {
    assert!(log.prove(log.root().0 - 15).await.is_ok());
    assert_eq!(log.prove(1).await, Err(NoProof::Missing));
    assert!(log.backup().await.unwrap().has_leaves());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pruning_begins_at_level_3_and_a_new_member_fetches_only_the_rest() {
    let mut world = World::bootstrapped_at(FeatureLevel::V2).await;
    allow(&world, &[1, 2, 3]);
    world.grow(600).await;
    eventually("compaction", || world.engine(1).status().begins > 200).await;
    assert!(world.engine(1).prove(1).await.is_ok());
    world.raise().await;
    grow_until_pruned(&world, &[1, 2, 3], 500).await;
    world.join(4).await;
    world.engine(4).set_leaf_window(16);
    world.adopt(&[1, 2, 3, 4]).await;
    world.follow(MembersStep::Promoted(Token(4))).await;
    eventually("the backfill", || world.engine(4).pruned_leaves() > 500).await;
    for node in world.nodes.values() {
        proves_only_kept_entries(&node.engine).await;
        let file = std::fs::metadata(node.dir.path().join("leaves")).unwrap();
        assert!(file.len() < 32 * (node.engine.root().0 - 480));
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_base_beyond_the_anchor_suits_neither_a_new_member_nor_a_backup() {
    let mut world = World::bootstrapped_at(FeatureLevel::V3).await;
    for token in [1, 3] {
        world.engine(token).set_leaf_window(16);
        world.engine(token).allow_pruning(400);
    }
    world.grow(600).await;
    eventually("compaction", || world.engine(1).status().begins > 200).await;
    grow_until_pruned(&world, &[1, 3], 10).await;
    for (anchor, has_leaves) in [(Some(10), false), (Some(400), true), (None, true)] {
        world.engine(1).require_root_at(anchor);
        let backup = world.engine(1).backup().await.unwrap();
        assert_eq!(backup.has_leaves(), has_leaves, "{anchor:?}");
    }
    // Only node 2 has the anchor's leaves, and its base is not the median.
    world.join(4).await;
    world.engine(4).set_leaf_window(16);
    world.engine(4).require_root_at(Some(10));
    world.adopt(&[1, 2, 3, 4]).await;
    world.follow(MembersStep::Promoted(Token(4))).await;
    let began = Instant::now();
    while world.engine(4).prove(11).await.is_err() {
        assert!(began.elapsed() < TIMEOUT, "the anchor's leaves are missing");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pruned_backup_is_restored_with_its_proofs_and_a_damaged_one_is_refused() {
    let world = World::bootstrapped_at(FeatureLevel::V3).await;
    allow(&world, &[1]);
    grow_until_pruned(&world, &[1], 100).await;
    let (log, mut bytes) = (Log::clone(world.engine(1)), Vec::new());
    log.backup().await.unwrap().write_to(&mut bytes).unwrap();
    let (parent, root) = (TempDir::new().unwrap(), log.root());
    let dir = parent.path().join("log");
    let settings = settings(1, &dir);
    let restoring = tokio::task::spawn_blocking(move || {
        let header = 48 + usize::from_be_bytes(*bytes.first_chunk().unwrap());
        assert!(((bytes.len() - header) as u64) < 32 * (root.0 - 80));
        let mut damaged = bytes.clone();
        damaged[header + 9] ^= 1;
        for mut bad in [&damaged[..], &bytes[..header + 4], &bytes[..header + 40]] {
            let refused = log.restore(&dir, &mut bad).err().unwrap();
            assert_eq!(refused.kind(), ErrorKind::InvalidData);
        }
        log.restore(&dir, &mut &bytes[..])?.commit()
    });
    restoring.await.unwrap().unwrap();
    world.end().await;
    let (fence, post) = World::asleep().door(1, Mute::Muted);
    let restored = World::open(settings, fence, post).await.unwrap();
    assert_eq!(restored.root(), root);
    proves_only_kept_entries(&restored).await;
    restored.close().await;
}

/// Changes the proofs that arrive while its flag is set.
struct Forger(Arc<Post>, AtomicBool);

impl Transport for Forger {
    fn call(
        &self,
        to: Token,
        request: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        let (call, forges) = (
            self.0.call(to, request, deadline),
            self.1.load(Ordering::SeqCst),
        );
        Box::pin(async move {
            let mut response = decode(&call.await?).unwrap();
            if let Response::Audit(Finding::Inclusion { path, .. }) = &mut response {
                path[0].0[0] ^= u8::from(forges);
            }
            Ok(encode(&response))
        })
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pruned_root_is_proved_by_a_peer_and_a_forged_proof_gives_none() {
    let mut world = World::bootstrapped_at(FeatureLevel::V3).await;
    let (size, root) = world.engine(1).root();
    allow(&world, &[1, 3]);
    grow_until_pruned(&world, &[1, 3], 100).await;
    let dir = world.stop(3).await;
    let (fence, post) = world.door(3, Mute::Muted);
    fence.set_voter_keys([1, 2, 3].map(|it| (Token(it), key(it).public())).into());
    let forger = Arc::new(Forger(post, true.into()));
    let engine = World::open(settings(3, dir.path()), fence.clone(), forger.clone())
        .await
        .unwrap();
    world.enter(3, Node { dir, fence, engine });
    world.agree(state_of(world.engine(1)).1.value).await;
    assert_eq!(world.engine(3).root_at(size).await, Err(NoProof::Missing));
    forger.1.store(false, Ordering::SeqCst);
    assert_eq!(world.engine(3).root_at(size).await, Ok(root));
    world.end().await;
}
