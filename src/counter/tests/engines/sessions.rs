//! Session writes share entries, and a retry counts once at any node and after a failover.

use crate::virtual_time::in_virtual_time;
use crate::world::*;
use futures_util::future::join_all;
use std::collections::BTreeSet;
use synod_counter::{Added, ClientId, Command, Replica, Reply, Request, SESSION_WINDOW, SessionId};
use synod_log::ProposeError;
use synod_wire::Address;

async fn submit(engine: Replica, request: Request) -> Result<Reply, ProposeError> {
    engine.requests().submit(request, None, TIMEOUT).await
}

fn open() -> Request {
    let (client, nonce) = (ClientId::of("a test"), [7; 8]);
    Request::Open { client, nonce }
}

async fn opened(engine: &Replica) -> SessionId {
    match submit(engine.clone(), open()).await {
        Ok(Reply::Opened(id)) => id,
        other => panic!("{other:?}"),
    }
}

fn write(session: SessionId, sequence: u64) -> Request {
    Request::Sequenced {
        session,
        sequence,
        count: 1,
    }
}

fn value(reply: Result<Reply, ProposeError>) -> u64 {
    match reply {
        Ok(Reply::Added(Added::Now(written) | Added::Before(written))) => written.new_value,
        other => panic!("{other:?}"),
    }
}

#[test]
fn session_writes_need_level_2_and_share_entries() {
    in_virtual_time(async {
        let world = World::bootstrapped_at(synod_log::FeatureLevel::V1).await;
        let engine = world.engine(1);
        let early = submit(world.engine(2).clone(), open()).await;
        assert!(
            matches!(early, Err(ProposeError::Unavailable { .. })),
            "{early:?}"
        );
        world.raise().await;
        let sessions = join_all((0..32).map(|_| opened(engine))).await;
        let before = engine.status().applied;
        let writes = sessions
            .iter()
            .flat_map(|id| (0..SESSION_WINDOW).map(|n| write(*id, n)));
        let replies = join_all(writes.map(|request| submit(engine.clone(), request))).await;
        let values: BTreeSet<u64> = replies.into_iter().map(value).collect();
        assert_eq!(values, (1..=2_048).collect());
        let entries = engine.status().applied - before;
        assert!(entries <= 200, "2,048 writes took {entries} entries");
        world.agree(2_048).await;
        world.end().await;
    });
}

#[test]
fn retries_count_once_across_a_failover_and_a_restart() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        let id = opened(world.engine(2)).await;
        assert_eq!(
            value(submit(world.engine(3).clone(), write(id, 0)).await),
            1
        );
        world.agree(1).await;
        // The leader's own disk may lag behind what a quorum has committed.
        let applied = world.engine(1).status().appended;
        // The followers get the leader's entries, which name its wallet, but their acknowledgements are lost.
        world.tap(|from, _, request, answer| {
            from != 1 || answer.is_none() || !request.windows(20).any(|bytes| bytes == [1; 20])
        });
        let at_all_nodes = |world: &World| {
            let engines = world.nodes.values().map(|node| &node.engine);
            let requests =
                engines.flat_map(|it| (1..=8).map(move |n| submit(it.clone(), write(id, n))));
            join_all(requests.collect::<Vec<_>>())
        };
        let lost = tokio::spawn(at_all_nodes(&world));
        eventually("node 3 holds an unacknowledged write", || {
            world.engine(3).status().position.index > applied
        })
        .await;
        let dir = world.stop(1).await;
        lost.abort();
        let _ = lost.await;
        let longest = |token: &u64| world.engine(*token).status().position;
        let next = [2, 3].into_iter().max_by_key(longest).unwrap();
        world.elect(next).await;
        assert!(world.engine(next).read_local(|state| state.value) > 1);
        let values: BTreeSet<u64> = at_all_nodes(&world).await.into_iter().map(value).collect();
        assert_eq!(values, (2..=9).collect());
        *world.links.tap.lock().unwrap() = None;
        world.restart(1, dir).await;
        world.agree(9).await;
        assert_eq!(
            value(submit(world.engine(1).clone(), write(id, 0)).await),
            1
        );
        world.agree(9).await;
        world.end().await;
    });
}

#[test]
fn a_follower_cannot_name_the_author_of_a_term() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let (leader, requests) = (Address([2; 20]), vec![open()]);
        let forged = world
            .engine(2)
            .submit(Command::Requests { leader, requests });
        assert!(forged.await.is_err());
        world.count(1).await;
        world.agree(1).await;
        world.end().await;
    });
}
