//! The power fails at each write and each sync while a new member installs a snapshot. It must restart with all of the
//! snapshot or none of it, and then catch up.

use super::Drive;
use super::copies::{boot, bootstrapped};
use crate::tests::world::{World, eventually};
use crate::{MembersStep, Mute, OpenError};
use futures_util::{StreamExt, stream};
use synod_wire::Token;

const NEWCOMER: u64 = 4;
/// Increments with a snapshot among them.
const OLD: u64 = 200;
/// The number of clusters that run concurrently.
const AT_ONCE: usize = 4;

/// Three members whose leader has compacted its log and added a fourth as a learner.
async fn expecting() -> World {
    let (mut world, _) = bootstrapped().await;
    world.links.incarnations.lock().unwrap().insert(NEWCOMER, 0);
    world.announce();
    // The membership is part of the snapshot, so the new member need not confirm it.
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

/// Boots the new member on this disk, and returns its applied index before it is connected.
async fn arrive(world: &mut World, drive: &Drive) -> Result<u64, OpenError> {
    world.register(NEWCOMER);
    // It may have less than it acknowledged before.
    let trigger = world.engine(world.leader).0.raft.trigger();
    let allowed = trigger.allow_next_revert(&NEWCOMER, true).await;
    allowed.unwrap().unwrap();
    let node = boot(world, NEWCOMER, drive, Mute::Muted).await?;
    let (applied, _) = node.engine.root();
    world.enter(NEWCOMER, node);
    Ok(applied)
}

/// Whether the new member has the leader's root and all Merkle leaves.
fn is_like_the_others(world: &World) -> bool {
    let (leader, newcomer) = (world.engine(world.leader), world.engine(NEWCOMER));
    let has_all = newcomer.root() == leader.root();
    // The leaves are marked as missing before the state is installed.
    let missing = newcomer.0.out.snapshots.leaves.missing();
    let lacks_leaves = *missing.borrow() > 0;
    has_all && !lacks_leaves
}

/// The number of disk steps until there is an empty log, and until the new member has caught up.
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

/// Cuts the power at `step`. The counter must be at `value` once the new member has caught up.
async fn fails_at(step: u64, world: &mut World, value: u64) {
    let newest = world.engine(world.leader).0.out.snapshots.last();
    let (newest, _) = newest.unwrap();
    let drive = Drive::failing_at(step);
    // The power may fail while the node boots.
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
async fn a_snapshot_install_is_atomic_under_power_failure() {
    check_power_failures(8).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/search"]
async fn a_snapshot_install_is_atomic_under_many_power_failures() {
    check_power_failures(60).await;
}

/// Cuts the power at up to `failures_max` evenly spaced steps of the install.
async fn check_power_failures(failures_max: u64) {
    let (first, last) = steps().await;
    assert!(last > first + 20, "{first} to {last}");
    let stride = (last - first).div_ceil(failures_max);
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
