//! Streams of appends that the test makes up, sent by a real leader. They repeat entries that the follower has.

use super::*;
use crate::tests::world::World;
use crate::tests::{app, id, large, normal};
use futures_util::{FutureExt as _, stream};

const FOLLOWER: Token = Token(2);

fn request(out: &Outbound, prev_log_id: Option<LogId>, entries: Vec<LogEntry>) -> AppendRequest {
    AppendRequest {
        vote: out.store.vote().unwrap(),
        prev_log_id,
        entries,
        leader_commit: None,
    }
}

/// An append of the leader's last entry.
async fn repeat_last(out: &Outbound) -> AppendRequest {
    let last = out.store.last().unwrap().index;
    let mut entries = out.store.entries(last - 1..last + 1).await.unwrap();
    let prev = entries.remove(0).log_id;
    request(out, Some(prev), entries)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_commit_index_is_sent_only_if_no_entry_follows() {
    let world = World::bootstrapped().await;
    let out = &*world.engine(1).0.out;
    for (is_delayed, is_followed, expected) in [(false, true, 3), (true, true, 2), (true, false, 2)]
    {
        out.delays_notice.store(is_delayed, Ordering::Relaxed);
        let mut requests = vec![repeat_last(out).await, request(out, None, Vec::new())];
        if is_followed {
            requests.push(repeat_last(out).await);
        }
        let input = stream::iter(requests).chain(stream::pending());
        let mut pacer = Pacer::default();
        let mut pipeline = Pipeline::new(out, FOLLOWER, &mut pacer, input.boxed());
        world.links.cut.lock().unwrap().insert(FOLLOWER.0);
        while pipeline.window.len() < expected || pipeline.notice.is_some() {
            assert!(pipeline.next().now_or_never().is_none());
            tokio::time::sleep(NOTICE_DELAY).await;
        }
        assert_eq!(pipeline.window.len(), expected);
    }
    world.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn appends_and_bytes_in_flight_are_bounded() {
    let world = World::bootstrapped().await;
    let out = &*world.engine(1).0.out;
    world.links.cut.lock().unwrap().insert(FOLLOWER.0);
    // A new pacer allows 8 KiB.
    for (proposal, expected) in [
        (app::up(1), APPENDS_MAX),
        (large(3_000), 2),
        (large(9_000), 1),
    ] {
        let entry = move || normal(id(1, 0), 0, proposal.clone());
        let input = stream::repeat_with(move || request(out, None, vec![entry()]));
        let mut pacer = Pacer::default();
        let mut pipeline = Pipeline::new(out, FOLLOWER, &mut pacer, input.boxed());
        let sending = tokio::task::unconstrained(pipeline.next());
        assert!(sending.now_or_never().is_none());
        assert_eq!(pipeline.window.len(), expected);
    }
    world.end().await;
}
