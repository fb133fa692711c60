//! Snapshot transfers that are interrupted, damaged or overtaken by newer snapshots.

use crate::format::rpc::{Request, Rpc, decode};
use crate::raft::install::IDLE_MAX;
use crate::snapshot::file::SYNC_BYTES;
use crate::tests::Notes;
use crate::tests::app::application;
use crate::tests::world::{TIMEOUT, World, eventually, state_of};
use crate::util::lock;
use crate::{FeatureLevel, MembersStep, ProposeError, Role};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_wire::Token;
use tokio::time::Instant;

const NEW: u64 = 4;
/// Notes of 60 KB: a snapshot of 4.8 MB.
const NOTES: u64 = 80;

/// What has arrived at the new member.
#[derive(Default)]
struct Link {
    /// The snapshot's index, and the start and end of each chunk.
    chunks: Vec<(u64, u64, u64)>,
    /// No chunk that starts after this offset arrives. Once one ends after it, every answer about the snapshot is lost.
    breaks_at: Option<u64>,
    /// Whether a chunk has left before the previous one was answered.
    is_pipelined: bool,
}

impl Link {
    fn end(&self) -> u64 {
        self.chunks.iter().map(|chunk| chunk.2).max().unwrap_or(0)
    }

    fn is_broken(&self) -> bool {
        self.breaks_at.is_some_and(|at| self.end() > at)
    }

    /// Returns the offset that the transfer had reached.
    fn repair(&mut self) -> u64 {
        let end = self.end();
        *self = Self::default();
        end
    }
}

async fn write_notes(world: &World, count: u64) {
    let notes = world.engine(world.leader).handle::<Notes>();
    let started = Instant::now();
    for key in 0..count {
        while let Err(why) = notes.submit((key, "x".repeat(60_000))).await {
            let is_retried = matches!(why, ProposeError::Unavailable { .. });
            assert!(is_retried && started.elapsed() < TIMEOUT, "{why}");
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

/// Grows the state, and begins to send it to a new member.
async fn begin(world: &mut World, breaks_at: Option<u64>) -> Arc<Mutex<Link>> {
    world.snapshot_after = 1 << 20;
    world.bootstrap().await;
    write_notes(world, NOTES).await;
    let link = Arc::new(Mutex::new(Link {
        breaks_at,
        ..Link::default()
    }));
    let tapped = Arc::clone(&link);
    world.tap(move |_, to, request, answer| {
        if to != NEW {
            return true;
        }
        let Rpc::Snapshot(chunk) = decode::<Request>(request).unwrap().rpc else {
            return true;
        };
        let (mut link, len) = (lock(&tapped), chunk.bytes.len() as u64);
        if answer.is_none() {
            link.is_pipelined |= len > 0 && chunk.offset > link.end();
            return len == 0 || link.breaks_at.is_none_or(|at| chunk.offset <= at);
        }
        if len > 0 {
            let (index, start) = (chunk.about.index, chunk.offset);
            link.chunks.push((index, start, start + len));
        }
        !link.is_broken()
    });
    world.join(NEW).await;
    world.adopt(&[1, 2, 3, NEW]).await;
    world.agree_among_first(3).await;
    eventually("the log is compacted on every voter", || {
        (1..=3).all(|token| world.engine(token).status().begins > 1)
    })
    .await;
    world.follow(MembersStep::Learning(Token(NEW))).await;
    link
}

impl World {
    /// The first nodes have applied the same entries, and have written every snapshot that is due.
    async fn agree_among_first(&self, nodes: u64) {
        let leader = self.engine(self.leader);
        for engine in (1..=nodes).map(|token| self.engine(token)) {
            let is_settled = || engine.with_state(|state| !state.log.schedule.is_due());
            let has_all = || engine.root() == leader.root() && is_settled();
            eventually("the node has every entry", has_all).await;
            engine.0.out.snapshots.idle().await;
        }
    }
}

async fn interrupted() -> (World, Arc<Mutex<Link>>) {
    let mut world = World::new().await;
    let link = begin(&mut world, Some(SYNC_BYTES)).await;
    eventually("the link breaks", || lock(&link).is_broken()).await;
    (world, link)
}

fn partial(world: &World) -> PathBuf {
    world.nodes[&NEW].dir.path().join("snapshot.part")
}

fn flip_a_byte(path: &Path) {
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"y", 1 << 20).unwrap();
}

async fn finish(world: World) {
    world.agree_among_first(NEW).await;
    let notes = |token| {
        let notes = world.engine(token).handle::<Notes>();
        notes.read_local(|state| Notes::clone(state))
    };
    assert!(notes(NEW) == notes(world.leader) && notes(NEW).notes.len() as u64 == NOTES);
    assert_eq!(world.engine(NEW).feature_level(), FeatureLevel::LATEST);
    assert!(!partial(&world).exists());
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn chunks_do_not_wait_for_each_other() {
    let mut world = World::new().await;
    let link = begin(&mut world, None).await;
    world.agree_among_first(NEW).await;
    assert!(lock(&link).is_pipelined);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_continues_after_a_lost_link() {
    let (world, link) = interrupted().await;
    let reached = lock(&link).repair();
    finish(world).await;
    assert_eq!(lock(&link).chunks[0].1, reached);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_continues_a_transfer() {
    let (mut world, link) = interrupted().await;
    world.elect(2).await;
    let reached = lock(&link).repair();
    finish(world).await;
    assert_eq!(lock(&link).chunks[0].1, reached);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_receiver_continues_after_its_synced_bytes() {
    let (mut world, link) = interrupted().await;
    let dir = world.stop(NEW).await;
    world.restart(NEW, dir).await;
    lock(&link).repair();
    finish(world).await;
    assert_eq!(lock(&link).chunks[0].1, SYNC_BYTES);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partial_file_that_the_host_changed_is_received_again() {
    let (mut world, link) = interrupted().await;
    let path = partial(&world);
    let dir = world.stop(NEW).await;
    flip_a_byte(&path);
    world.restart(NEW, dir).await;
    lock(&link).repair();
    finish(world).await;
    assert!(lock(&link).chunks.iter().any(|chunk| chunk.1 == 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_file_is_damaged_repairs_it_and_sends_it_again() {
    let mut world = World::new().await;
    let link = begin(&mut world, Some(0)).await;
    eventually("the link breaks", || lock(&link).is_broken()).await;
    flip_a_byte(&world.engine(1).0.out.snapshots.path());
    lock(&link).repair();
    let is_repaired = || world.engine(1).repaired_in_place().is_some();
    eventually("the leader repairs its file", is_repaired).await;
    eventually("it is installed", || world.engine(NEW).status().applied > 0).await;
    assert_eq!(world.engine(1).status().role, Role::Leader);
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abandoned_partial_file_is_removed() {
    let (mut world, _) = interrupted().await;
    world.stop(1).await;
    let receiver = &world.engine(NEW).0;
    receiver.expire_partial(Instant::now()).await.unwrap();
    assert!(partial(&world).exists());
    let later = Instant::now() + 2 * IDLE_MAX;
    receiver.expire_partial(later).await.unwrap();
    assert!(!partial(&world).exists());
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn one_transfer_suffices_although_the_leader_writes_newer_snapshots() {
    let mut world = World::new().await;
    lock(&world.links.narrow).insert(NEW, Duration::from_micros(16));
    let link = begin(&mut world, None).await;
    eventually("the transfer begins", || lock(&link).end() > 0).await;
    let index = lock(&link).chunks[0].0;
    write_notes(&world, 60).await;
    let snapshots = world.engine(1).0.out.snapshots.subscribe();
    eventually("it is overtaken", || snapshots.borrow().previous > index).await;
    lock(&world.links.narrow).clear();
    eventually("compaction goes on", || {
        world.engine(1).status().begins > snapshots.borrow().previous
    })
    .await;
    finish(world).await;
    assert!(lock(&link).chunks.iter().all(|chunk| chunk.0 == index));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_has_the_current_state_and_leaves_the_schedule_alone() {
    let world = World::bootstrapped().await;
    world.count(3).await;
    let view = world.engine(1).snapshot_view().await.unwrap();
    let before = state_of(world.engine(1));
    world.count(2).await;
    let mut bytes = Vec::new();
    let id = view.write_to(&mut bytes).unwrap();
    let decoded = application()
        .state
        .decode(&mut &bytes[..], id.hash)
        .unwrap();
    assert_eq!((decoded.id, decoded.check()), (id, Ok(())));
    assert_eq!(decoded.state.log, before.0);
    assert_eq!(decoded.state.get::<crate::tests::Tally>().value, 3);
    world.agree(5).await;
    world.end().await;
}
