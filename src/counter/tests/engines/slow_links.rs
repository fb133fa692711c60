//! Distant members and narrow links, with the default heartbeat and lease.

use crate::SNAPSHOT_FILE;
use crate::virtual_time::in_virtual_time;
use crate::world::*;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use synod_counter::{Add, Command, WriteKey};
use synod_log::{MembersStep, Mute, Proposal};
use synod_wire::{Address, Token};

/// Longer than the lease.
const ROUND_TRIP: Duration = Duration::from_millis(400);
/// Enough that a new member gets a snapshot, which takes more than a second at 1 Mbit/s.
const INCREMENTS: u64 = 5_000;
/// 1 Mbit/s.
const PER_BYTE: Duration = Duration::from_micros(8);

#[test]
fn distant_members_bootstrap_write_read_grow_and_fail_over() {
    in_virtual_time(async {
        let mut world = World::new().await;
        *world.links.far.lock().unwrap() = ROUND_TRIP;
        world.bootstrap().await;
        world.count(2).await;
        for token in [1, 2] {
            world
                .engine(token)
                .read_barrier(None, TIMEOUT)
                .await
                .unwrap();
            assert_eq!(world.engine(token).read_local(|s| s.value), 2);
        }
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(MembersStep::Steady).await;
        assert_eq!(world.voters(1), [1, 2, 3, 4]);
        world.seated.insert(Token(4));
        world.nodes[&4].fence.update(|s| s.mute = Mute::Unmuted);
        world.stop(1).await;
        world.elect(2).await;
        world.count(1).await;
        world.agree(3).await;
        world.end().await;
    });
}

#[test]
fn a_distant_leader_that_is_cut_off_confirms_no_read_while_its_lease_runs() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        *world.links.far.lock().unwrap() = ROUND_TRIP;
        world.count(2).await;
        // Replies to earlier heartbeats are still in flight, and they do arrive.
        world.links.cut.lock().unwrap().insert(1);
        assert!(world.engine(1).read_barrier(None, TIMEOUT).await.is_err());
        world.end().await;
    });
}

#[test]
fn a_backlog_crosses_a_narrow_link_in_small_requests() {
    in_virtual_time(async {
        let mut world = World::new().await;
        world.snapshot_after = 1 << 30;
        world.bootstrap().await;
        let dir = world.stop(3).await;
        // 256 entries, which openraft offers at once, take several seconds on this link.
        // Keys make them large, and cheap to apply: only the first entry counts.
        let keyed = |byte| Add {
            count: 1,
            key: Some(WriteKey([byte; 16])),
        };
        let (leader, adds) = (Address([1; 20]), Vec::from_iter((0..112).map(keyed)));
        let bodies = vec![Proposal::Command(Command::Increment { leader, adds }); 256];
        for done in world.engine(1).propose_in_order(bodies, TIMEOUT).await {
            done.unwrap();
        }
        world.links.narrow.lock().unwrap().insert(3, PER_BYTE);
        world.restart(3, dir).await;
        world.agree(112).await;
        world.end().await;
    });
}

#[test]
fn a_snapshot_crosses_a_narrow_link_in_small_chunks_and_resumes_after_a_lost_reply() {
    in_virtual_time(async {
        let mut world = World::new().await;
        world.snapshot_after = 1 << 30;
        world.bootstrap().await;
        world.grow(INCREMENTS).await;
        world.links.narrow.lock().unwrap().insert(4, PER_BYTE);
        let (largest, sent) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let (seen, counted, lost) = (largest.clone(), sent.clone(), AtomicBool::new(false));
        world.tap(move |_, to, request, answer| {
            if to != 4 || answer.is_none() || request.len() < 1_000 {
                return true;
            }
            seen.fetch_max(request.len(), Ordering::SeqCst);
            let before = counted.fetch_add(request.len(), Ordering::SeqCst);
            before < 100_000 || lost.swap(true, Ordering::SeqCst)
        });
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(MembersStep::Promoted(Token(4))).await;
        world.agree(INCREMENTS).await;
        let file = world.nodes[&4].dir.path().join(SNAPSHOT_FILE);
        let len = usize::try_from(std::fs::metadata(file).unwrap().len()).unwrap();
        let (largest, sent) = (largest.load(Ordering::SeqCst), sent.load(Ordering::SeqCst));
        assert!(len > 150_000, "the snapshot has only {len} bytes");
        assert!(largest < len / 3, "a chunk of {largest} bytes");
        assert!(sent < len + 100_000, "{sent} bytes were sent for {len}");
        eventually("the leaves arrive", || {
            !world.nodes[&4].dir.path().join("leaves.missing").exists()
        })
        .await;
        world.end().await;
    });
}
