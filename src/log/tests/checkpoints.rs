//! Co-signing in a cluster of three: who signs what, and how rounds cope with faults.

use super::world::*;
use crate::checkpoints::RECENT_MAX;
use crate::format::rpc::{Request, Response, Rpc, decode, encode};
use crate::*;
use futures_util::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use synod_proof::SignedCheckpoint;
use synod_wire::{Anchor, Hash, Incarnation, Term, Token};

/// For a request that is expected to fail.
const BRIEFLY: Duration = Duration::from_millis(300);

async fn raised() -> World {
    let mut world = World::new().await;
    world.snapshot_after = 8 << 20;
    world.bootstrap().await;
    world
}

/// A checkpoint of everything that the leader has applied.
async fn newest(world: &World, at: u64) -> Arc<SignedCheckpoint> {
    let size = world.engine(world.leader).root().0;
    world.engine(at).checkpoint(size, TIMEOUT).await.unwrap()
}

fn signers(signed: &SignedCheckpoint) -> Vec<u64> {
    let signers = signed.verify().unwrap();
    signers.iter().map(|voter| voter.token.0).collect()
}

/// Sends the request in a term that has long ended.
async fn signs(log: &Log, size: u64) -> bool {
    let as_note = false;
    let request = Request {
        term: Term(0),
        block: 0,
        log_id: None,
        prev_hash: None,
        rpc: Rpc::Sign { size, as_note },
    };
    let (token, incarnation) = (Token(1), Incarnation(1));
    let request = encode(&request);
    let response = log.serve(Peer { token, incarnation }, &request).await;
    match decode::<Response>(&response).unwrap() {
        Response::Signed(_) => true,
        Response::Refused { .. } => false,
        _ => panic!("an unexpected response"),
    }
}

fn is_sign(request: &[u8]) -> bool {
    matches!(decode::<Request>(request).unwrap().rpc, Rpc::Sign { .. })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_skipped_signer_is_made_up_for_by_another_voter() {
    let world = raised().await;
    let (signed, log) = (newest(&world, 1).await, world.engine(1));
    assert_eq!(signers(&signed).len(), 2);
    for skipped in 1..=3 {
        let more = log
            .signed_besides(Arc::clone(&signed), &[Token(skipped)])
            .await;
        let mut others = signers(&more);
        others.retain(|token| *token != skipped);
        assert_eq!((others.len(), more.checkpoint), (2, signed.checkpoint));
    }
    world.end().await;
}

#[tokio::test]
async fn every_node_collects_the_same_checkpoint_from_level_2_on() {
    let world = World::bootstrapped_at(crate::FeatureLevel::V1).await;
    let early = world.engine(1).checkpoint(0, TIMEOUT).await;
    assert_eq!(early, Err(CheckpointError::Level));
    assert!(!signs(world.engine(1), world.engine(1).root().0).await);
    world.raise().await;
    world.count(3).await;
    assert_eq!(world.engine(1).checkpoint_stats().rounds, 0);
    let (state, _) = state_of(world.engine(1));
    for token in 1..=3 {
        let signed = newest(&world, token).await;
        assert_eq!(signers(&signed).len(), 2);
        let it = signed.checkpoint;
        assert_eq!((it.size, it.root), world.engine(1).root());
        assert_eq!((it.cluster, Some(it.log_id)), (CLUSTER, state.log_id));
        assert_eq!(it.time_ms, state.log_time_ms);
        assert_eq!(signed.voters, state.voters());
    }
    world.end().await;
}

#[tokio::test]
async fn concurrent_callers_share_a_round_and_later_ones_reuse_it() {
    let world = raised().await;
    world.count(1).await;
    world.agree(1).await;
    let all = join_all((0..200).map(|_| newest(&world, 1))).await;
    assert!(all.iter().all(|signed| Arc::ptr_eq(signed, &all[0])));
    let later = world.engine(1).checkpoint(0, TIMEOUT).await.unwrap();
    assert!(Arc::ptr_eq(&later, &all[0]));
    let stats = world.engine(1).checkpoint_stats();
    assert_eq!(stats.rounds - stats.failures, 1);
    assert_eq!(stats.size, later.checkpoint.size);
    world.end().await;
}

#[tokio::test]
async fn a_single_write_is_signed_without_a_heartbeat() {
    let mut world = World::asleep();
    for token in 1..=3 {
        let dir = tempfile::TempDir::new().unwrap();
        let (fence, post) = world.door(token, Mute::Unmuted);
        let (heartbeat, lease) = (100 * TIMEOUT, 200 * TIMEOUT);
        let settings = Settings {
            heartbeat,
            lease,
            ..settings(token, dir.path())
        };
        let engine = World::open(settings, Arc::clone(&fence), post)
            .await
            .unwrap();
        world.enter(token, Node { dir, fence, engine });
    }
    world.bootstrap().await;
    for at in 1..=3 {
        world.count(1).await;
        assert_eq!(signers(&*newest(&world, at).await).len(), 2);
    }
    world.end().await;
}

#[tokio::test]
async fn a_silent_voter_delays_no_round_and_gets_one_request_at_a_time() {
    let world = raised().await;
    let asked = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&asked);
    world.tap(move |_, to, request, _| {
        let is_lost = to == 3 && is_sign(request);
        counter.fetch_add(u64::from(is_lost), Ordering::Relaxed);
        !is_lost
    });
    for _ in 0..30 {
        world.count(1).await;
        assert_eq!(signers(&*newest(&world, 1).await), [1, 2]);
    }
    assert!(asked.load(Ordering::Relaxed) < 30);
    world.end().await;
}

#[tokio::test]
async fn a_voter_signs_only_recent_entries_that_it_has_applied() {
    let world = raised().await;
    let first = world.engine(1).root().0;
    assert!(signs(world.engine(2), first).await);
    assert!(!signs(world.engine(2), first + 1).await);
    assert!(!signs(world.engine(2), u64::MAX).await);
    world.grow(RECENT_MAX as u64).await;
    world.agree(RECENT_MAX as u64).await;
    assert!(!signs(world.engine(2), first).await);
    assert!(signs(world.engine(2), first + 1).await);
    world.end().await;
}

#[tokio::test]
async fn a_node_far_behind_gets_a_checkpoint_once_it_catches_up() {
    let world = raised().await;
    world.tap(|_, to, _, _| to != 3);
    world.grow(RECENT_MAX as u64 + 1).await;
    world
        .engine(2)
        .wait_applied(world.engine(1).root().0, TIMEOUT)
        .await
        .unwrap();
    let behind = world.engine(3);
    let heal = async {
        eventually("a round fails", || behind.checkpoint_stats().failures > 0).await;
        world.tap(|_, _, _, _| true);
    };
    let (signed, ()) = tokio::join!(behind.checkpoint(0, TIMEOUT), heal);
    assert_eq!(signers(&signed.unwrap()).len(), 2);
    world.end().await;
}

#[tokio::test]
async fn a_session_that_the_log_does_not_list_neither_signs_nor_counts() {
    let mut world = raised().await;
    drop(world.stop(3).await);
    let dir = world.stop(2).await;
    let (fence, post) = world.door(2, Mute::Muted);
    let engine = World::open(settings(2, dir.path()), Arc::clone(&fence), post);
    let engine = engine.await.unwrap();
    engine.sign_with(Arc::new(key(9)), &[9; 32]);
    world.enter(2, Node { dir, fence, engine });
    let size = world.engine(1).root().0;
    world.engine(2).wait_applied(size, TIMEOUT).await.unwrap();
    assert!(!signs(world.engine(2), size).await);
    let refused = world.engine(1).checkpoint(size, BRIEFLY).await;
    assert!(matches!(refused, Err(CheckpointError::Unavailable(_))));
    world.end().await;
}

#[tokio::test]
async fn a_signature_of_another_checkpoint_does_not_count() {
    let mut world = raised().await;
    world.count(1).await;
    world.agree(1).await;
    let size = world.engine(1).root().0;
    // Another log with the same keys and the same size answers for both followers.
    let other = raised().await;
    other.count(1).await;
    other.agree(1).await;
    for token in [2, 3] {
        drop(world.stop(token).await);
        let engine = other.engine(token).clone();
        world.links.engines.lock().unwrap().insert(token, engine);
    }
    assert!(signs(other.engine(2), size).await);
    let refused = world.engine(1).checkpoint(size, BRIEFLY).await;
    assert!(matches!(refused, Err(CheckpointError::Unavailable(_))));
    world.end().await;
    other.end().await;
}

#[tokio::test]
async fn a_node_that_has_diverged_or_closed_signs_nothing() {
    let mut world = raised().await;
    let (size, log) = (world.engine(1).root().0, world.engine(3));
    assert!(signs(log, size).await);
    for from in [1, 2] {
        log.compare(Token(from), size, Hash([7; 32]));
    }
    assert!(log.fault().is_some() && !signs(log, size).await);
    assert_eq!(signers(&*newest(&world, 1).await), [1, 2]);
    let closed = world.engine(2).clone();
    drop(world.stop(2).await);
    assert!(!signs(&closed, size).await);
    world.end().await;
}

#[tokio::test]
async fn a_leader_that_was_replaced_gets_its_last_checkpoint() {
    let world = raised().await;
    world.count(1).await;
    world.agree(1).await;
    world.engine(1).claim(None);
    world.engine(1).resign().await.unwrap();
    for token in [2, 3] {
        let fence = &world.nodes[&token].fence;
        fence.update(|state| (state.term, state.leader) = (Term(9), Some(Token(2))));
    }
    assert_eq!(signers(&*newest(&world, 1).await).len(), 2);
    world.end().await;
}

#[tokio::test]
async fn a_recovery_or_new_voters_end_the_reuse_of_a_checkpoint() {
    let mut world = raised().await;
    let before = newest(&world, 1).await.checkpoint;
    world.name(1);
    let mut start = start_of(world.term, 1);
    if let Control::TermStart { recovery, .. } = &mut start {
        let (by, let_go) = (vec![Token(1)], Anchor::default());
        *recovery = Some(Recovery { by, let_go });
    }
    world.propose(1, start).await.unwrap();
    let after = world.engine(1).checkpoint(0, TIMEOUT).await.unwrap();
    let after = after.checkpoint;
    assert_eq!((before.recoveries, before.recovery_term), (0, Term(0)));
    assert_eq!((after.recoveries, after.recovery_term), (1, Term(2)));
    assert_ne!(before.origin(), after.origin());
    world.adopt(&[1, 3]).await;
    let signed = world.engine(1).checkpoint(0, TIMEOUT).await.unwrap();
    assert_eq!((signed.voters.len(), signers(&signed)), (2, vec![1, 3]));
    world.end().await;
}

#[tokio::test]
async fn callers_cannot_force_more_than_one_note_a_second() {
    let world = raised().await;
    let (log, began) = (world.engine(2), std::time::Instant::now());
    for _ in 0..30 {
        world.count(1).await;
        let note = log.checkpoint_note(TIMEOUT).await.unwrap();
        let signers = note.signed.verify().unwrap();
        assert_eq!(signers.len(), note.signatures.len());
        for (voter, (token, signature)) in signers.iter().zip(&note.signatures) {
            assert_eq!(voter.token, *token);
            assert!(signature.verify(&note.signed.checkpoint, &voter.session));
        }
    }
    assert!(log.checkpoint_stats().rounds <= began.elapsed().as_secs() + 1);
    world.end().await;
}

#[tokio::test]
async fn a_node_signs_nothing_while_its_log_contradicts_the_anchor() {
    let world = raised().await;
    let size = world.engine(1).root().0;
    assert!(signs(world.engine(2), size).await);
    for token in [1, 2] {
        world.nodes[&token].fence.set_anchor_conflict(true);
    }
    assert!(!signs(world.engine(2), size).await);
    let refused = world.engine(1).checkpoint(size, BRIEFLY).await;
    assert!(matches!(refused, Err(CheckpointError::Unavailable(_))));
    assert!(world.engine(1).checkpoint_note(TIMEOUT).await.is_err());
    world.nodes[&2].fence.set_anchor_conflict(false);
    assert_eq!(signers(&*newest(&world, 1).await), [2, 3]);
    world.end().await;
}
