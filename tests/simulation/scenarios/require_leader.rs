//! A stream that requires a leader ends when its node cannot see commits, and only then.

use super::passes;
use crate::client::{Client, Responses, Result};
use crate::scheduler::sleep_ms;
use crate::world::Config;
use synod_etcd::pb::WatchResponse;
use synod_wire::Token;
use tonic::Code;

const NO_LEADER: &str = "etcdserver: no leader";

async fn watch(token: Token) -> Result<Responses> {
    let mut watch = Client::at(token).requiring_leader().watch_all(0);
    assert!(watch.next::<WatchResponse>().await?.created);
    Ok(watch)
}

async fn next_event(watch: &mut Responses) -> Result<()> {
    while watch.next::<WatchResponse>().await?.events.is_empty() {}
    Ok(())
}

#[test]
#[ignore = ".ci/search"]
fn watches_end_in_a_minority_that_still_hears_its_leader() {
    passes(
        Config {
            nodes: 5,
            ..Config::deployed()
        },
        async |world| {
            sleep_ms(2_000).await;
            let minority = &world.by_role()[..2];
            let watches = [watch(minority[0]).await, watch(minority[1]).await];
            for token in &world.by_role()[2..] {
                world.power_off(*token);
            }
            sleep_ms(20_000).await;
            for watch in watches {
                assert_eq!(
                    next_event(&mut watch.unwrap()).await.unwrap_err().message(),
                    NO_LEADER
                );
            }
            assert_eq!(watch(minority[1]).await.err().unwrap().message(), NO_LEADER);
        },
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_watch_continues_on_a_follower_that_reaches_only_the_leader() {
    passes(
        Config {
            nodes: 5,
            ..Config::deployed()
        },
        async |world| {
            sleep_ms(2_000).await;
            let (leader, follower) = (world.leader(), world.by_role()[1]);
            let mut watch = watch(follower).await.unwrap();
            world.network.isolate(&[follower]);
            world
                .network
                .cuts
                .borrow_mut()
                .retain(|(from, to)| *from != leader && *to != leader);
            sleep_ms(40_000).await;
            world.write_through(leader).await;
            next_event(&mut watch).await.unwrap();
        },
    );
}

#[test]
fn watches_that_open_before_or_during_an_election_outlast_it() {
    passes(Config::deployed(), async |world| {
        sleep_ms(2_000).await;
        let follower = world.by_role()[1];
        world.power_off(world.leader());
        let mut watches = Vec::new();
        for _ in 0..60 {
            watches.push(watch(follower).await.unwrap());
            sleep_ms(250).await;
        }
        world.write_through(follower).await;
        for watch in &mut watches {
            next_event(watch).await.unwrap();
        }
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_starting_node_never_says_that_there_is_no_leader() {
    passes(Config::deployed(), async |world| {
        let follower = world.by_role()[1];
        world.network.isolate(&[follower]);
        world.start(follower, world.power_off(follower));
        sleep_ms(30_000).await;
        world.network.heal();
        let opens = async || {
            watch(follower)
                .await
                .inspect_err(|why| {
                    assert_eq!(why.code(), Code::Unavailable);
                    assert_ne!(why.message(), NO_LEADER);
                })
                .is_ok()
        };
        assert!(!opens().await);
        world.until("a watch opens", opens).await;
    });
}
