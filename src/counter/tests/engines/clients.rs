//! Concurrent clients share log entries, each gets its own value, and a retry counts once.

use crate::virtual_time::in_virtual_time;
use crate::world::*;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;
use synod_counter::{Add, Added, WriteKey, Written};
use synod_log::{ProposeError, WAITING_LEN_MAX};
use synod_wire::TraceContext;

fn keyed(count: u32, key: &str) -> Add {
    Add {
        count,
        key: Some(WriteKey::of(key)),
    }
}

fn now(added: Result<Added, ProposeError>) -> Written {
    match added {
        Ok(Added::Now(written)) => written,
        other => panic!("expected an increment, found {other:?}"),
    }
}

#[test]
fn concurrent_clients_share_entries_and_get_distinct_values() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let engine = world.engine(1);
        let (before, flushes) = (engine.read_local(|s| s.log.applied_index), engine.flushes());
        let all = (0..2_000).map(|_| engine.increments().submit_as_leader(Add::ONE, TIMEOUT));
        let written: Vec<Written> = join_all(all).await.into_iter().map(now).collect();
        let values: BTreeSet<u64> = written.iter().map(|w| w.new_value).collect();
        assert_eq!(values, (1..=2_000).collect());
        let entries = engine.read_local(|s| s.log.applied_index) - before;
        assert!(entries <= 200, "2,000 increments took {entries} entries");
        let flushes = engine.flushes() - flushes;
        assert!(
            flushes <= 2 * entries + 2,
            "{flushes} flushes for {entries} entries"
        );
        world.agree(2_000).await;
        world.end().await;
    });
}

#[test]
fn an_increment_retried_across_a_failover_counts_once() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        let first = now(world
            .engine(1)
            .increments()
            .submit_as_leader(keyed(5, "a"), TIMEOUT)
            .await);
        // A burst of writes at every node, while the leader dies.
        let storm = |world: &World| {
            let asked: Vec<_> = [1, 2, 3]
                .into_iter()
                .filter_map(|token| world.nodes.get(&token).map(|node| node.engine.clone()))
                .flat_map(|engine| {
                    (0..20).map(move |n| (engine.clone(), format!("storm {}", n % 4)))
                })
                .collect();
            join_all(asked.into_iter().map(|(engine, key)| async move {
                engine
                    .increments()
                    .submit(keyed(1, &key), None, Duration::from_millis(400))
                    .await
            }))
        };
        world.agree(5).await;
        // The followers' acknowledgements are lost, so nothing is committed when the leader dies.
        world.tap(|from, _, request, answer| {
            // An increment contains its leader's wallet, and a heartbeat does not.
            let increments = request.windows(20).any(|bytes| bytes == [1; 20]);
            from != 1 || answer.is_none() || !increments
        });
        let dying = tokio::spawn(storm(&world));
        eventually("node 3 holds a part of the storm", || {
            world.engine(3).status().position.index > first.index
        })
        .await;
        assert_eq!(world.engine(1).read_local(|s| s.value), 5);
        world.stop(1).await;
        dying.await.unwrap();
        let longest = |token: &u64| world.engine(*token).status().position;
        let next = [2, 3].into_iter().max_by_key(longest).unwrap();
        world.elect(next).await;
        let inherited = world.engine(next).read_local(|s| s.value);
        assert!(inherited > 5, "nobody was told of what counts now");
        let told = storm(&world).await;
        let mut values = BTreeSet::new();
        for added in told {
            match added {
                Ok(Added::Now(written) | Added::Before(written)) => {
                    values.insert(written.new_value)
                }
                other => panic!("{other:?}"),
            };
        }
        assert_eq!(values, (6..=9).collect(), "four wishes, four values");
        world.agree(9).await;
        let writer = world.engine(next).increments();
        let again = writer.submit_as_leader(keyed(5, "a"), TIMEOUT).await;
        assert_eq!(
            again,
            Ok(Added::Before(first)),
            "the same answer, of another leader"
        );
        let other = writer.submit_as_leader(keyed(6, "a"), TIMEOUT).await;
        assert_eq!(other, Ok(Added::OtherCount(5)));
        world.agree(9).await;
        world.end().await;
    });
}

#[test]
fn a_full_queue_refuses_at_once_and_counts_nothing_that_it_refused() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let engine = world.engine(1);
        world.links.cut.lock().unwrap().extend([2, 3]);
        // The batcher may still take writes from a full queue, so only a refusal shows that it was full.
        let (increments, mut accepted) = (engine.increments(), Vec::new());
        let refused = loop {
            let mut write = Box::pin(increments.submit_as_leader(Add::ONE, TIMEOUT));
            match futures_util::FutureExt::now_or_never(&mut write) {
                Some(result) => break result,
                None => accepted.push(write),
            }
            assert!(increments.waiting() <= WAITING_LEN_MAX as u64);
        };
        let is_full = matches!(&refused, Err(ProposeError::Unavailable { why }) if why.contains("queue is full"));
        assert!(is_full, "{refused:?}");
        world.links.cut.lock().unwrap().clear();
        let counted = join_all(accepted).await;
        let values: BTreeSet<u64> = counted.into_iter().map(|a| now(a).new_value).collect();
        assert!(values.len() >= WAITING_LEN_MAX);
        assert_eq!(values, (1..=values.len() as u64).collect());
        world.agree(values.len() as u64).await;
        world.end().await;
    });
}

#[test]
fn a_compromised_member_cannot_invalidate_a_shared_entry() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let nothing = Add {
            count: 0,
            key: None,
        };
        let (bad, good) = (world.engine(2), world.engine(1));
        // Some reads carry a trace context.
        let traced: TraceContext = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
            .parse()
            .unwrap();
        let spoil = |n: u32| {
            bad.increments()
                .submit(nothing, n.is_multiple_of(2).then_some(traced), TIMEOUT)
        };
        let spoil = join_all((0..50).map(spoil));
        let count =
            join_all((0..50).map(|_| good.increments().submit_as_leader(Add::ONE, TIMEOUT)));
        let (spoilt, counted) = futures_util::join!(spoil, count);
        assert!(spoilt.iter().all(Result::is_err));
        let values: BTreeSet<u64> = counted
            .into_iter()
            .map(|added| now(added).new_value)
            .collect();
        assert_eq!(values, (1..=50).collect());
        assert_eq!(world.refused(1, "malformed"), 50);
        assert!(good.read_local(|s| s.alarms.is_empty()));
        world.end().await;
    });
}

#[test]
fn a_leader_that_has_paused_writes_refuses_all_increments() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let pen = |down| world.nodes[&1].fence.update(|s| s.pen_down = down);
        pen(true);
        for engine in [world.engine(1), world.engine(2)] {
            let refused = engine.increments().submit(Add::ONE, None, TIMEOUT).await;
            assert!(
                matches!(refused, Err(ProposeError::Unavailable { .. })),
                "{refused:?}"
            );
        }
        pen(false);
        now(world
            .engine(2)
            .increments()
            .submit(Add::ONE, None, TIMEOUT)
            .await);
        world.agree(1).await;
        world.end().await;
    });
}

#[test]
fn reads_at_any_member_are_linearizable() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        for value in 1..=100 {
            let at = 1 + value % 3;
            let written = now(world
                .engine(at)
                .increments()
                .submit(Add::ONE, None, TIMEOUT)
                .await);
            assert_eq!(written.new_value, value);
            let reader = world.engine(1 + (value + 1) % 3);
            reader.read_barrier(None, TIMEOUT).await.unwrap();
            assert!(reader.read_local(|s| s.value) >= value);
        }
        // Many readers share a confirmation.
        let engine = world.engine(2);
        let reads = join_all((0..500).map(|_| engine.read_barrier(None, TIMEOUT))).await;
        assert!(reads.iter().all(Result::is_ok));
        let late = engine
            .wait_applied(1 << 40, Duration::from_millis(50))
            .await;
        assert!(
            matches!(late, Err(ProposeError::Unavailable { .. })),
            "{late:?}"
        );
        // Without a majority a linearizable read fails, and does not return stale data.
        world.links.cut.lock().unwrap().extend([2, 3]);
        let alone = world
            .engine(1)
            .read_barrier(None, Duration::from_millis(400))
            .await;
        assert!(alone.is_err(), "{alone:?}");
        world.links.cut.lock().unwrap().clear();
        world.end().await;
    });
}
