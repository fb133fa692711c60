//! Which changes wake a subscriber.

use crate::virtual_time::in_virtual_time;
use crate::world::*;
use futures_util::FutureExt;
use synod_counter::Response;
use synod_log::{Changes, Outcome, Role};
use synod_wire::{Hash, Token};
use tokio::task::unconstrained;

fn is_ready(changes: &mut Changes) -> bool {
    unconstrained(changes.changed()).now_or_never().is_some()
}

/// Consumes what is pending: one wake-up for each of the three sources, and one for the end of Raft.
fn drain(changes: &mut Changes) -> usize {
    let woken = (0..=4).take_while(|_| is_ready(changes)).count();
    assert!(woken <= 4, "the subscription spins");
    woken
}

#[test]
fn increments_wake_nobody_but_other_entries_and_alarms_do() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.agree(0).await;
        let mut all = [1, 2].map(|token| world.engine(token).subscribe());
        // Enough for a local snapshot, which is no change either.
        world.grow(300).await;
        world.agree(300).await;
        assert_eq!(all.each_mut().map(drain), [0, 0]);

        world.adopt(&[1, 2, 3]).await;
        world.agree(300).await;
        assert_eq!(all.each_mut().map(drain), [1, 1]);

        let foreign = world.propose(1, up(2)).await.unwrap();
        assert!(matches!(
            foreign.outcome,
            Outcome::Applied(Response::Refused(_))
        ));
        world.agree(300).await;
        assert_eq!(all.each_mut().map(drain), [1, 1]);
        world.end().await;
    });
}

#[test]
fn a_new_role_and_a_fault_wake_the_subscriber() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        world.agree(0).await;
        let mut leader = world.engine(1).subscribe();
        world.engine(1).resign().await.unwrap();
        eventually("the role changes", || is_ready(&mut leader)).await;
        assert_ne!(world.engine(1).status().role, Role::Leader);

        let engine = world.engine(2);
        let mut follower = engine.subscribe();
        for token in [1, 3] {
            engine.compare(Token(token), engine.root().0, Hash([7; 32]));
        }
        assert!(engine.fault().is_some());
        assert!(is_ready(&mut follower));
        world.end().await;
    });
}

#[test]
fn a_closed_log_wakes_the_subscriber_and_then_stays_quiet() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        world.agree(0).await;
        let mut changes = world.engine(2).subscribe();
        world.end().await;
        assert!(drain(&mut changes) > 0);
        assert!(!is_ready(&mut changes));
    });
}
