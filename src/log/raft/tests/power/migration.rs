//! The power fails at each write and each sync while the feature level rises and history moves to the archive. The node
//! has no peer to fetch a block from, so its own disk must suffice.

use super::Drive;
use crate::tests::alone::{ME, Nobody, SOON, fence, leads, members, settings};
use crate::tests::world::{World, eventually};
use crate::tests::{ARCHIVED, Notes, genesis, start};
use crate::{FeatureLevel, Handle, Proposal};
use futures_util::{StreamExt as _, stream};
use std::path::Path;
use std::sync::Arc;
use synod_wire::Term;

type Failure = Box<dyn std::error::Error>;

/// Notes before the level rises, and in all.
const BEFORE: u64 = 3;
const NOTES: u64 = 6;

fn text(number: u64) -> String {
    number.to_string().repeat(900)
}

async fn boot(drive: &Drive) -> Result<Handle<Notes>, Failure> {
    let settings = settings(Path::new("a drive"));
    let log = World::open_on(drive.files(ME)?, settings, fence(), Arc::new(Nobody)).await?;
    log.claim(Some((Term(1), 1)));
    Ok(log.handle())
}

async fn note(log: &Handle<Notes>, number: u64) -> Result<(), Failure> {
    let note = Proposal::Command((ARCHIVED + number, text(number)));
    Ok(log.propose(note, SOON).await.map(drop)?)
}

/// A disk at level 1.
async fn before() -> Drive {
    let drive = Drive::default();
    let log = boot(&drive).await.unwrap();
    log.bootstrap(&[ME]).await.unwrap();
    leads(&log).await.unwrap();
    for control in [genesis(1), start(1, &[]), members(1)] {
        log.propose(control, SOON).await.unwrap();
    }
    for number in 0..BEFORE {
        note(&log, number).await.unwrap();
    }
    log.close().await;
    crate::storage::disk::rewrite_as_table(Arc::new(drive.clone()), 0);
    drive
}

/// Raises the level, and writes the notes that are not there yet.
async fn migrate(log: &Handle<Notes>) -> Result<(), Failure> {
    log.campaign().await?;
    leads(log).await?;
    log.propose(Proposal::raise(FeatureLevel::V2), SOON).await?;
    for number in log.read_local(|state| state.notes.len() as u64)..NOTES {
        note(log, number).await?;
    }
    Ok(())
}

async fn live(drive: &Drive) -> Result<(), Failure> {
    let log = boot(drive).await?;
    let migrated = migrate(&log).await;
    log.close().await;
    migrated
}

#[tokio::test(flavor = "multi_thread")]
async fn the_archive_is_complete_after_a_power_failure_at_sampled_steps_of_the_migration() {
    check_power_failures(13).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/search"]
async fn the_archive_is_complete_after_a_power_failure_at_any_step_of_the_migration() {
    check_power_failures(1).await;
}

/// Cuts the power at one step in every `stride`.
async fn check_power_failures(stride: usize) {
    let before = &before().await;
    let whole = before.copy();
    live(&whole).await.unwrap();
    assert!(whole.steps() > 20, "{} writes and syncs", whole.steps());
    let steps = (0..=whole.steps()).step_by(stride);
    let failures = stream::iter(steps).for_each_concurrent(4, |step| async move {
        let drive = before.copy();
        crate::util::lock(&drive.0).left = Some(step);
        // It ends at the failure, if it gets that far.
        drop(live(&drive).await);
        let log = boot(&drive.after_the_failure(step)).await.unwrap();
        migrate(&log).await.unwrap();
        eventually("all is checked", || log.archive_status().missing == 0).await;
        let status = log.archive_status();
        assert_eq!((status.blocks, status.damaged), (NOTES, 0), "step {step}");
        for number in 0..NOTES {
            let block = log.read_block(number).await.unwrap();
            assert_eq!(*block, text(number).as_bytes(), "step {step}");
        }
        log.close().await;
    });
    failures.await;
}
