//! Entries, batches and forwarded messages of the sizes that level 2 allows.

use super::{V2, cluster, program, restart, sink, start};
use crate::format::rpc::{REQUEST_LEN_MAX, Request, decode};
use crate::raft::WAITING_BYTES_MAX;
use crate::tests::world::{TIMEOUT, World, start_of};
use crate::tests::{Tally, entry, genesis, large};
use crate::*;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use synod_wire::Token;

const MIB: usize = 1 << 20;

async fn at_level_2() -> World {
    let world = cluster([V2; 3]).await;
    world.raise().await;
    world
}

/// Retries while nothing was written, because a busy machine lets the leader's lease lapse.
async fn write(world: &World, at: u64, len: usize, response_len: usize) -> (u64, String) {
    for _ in 0..20 {
        match sink(world, at)
            .submit(("w".repeat(len), response_len))
            .await
        {
            Err(ProposeError::Unavailable { .. }) => {}
            written => return written.unwrap(),
        }
    }
    panic!("a write of {len} bytes was refused");
}

#[test]
fn a_committed_entry_over_64_kib_is_ignored_at_level_1() {
    let mut state = State::default().with::<Tally>();
    let mut apply = |proposal| {
        let payload = Payload::Normal(entry(0, proposal));
        let applied = state.apply(state.log.applied_index + 1, &payload);
        applied.unwrap().0.map(drop)
    };
    apply(genesis(1 << 20).into());
    let outcome = apply(large(ENTRY_LEN_MAX));
    assert!(matches!(
        outcome,
        Outcome::Rejected(Violation::AboveLevel, _)
    ));
    apply(Proposal::raise(V2));
    assert_eq!(apply(large(ENTRY_LEN_MAX)), Outcome::Applied(()));
}

#[test]
fn an_entry_with_a_table_of_values_needs_level_4() {
    let bytes = entry(0, large(200)).body().to_vec();
    let values = Vec::from_iter(std::iter::once(1..200));
    let listed = Entry::with_values(0, &crate::format::values::Body { bytes, values });
    let mut state = State::default().with::<Tally>();
    let mut apply = |entry| {
        let applied = state.apply(state.log.applied_index + 1, &Payload::Normal(entry));
        applied.unwrap().0.map(drop)
    };
    apply(entry(0, genesis(1 << 20).into()));
    apply(entry(0, Proposal::raise(FeatureLevel::V3)));
    let ignored = Outcome::Rejected(Violation::AboveLevel, listed.clone());
    assert_eq!(apply(listed.clone()), ignored);
    apply(entry(0, Proposal::raise(FeatureLevel::V4)));
    assert_eq!(apply(listed.clone()), Outcome::Applied(()));
    state.level_limit = Some(FeatureLevel::V3);
    assert!(state.validate(&listed).is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_writes_no_entry_above_the_limit_of_its_level_and_kind() {
    let world = cluster([V2; 3]).await;
    let is_refused = async |proposal: Proposal<_>| {
        let proposed = world.propose(1, proposal).await;
        matches!(proposed, Err(ProposeError::Unavailable { why }) if why.contains("bytes"))
    };
    assert!(is_refused(large(ENTRY_LEN_MAX)).await);
    world.raise().await;
    assert!(!is_refused(large(ENTRY_LEN_MAX)).await);
    let mut start = start_of(2, 1);
    if let Control::TermStart { voted_muted, .. } = &mut start {
        *voted_muted = vec![Token(1); ENTRY_LEN_MAX];
    }
    assert!(Entry::parse(entry(0, start.clone().into()).as_bytes()).is_err());
    assert!(is_refused(start.into()).await);
    for token in [1, 2] {
        let command = ("w".repeat(LARGE_ENTRY_LEN_MAX), 0);
        let why = sink(&world, token).submit(command).await.unwrap_err();
        assert!(matches!(&why, ProposeError::Unavailable { why } if why.contains("at most")));
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_writes_are_forwarded_replicated_and_read_back_from_disk() {
    let mut world = at_level_2().await;
    let largest = LARGE_ENTRY_LEN_MAX - 70;
    let dir = world.stop(3).await;
    assert_eq!(
        write(&world, 2, 3 * MIB / 2, 3 * MIB).await.1.len(),
        3 * MIB
    );
    write(&world, 1, largest, 0).await;
    let unanswerable = sink(&world, 2)
        .submit(("w".to_owned(), REQUEST_LEN_MAX))
        .await;
    assert!(
        matches!(unanswerable, Err(ProposeError::Unknown { why }) if why.contains("too large"))
    );
    world.register(3);
    start(&mut world, 3, dir, program(V2)).await;
    restart(&mut world, 2, V2).await;
    for token in [2, 3] {
        let log = sink(&world, token);
        log.wait_applied(world.engine(1).root().0, TIMEOUT)
            .await
            .unwrap();
        assert_eq!(
            log.read_local(|state| state.bytes),
            3 * MIB / 2 + largest + 1
        );
    }
    world.end().await;
}

#[tokio::test]
async fn small_writes_share_entries_of_modest_size() {
    let world = at_level_2().await;
    let longest = Arc::new(AtomicUsize::new(0));
    let seen = Arc::clone(&longest);
    world.tap(move |_, _, request, _| {
        for entry in decode::<Request>(request).unwrap().entries() {
            seen.fetch_max(crate::format::encoded_len(entry), Ordering::Relaxed);
        }
        true
    });
    let writes = join_all((0..1_024).map(|_| write(&world, 1, 1_300, 0))).await;
    let entries: BTreeSet<u64> = writes.into_iter().map(|(index, _)| index).collect();
    assert!(entries.len() <= 12, "{entries:?}");
    let longest = longest.load(Ordering::Relaxed);
    assert!((ENTRY_LEN_MAX..257 << 10).contains(&longest), "{longest}");
    world.end().await;
}

#[tokio::test]
async fn the_bytes_in_a_queue_are_bounded() {
    let world = at_level_2().await;
    let log = sink(&world, 1);
    let submit = || Box::pin(log.submit(("w".repeat(MIB - 8), 0)));
    // The batcher shares this thread, so it takes nothing meanwhile.
    let mut queued: Vec<_> = (0..WAITING_BYTES_MAX / MIB).map(|_| submit()).collect();
    assert!(queued.iter_mut().all(|it| it.now_or_never().is_none()));
    let why = submit().now_or_never().unwrap().unwrap_err();
    assert!(matches!(&why, ProposeError::Unavailable { why } if why.contains("queue is full")));
    drop(queued);
    tokio::task::yield_now().await;
    write(&world, 1, MIB, 0).await;
    world.end().await;
}
