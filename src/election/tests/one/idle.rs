//! A steady node ticks less often, and still notices a failure as early.

use crate::{elected, heartbeat, identity};
use synod_election::{Cluster, Event, RaftStatus, Settings};
use synod_wire::message::Role;
use synod_wire::{Term, Token};

const ME: Token = Token(2);
const PEER: Token = Token(1);
const LAST_HEARTBEAT_MS: u64 = 10_000;

/// Ticks a leader whenever `deadline` says so. Returns its ticks until the peer falls silent, and the time at which it
/// suspects the peer.
fn run(settings: Settings, deadline: fn(&Cluster) -> u64) -> (u64, u64) {
    let mut cluster = Cluster::new(settings, identity(ME, 1, false), 0);
    cluster.handle(0, Event::Chain(elected(ME, 1, 0, &[(1, 1), (2, 1)])));
    let facts = RaftStatus {
        bootstrapped: true,
        leading: true,
        voters: vec![[PEER, ME].into()],
        log_term: Some((Term(1), ME)),
        ..RaftStatus::default()
    };
    let mut ticks = 0;
    for now in 0..2 * LAST_HEARTBEAT_MS {
        if now % 100 == 0 && now <= LAST_HEARTBEAT_MS {
            cluster.handle(now, Event::Frame(heartbeat(PEER, Role::Follower)));
        }
        if now >= deadline(&cluster) {
            ticks += u64::from(now <= LAST_HEARTBEAT_MS);
            cluster.handle(now, Event::Tick(facts.clone()));
        }
        if cluster
            .peers()
            .any(|peer| peer.1 != synod_election::Health::Alive)
        {
            return (ticks, now);
        }
    }
    panic!("the silent peer was never suspected");
}

#[test]
fn a_steady_node_ticks_once_per_heartbeat_and_suspects_a_peer_no_later() {
    let busy = run(Settings::lan(), Cluster::deadline);
    let idle = run(Settings::lan(), Cluster::idle_deadline);
    assert!(busy.0 >= 500 && idle.0 <= 150, "{busy:?}, {idle:?}");
    assert_eq!(idle.1, busy.1);
}

/// The driver ticks only from `deadline` on, so it would spin after an earlier wake-up.
#[test]
fn the_idle_deadline_is_never_before_the_regular_one() {
    let slow = Settings {
        heartbeat_ms: 1_000,
        suspect_ms: 3_000,
        fail_ms: 6_000,
        act_ms: 500,
        ..Settings::lan()
    };
    run(slow, |cluster| {
        let idle = cluster.idle_deadline();
        assert!(idle >= cluster.deadline(), "{idle}");
        idle
    });
}
