//! A host restores an older copy of a node's disk, including the leader's, and restarts the node.

use super::Drive;
use crate::format::rpc::{Request, Response, Rpc, decode};
use crate::tests::world::{Node, TIMEOUT, World, eventually, settings, up};
use crate::{Mute, OpenError, ProposeError, Role};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use synod_wire::Token;
use tempfile::TempDir;

/// Writes between two copies.
const EACH: u64 = 100;

/// Opens a node on this disk, without connecting it.
pub(super) async fn boot(
    world: &World,
    token: u64,
    drive: &Drive,
    mute: Mute,
) -> Result<Node, OpenError> {
    let (fence, post) = world.door(token, mute);
    let dir = TempDir::new().unwrap(); // It stays empty.
    let (files, settings) = (drive.files(Token(token))?, settings(token, dir.path()));
    let engine = World::open_on(files, settings, Arc::clone(&fence), post).await?;
    Ok(Node { dir, fence, engine })
}

/// Starts a node on this disk.
async fn start(world: &mut World, token: u64, drive: &Drive, mute: Mute) {
    let node = boot(world, token, drive, mute).await.unwrap();
    world.enter(token, node);
}

/// Three members with a log, and their disks.
pub(super) async fn bootstrapped() -> (World, BTreeMap<u64, Drive>) {
    let mut world = World::asleep();
    let drives: BTreeMap<u64, Drive> = (1..=3).map(|token| (token, Drive::default())).collect();
    for (token, drive) in &drives {
        start(&mut world, *token, drive, Mute::Unmuted).await;
    }
    world.bootstrap().await;
    (world, drives)
}

/// By default openraft restores a leader whatever its disk lacks, and it compares only ids. The copy is from the same
/// Raft term, so its new entries would have ids that the others already hold.
#[tokio::test(flavor = "multi_thread")]
async fn leader_restarted_with_a_stale_disk_loses_leadership() {
    let (mut world, drives) = bootstrapped().await;
    world.count(20).await;
    world.agree(20).await;
    let older = drives[&1].copy();
    world.count(10).await;
    world.agree(30).await;
    let raft_term = world.engine(1).status().raft_term;
    world.stop(1).await;
    // No node has seen its new registration yet, so every fence and its own disk still name it as leader.
    start(&mut world, 1, &older, Mute::Unmuted).await;
    let engine = world.engine(1);
    let vote = engine.0.out.store.vote();
    let vote = vote.unwrap();
    assert_eq!((vote.term, vote.voted_for), (raft_term, 1));
    assert!(vote.committed, "won");
    assert!(engine.read_local(|s| s.value) <= 20);
    eventually("the engine has read its vote", || {
        engine.status().raft_term == raft_term
    })
    .await;
    assert_ne!(engine.status().role, Role::Leader);
    let refused = world.propose(1, up(1)).await;
    assert!(
        matches!(refused, Err(ProposeError::NotLeader { .. })),
        "{refused:?}"
    );
    world.elect(3).await;
    world.count(5).await;
    world.agree(35).await;
    assert_eq!(world.engine(1).status().fault, None);
    world.end().await;
}

/// Counts the votes that the recovering node was asked for, and those that it granted.
#[derive(Default)]
struct Votes {
    muted: AtomicU64,
    asked: AtomicU64,
    given: AtomicU64,
}

impl Votes {
    fn of(world: &World) -> Arc<Self> {
        let votes = Arc::new(Self::default());
        let counting = Arc::clone(&votes);
        world.tap(move |_, to, request, answer| {
            counting.count(to, request, answer);
            true
        });
        votes
    }

    fn count(&self, to: u64, request: &[u8], answer: Option<&[u8]>) {
        let Some(answer) = answer.filter(|_| to == self.muted.load(Ordering::SeqCst)) else {
            return;
        };
        let request = decode::<Request>(request).unwrap();
        if matches!(request.rpc, Rpc::PreVote(_) | Rpc::Vote(_)) {
            self.asked.fetch_add(1, Ordering::SeqCst);
        }
        if let Ok(Response::Vote(vote)) = decode(answer)
            && vote.vote_granted
        {
            self.given.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// After every hundred writes, the leader and a follower take turns restarting from an older copy of their disk. Some
/// copies predate compaction. A restarted leader is replaced.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_stale_disk_neither_votes_nor_reads_stale_data_and_is_repaired() {
    let (mut world, mut drives) = bootstrapped().await;
    let votes = Votes::of(&world);
    let (mut copies, mut value, mut stale) = (Vec::new(), 0, 0);
    for round in 0..8 {
        let now: BTreeMap<u64, Drive> = drives.iter().map(|(t, d)| (*t, d.copy())).collect();
        copies.push(now);
        world.grow(EACH).await;
        value += EACH;
        world.agree(value).await;
        let leader = world.leader;
        let mut followers = (1..=3).filter(|token| *token != leader);
        let (next, other) = (followers.next().unwrap(), followers.next().unwrap());
        let back = if round % 2 == 0 { leader } else { other };
        let older = copies[round - round % 4][&back].copy();

        world.stop(back).await;
        world.register(back);
        votes.muted.store(back, Ordering::SeqCst);
        start(&mut world, back, &older, Mute::Muted).await;
        drives.insert(back, older);
        if back == leader {
            world.elect(next).await;
        }
        for _ in 0..5 {
            world.count(1).await;
            value += 1;
            let engine = world.engine(back);
            engine.read_barrier(None, TIMEOUT).await.unwrap();
            stale += u64::from(engine.read_local(|s| s.value) < value);
        }
        world.agree(value).await;
        assert_eq!(world.engine(back).status().fault, None, "round {round}");
        votes.muted.store(0, Ordering::SeqCst);
        world.nodes[&back].fence.update(|s| s.mute = Mute::Unmuted);
    }
    let (asked, given) = (&votes.asked, &votes.given);
    assert!(asked.load(Ordering::SeqCst) >= 4, "{asked:?}");
    assert_eq!((stale, given.load(Ordering::SeqCst)), (0, 0));
    let gone = world.engine(world.leader).status().begins;
    assert!(gone > EACH, "old entries went: {gone}");
    world.end().await;
}
