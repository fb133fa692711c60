//! Several entries in flight, over links that delay, reorder and lose messages.

use super::Notes;
use super::world::{TIMEOUT, World, eventually};
use crate::format::rpc::{AppendResponse, Request, Response, Rpc, decode};
use crate::{Handle, ProposeError};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::{Duration, Instant};
use synod_wire::{Term, Token};
use tempfile::TempDir;

/// The index of the write's entry.
type Written = Result<u64, ProposeError>;

/// The first heartbeats measure the distance, so it is set before the election.
async fn distant() -> World {
    let mut world = World::new().await;
    *world.links.far.lock().unwrap() = Duration::from_millis(50);
    world.snapshot_after = 1 << 30;
    world.bootstrap().await;
    world
}

/// Submits writes with the keys 0, 1, 2… at short intervals and without waiting for responses, until `is_enough`.
async fn submit_until(
    notes: Handle<Notes>,
    is_enough: impl Fn(usize) -> bool,
) -> Vec<BoxFuture<'static, Written>> {
    let (mut writes, began) = (Vec::new(), Instant::now());
    while !is_enough(writes.len()) {
        assert!(began.elapsed() < TIMEOUT, "after {} writes", writes.len());
        // A narrow link lets a short append overtake a long one.
        let text = "w".repeat(if writes.len() % 8 == 0 { 400 } else { 1 });
        let (notes, key) = (notes.clone(), writes.len() as u64);
        let mut write = async move { Ok(notes.submit((key, text)).await?.0) }.boxed();
        let early = tokio::task::unconstrained(&mut write).now_or_never();
        writes.push(early.map_or(write, |written| std::future::ready(written).boxed()));
        tokio::time::sleep(Duration::from_millis(3)).await;
    }
    writes
}

/// Checks that acknowledged writes kept their order, and that every node's state matches every response.
async fn check(world: &World, written: &[Written]) {
    assert!(written.iter().flatten().is_sorted(), "{written:?}");
    let last = world.engine(world.leader).root().0;
    for node in world.nodes.values() {
        let notes: Handle<Notes> = node.engine.handle();
        notes.wait_applied(last, TIMEOUT).await.unwrap();
        for (key, answer) in (0..).zip(written) {
            let is_stored = notes.read_local(|state| state.notes.contains_key(&key));
            let is_unknown = matches!(answer, Err(ProposeError::Unknown { .. }));
            assert!(
                is_unknown || is_stored == answer.is_ok(),
                "{key}: {answer:?}"
            );
        }
        assert_eq!(notes.fault(), None);
    }
}

/// The most appends with entries that were on their way to node 2 at once.
fn watch_window(world: &World) -> Arc<AtomicUsize> {
    let (most, in_flight) = (Arc::new(AtomicUsize::new(0)), AtomicUsize::new(0));
    let seen = Arc::clone(&most);
    world.tap(move |_, to, request, answer| {
        if to == 2 && !decode::<Request>(request).unwrap().entries().is_empty() {
            if answer.is_none() {
                seen.fetch_max(in_flight.fetch_add(1, SeqCst) + 1, SeqCst);
            } else {
                in_flight.store(in_flight.load(SeqCst).saturating_sub(1), SeqCst);
            }
        }
        true
    });
    most
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_follower_gets_concurrent_appends() {
    let world = distant().await;
    let most = watch_window(&world);
    let writes = submit_until(world.engine(1).handle(), |_| most.load(SeqCst) >= 4).await;
    check(&world, &join_all(writes).await).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_keep_their_order_when_appends_overtake_each_other_and_replies_are_lost() {
    let world = distant().await;
    let per_byte = Duration::from_micros(50);
    *world.links.narrow.lock().unwrap() = [(2, per_byte), (3, per_byte)].into();
    let (conflicts, replies) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    let (seen, counted) = (Arc::clone(&conflicts), Arc::clone(&replies));
    world.tap(
        move |_, _, _, answer| match answer.map(decode::<Response>) {
            Some(Ok(Response::Append(reply))) => {
                let is_conflict = matches!(reply, AppendResponse::Conflict);
                seen.fetch_add(usize::from(is_conflict), SeqCst);
                counted.fetch_add(1, SeqCst) % 23 != 22
            }
            _ => true,
        },
    );
    let is_enough = |len| len >= 100 && conflicts.load(SeqCst) >= 5 && replies.load(SeqCst) >= 100;
    let written = join_all(submit_until(world.engine(1).handle(), is_enough).await).await;
    assert!(written.iter().any(Result::is_ok));
    check(&world, &written).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_in_flight_get_truthful_answers_when_the_leader_changes() {
    let mut world = distant().await;
    let (leader, before) = (world.engine(1).clone(), world.engine(1).root().0);
    let is_enough = |_| {
        let status = leader.status();
        if status.applied > before + 3 {
            world.links.cut.lock().unwrap().insert(1);
        }
        status.applied > before + 3 && status.appended > status.applied + 3
    };
    let writes = submit_until(leader.handle(), is_enough).await;
    let synced = |token: &u64| world.engine(*token).status().position;
    // An append that has already left may still arrive.
    let is_quiet = |token| world.engine(token).status().append_age_ms > Some(300);
    eventually("appends end", || is_quiet(2) && is_quiet(3)).await;
    let next = [2, 3].into_iter().max_by_key(synced).unwrap();
    world.elect(next).await;
    world.links.cut.lock().unwrap().clear();
    let written = join_all(writes).await;
    assert!(written.iter().any(Result::is_ok));
    check(&world, &written).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replies_to_appends_in_flight_confirm_no_read_on_a_leader_that_is_cut_off() {
    let world = distant().await;
    let most = watch_window(&world);
    let writes = submit_until(world.engine(1).handle(), |_| most.load(SeqCst) >= 4).await;
    // The replies to earlier appends still arrive, and commit their entries.
    world.links.cut.lock().unwrap().insert(1);
    assert!(world.engine(1).read_barrier(None, TIMEOUT).await.is_err());
    world.links.cut.lock().unwrap().clear();
    check(&world, &join_all(writes).await).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_distant_followers_reads_overlap_and_see_every_earlier_write() {
    let world = distant().await;
    let (most, in_flight) = (Arc::new(AtomicUsize::new(0)), AtomicUsize::new(0));
    let seen = Arc::clone(&most);
    world.tap(move |_, _, request, answer| {
        let request = decode::<Request>(request).unwrap();
        match (&request.rpc, answer) {
            (Rpc::Read, None) => _ = seen.fetch_max(in_flight.fetch_add(1, SeqCst) + 1, SeqCst),
            (Rpc::Read, Some(_)) => _ = in_flight.fetch_sub(1, SeqCst),
            _ => {}
        }
        true
    });
    let writes = submit_until(world.engine(1).handle(), |len| len >= 30);
    let reads = async {
        let (mut reads, began) = (Vec::new(), Instant::now());
        while reads.len() < 60 || most.load(SeqCst) < 4 {
            assert!(began.elapsed() < TIMEOUT, "the reads do not overlap");
            let (applied, follower) = (world.engine(1).root().0, world.engine(2).clone());
            reads.push(tokio::spawn(async move {
                (applied, follower.read_barrier(None, TIMEOUT).await)
            }));
            tokio::time::sleep(Duration::from_millis(3)).await;
        }
        join_all(reads).await
    };
    let (writes, reads) = tokio::join!(writes, reads);
    for (applied, index) in reads.into_iter().map(Result::unwrap) {
        assert!(index.unwrap() >= applied);
    }
    check(&world, &join_all(writes).await).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_append_in_flight_commits_before_every_voter_of_a_cold_start_has_answered() {
    let mut world = distant().await;
    let dir = world.stop(3).await;
    let (leader, before) = (world.engine(1).clone(), world.engine(1).status().appended);
    // A reply of node 3 that is still under way must not count.
    world.name(1);
    leader.require_votes(Term(world.term), [2, 3].map(Token).into());
    let is_enough = |len| world.engine(2).status().appended > before + 3 || len >= 100;
    let writes = submit_until(leader.handle(), is_enough).await;
    let is_synced = || world.engine(2).status().position.index >= leader.status().appended;
    eventually("a majority has the entries", is_synced).await;
    assert_eq!(leader.status().committed, before);
    world.restart(3, dir).await;
    check(&world, &join_all(writes).await).await;
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_loses_its_disk_while_appends_are_in_flight_is_repaired() {
    let mut world = distant().await;
    let most = watch_window(&world);
    let writes = submit_until(world.engine(1).handle(), |_| most.load(SeqCst) >= 4).await;
    world.stop(2).await;
    world.restart(2, TempDir::new().unwrap()).await;
    check(&world, &join_all(writes).await).await;
    world.end().await;
}
