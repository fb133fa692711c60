//! The power fails at each write and each sync while a new member installs a snapshot. It must restart with all of the
//! snapshot or none of it, and then catch up.

use super::Drive;
use super::copies::{boot, born};
use crate::tests::world::{World, eventually};
use crate::{MembersStep, Mute, OpenError};
use futures_util::{StreamExt, stream};
use synod_wire::Token;

const NEWCOMER: u64 = 4;
/// Increments with a snapshot among them.
const OLD: u64 = 200;
/// If there are more writes and flushes, only some of them are the last one.
const LIVES_MAX: u64 = 60;
/// Clusters that a newcomer comes to at one time.
const AT_ONCE: usize = 4;

/// Three members whose leader has let go of its first entries, and sends a fourth one what there is.
async fn expecting() -> World {
    let (mut world, _) = born().await;
    world.links.incarnations.lock().unwrap().insert(NEWCOMER, 0);
    world.announce();
    // the list is part of the state that it gets: nobody has to confirm it once more
    world.adopt(&[1, 2, 3, NEWCOMER]).await;
    world.grow(OLD).await;
    world.agree(OLD).await;
    let learns = MembersStep::Learning(Token(NEWCOMER));
    world.follow(learns).await;
    eventually("the first entries go", || {
        world.engine(world.leader).status().begins > 1
    })
    .await;
    world
}

/// Another boot of it, on this disk; how much of the log it had before anybody spoke to it.
async fn arrive(world: &mut World, drive: &Drive) -> Result<u64, OpenError> {
    world.register(NEWCOMER);
    // it may have less than it said before
    let trigger = world.engine(world.leader).0.raft.trigger();
    let allowed = trigger.allow_next_revert(&NEWCOMER, true).await;
    allowed.unwrap().unwrap();
    let node = boot(world, NEWCOMER, drive, Mute::Muted).await?;
    let (applied, _) = node.engine.root();
    world.enter(NEWCOMER, node);
    Ok(applied)
}

/// It has what the leader has, and the leaf of each entry.
fn is_like_the_others(world: &World) -> bool {
    let (leader, newcomer) = (world.engine(world.leader), world.engine(NEWCOMER));
    let has_all = newcomer.root() == leader.root();
    // said before the state is there
    let missing = newcomer.0.out.snapshots.leaves.missing();
    let lacks_leaves = *missing.borrow() > 0;
    has_all && !lacks_leaves
}

/// Writes and flushes until there is an empty log, and until it is like the others.
async fn steps() -> (u64, u64) {
    let empty = Drive::default();
    let log = empty.log(Token(NEWCOMER)).unwrap();
    let first = empty.steps();
    log.close().await;
    let (mut world, drive) = (expecting().await, Drive::default());
    assert_eq!(arrive(&mut world, &drive).await.unwrap(), 0);
    eventually("it is like the others", || is_like_the_others(&world)).await;
    let begins = world.engine(NEWCOMER).status().begins;
    assert!(begins > OLD / 4, "it was sent entries from {begins} on");
    let last = drive.steps();
    world.end().await;
    (first, last)
}

/// The counter is at `value` when it is like the others.
async fn fails_at(step: u64, world: &mut World, value: u64) {
    let newest = world.engine(world.leader).0.out.snapshots.last();
    let (newest, _) = newest.unwrap();
    let drive = Drive::failing_at(step);
    // or it fails before anybody is there
    if arrive(world, &drive).await.is_ok() {
        eventually(&format!("the power fails at step {step}"), || {
            drive.has_failed() || is_like_the_others(world)
        })
        .await;
        world.stop(NEWCOMER).await;
    }
    let again = arrive(world, &drive.after_the_failure(step)).await;
    let applied = again.unwrap_or_else(|why| panic!("step {step}: {why}"));
    assert!(
        applied == 0 || applied > newest.index,
        "step {step}: it has {applied} entries of a state up to {newest}"
    );
    world.count(1).await;
    world.agree(value).await;
    eventually(&format!("step {step}: all leaves"), || {
        is_like_the_others(world)
    })
    .await;
    let proof = world.engine(NEWCOMER).prove(1).await;
    assert!(proof.is_ok(), "step {step}: {proof:?}");
    world.stop(NEWCOMER).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newcomer_whose_power_fails_has_all_of_the_state_or_nothing_and_becomes_like_the_others()
{
    let (first, last) = steps().await;
    assert!(last > first + 20, "{first} to {last}");
    let stride = (last - first).div_ceil(LIVES_MAX);
    println!("steps {first} to {last}, each {stride}.");
    let stride = usize::try_from(stride).unwrap();
    let clusters = stream::iter(0..AT_ONCE).for_each_concurrent(AT_ONCE, |cluster| async move {
        let mut world = expecting().await;
        let steps = (first..last).step_by(stride);
        let own = steps.skip(cluster).step_by(AT_ONCE);
        for (value, step) in (OLD + 1..).zip(own) {
            fails_at(step, &mut world, value).await;
        }
        world.end().await;
    });
    clusters.await;
}
