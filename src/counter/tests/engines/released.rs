//! The `Engine` of release 0.1.0 still runs a node, in a cluster with nodes that use the current API.

use crate::levels::at_both_levels;
use crate::trades::trade;
use crate::world::*;
use std::sync::Arc;
use synod_counter::{
    Add, Added, Body, Decided, Difference, Engine, EngineError, Entry, MembersStep, Mute, Outcome,
    Peer, ProposeError, Role, State,
};
use synod_log::FeatureLevel;
use synod_wire::{Hash, Incarnation, Term, Token};

/// A cluster that the returned engine has bootstrapped as node 1.
async fn cluster(level: FeatureLevel) -> (World, Engine) {
    let mut world = World::new_at(level).await;
    let dir = world.stop(1).await;
    let (fence, transport) = world.door(1, Mute::Unmuted);
    let opened = Engine::open(settings(1, dir.path()), Arc::clone(&fence), transport);
    let leader = opened.await.unwrap();
    let engine = leader.clone().into();
    world.enter(1, Node { dir, fence, engine });
    world.name(1);
    let members = [1, 2, 3].map(Token);
    leader.birth(&members).await.unwrap();
    world.win().await;
    world.begin(&members).await;
    world.adopt(&[1, 2, 3]).await;
    world.agree(0).await;
    (world, leader)
}

#[test]
fn an_engine_increments_forwards_reads_and_proves() {
    at_both_levels(async |level| {
        let (world, leader) = cluster(level).await;
        let follower = Engine::from(world.engine(2).clone());
        let flushes = leader.flushes();
        let refused = follower.add(Add::ONE, PATIENCE).await;
        assert!(
            matches!(refused, Err(ProposeError::NotLeader { .. })),
            "{refused:?}"
        );
        leader.add(Add::ONE, PATIENCE).await.unwrap();
        let Ok(Added::Now(written)) = follower.forward(Add::ONE, PATIENCE).await else {
            panic!("the increment was not forwarded");
        };
        let index = written.index;
        assert_eq!(follower.catch_up(None, PATIENCE).await, Ok(index));
        assert_eq!(leader.applied(index, PATIENCE).await, Ok(index));
        let state = follower.with_state(State::clone);
        assert_eq!((state.value, state.applied_index), (2, index));
        assert_eq!(state, leader.with_state(State::clone));
        assert_eq!(leader.increments_waiting(), 0);
        let is_synced = || leader.flushes() > flushes && leader.entries_unsynced() == 0;
        eventually("the leader syncs", is_synced).await;

        // Genesis has an unsalted leaf at every level.
        let (first, genesis) = state.charter.entries().next().unwrap();
        let leaf = synod_counter::entry_leaf(first, genesis);
        let proof = follower.prove(first).await.unwrap();
        assert_eq!(proof.root(leaf), Some(leader.root().1));
        world.end().await;
    });
}

#[test]
fn an_engine_takes_released_entries_and_returns_released_outcomes() {
    at_both_levels(async |level| {
        let (world, leader) = cluster(level).await;
        let mut forged = trade(2);
        forged.offer.amount.0 += 1;
        let done = leader
            .propose(Body::Settle(forged), PATIENCE)
            .await
            .unwrap();
        let Outcome::Refused(alarm) = done.outcome else {
            panic!("{done:?}");
        };
        assert_eq!(
            Entry::decode(&alarm.bytes).unwrap().body,
            Body::Settle(forged)
        );
        let close = Body::Close {
            token: Token(2),
            incarnation: Incarnation(1),
            last: 9,
        };
        let results = leader
            .propose_in_order(vec![Body::Settle(trade(1)), close], PATIENCE)
            .await;
        let outcomes = Vec::from_iter(results.into_iter().map(|it| it.unwrap().outcome));
        assert_eq!(
            outcomes,
            [Outcome::Settled(Decided::Settled), Outcome::Closed]
        );
        world.end().await;
    });
}

#[test]
fn an_engine_takes_over_from_one_that_has_diverged() {
    at_both_levels(async |level| {
        let (mut world, old) = cluster(level).await;
        let new = Engine::from(world.engine(2).clone());
        assert_eq!(new.seek().await, Err(EngineError::NotInOffice));
        let (token, incarnation) = (Token(1), Incarnation(1));
        new.answer(Peer { token, incarnation }, b"no request").await;
        assert_eq!(world.refused(2, "malformed"), 1);

        let (index, _) = old.root();
        let [_, found] = [2, 3].map(|peer| old.compare(Token(peer), index, Hash([9; 32])));
        assert_eq!(found, Some(Difference::Ours(index)));
        assert!(old.fault().is_some());
        world.elect(2).await;
        assert_eq!(
            (new.view().role, new.unasked_elections()),
            (Role::Leader, 0)
        );
        assert_eq!(
            new.with_state(|state| state.term.clone()).unwrap().term,
            Term(2)
        );
        assert_eq!(new.follow_members(PATIENCE).await, Ok(MembersStep::Steady));
        new.close().await;
        assert!(new.add(Add::ONE, PATIENCE).await.is_err());
        world.end().await;
    });
}
