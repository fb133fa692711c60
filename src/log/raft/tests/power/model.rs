//! The power fails at each write and each sync of a log, and again during the recovery. A model says
//! which entries a restart must find, and which it may.

use super::Drive;
use crate::format::types::{LogEntry, Vote};
use crate::storage::LogStore;
use crate::tests::{append, id, large, normal, vote};
use crate::util::lock;
use crate::{FeatureLevel, Proposal};
use std::collections::BTreeMap;
use std::io;
use synod_wire::Token;

pub(super) const ME: Token = Token(1);
/// Outcomes of the unsynced writes that are tried for each failure.
const CHANCES: u64 = 3;

#[derive(Clone, Default)]
pub(super) struct Model {
    /// A restart must find these entries.
    required: BTreeMap<u64, LogEntry>,
    /// It may find these, and no others.
    allowed: BTreeMap<u64, LogEntry>,
    vote: Option<Vote>,
}

impl Model {
    pub(super) async fn add(&mut self, store: &LogStore, entries: Vec<LogEntry>) -> io::Result<()> {
        let by_index = || entries.iter().map(|it| (it.log_id.index, it.clone()));
        self.allowed.extend(by_index());
        append(store, entries.clone()).await?;
        self.required.extend(by_index());
        Ok(())
    }

    /// Appends entries of about these lengths together.
    pub(super) async fn append(
        &mut self,
        store: &LogStore,
        term: u64,
        lens: &[usize],
    ) -> io::Result<()> {
        let entry = |(index, len): (u64, &usize)| normal(id(term, index), index, large(*len));
        self.add(store, (next(store)..).zip(lens).map(entry).collect())
            .await
    }

    pub(super) async fn raise(
        &mut self,
        store: &LogStore,
        term: u64,
        level: FeatureLevel,
    ) -> io::Result<()> {
        let raise = normal(id(term, next(store)), 0, Proposal::raise(level));
        self.add(store, vec![raise]).await
    }

    pub(super) async fn truncate_after(&mut self, store: &LogStore, last: u64) -> io::Result<()> {
        self.required.retain(|index, _| *index <= last);
        let id = self.required[&last].log_id;
        store.truncate_after(Some(id)).await?;
        self.allowed.retain(|index, _| *index <= last);
        Ok(())
    }

    pub(super) async fn purge(&mut self, store: &LogStore, upto: u64) -> io::Result<()> {
        let id = self.required[&upto].log_id;
        self.required.retain(|index, _| *index > upto);
        store.purge(id).await?;
        self.allowed.retain(|index, _| *index > upto);
        Ok(())
    }

    pub(super) async fn vote(&mut self, store: &LogStore, term: u64) -> io::Result<()> {
        store.save_vote(vote(term, 3, true)).await?;
        self.vote = store.vote();
        Ok(())
    }

    /// Restarts on the drive, checks the log, and requires all that it holds from now on.
    pub(super) async fn restart(&mut self, drive: &Drive, when: &str) -> LogStore {
        let store = drive.log(ME).unwrap_or_else(|why| panic!("{when}: {why}"));
        let found = store.entries(0..u64::MAX).await.unwrap();
        let mut pairs = found.iter().zip(found.iter().skip(1));
        let is_gapless = pairs.all(|(a, b)| a.log_id.index + 1 == b.log_id.index);
        assert!(is_gapless, "{when}");
        let last = found.last().map(|it| it.log_id).or(store.purged());
        assert_eq!(store.last(), last, "{when}");
        let found = BTreeMap::from_iter(found.into_iter().map(|it| (it.log_id.index, it)));
        for (index, entry) in &self.required {
            assert_eq!(found.get(index), Some(entry), "{when}: a lost entry");
        }
        for (index, entry) in &found {
            assert_eq!(self.allowed.get(index), Some(entry), "{when}: a stale one");
        }
        let term = |vote: Option<Vote>| vote.map(|it| it.term);
        assert!(term(store.vote()) >= term(self.vote), "{when}: the vote");
        (self.required, self.allowed) = (found.clone(), found);
        store
    }
}

pub(super) fn next(store: &LogStore) -> u64 {
    store.last().map_or(0, |last| last.index + 1)
}

/// Each kind of operation follows appends that the manifest does not know yet.
async fn work(store: &LogStore, model: &mut Model) -> io::Result<()> {
    model.append(store, 1, &[5]).await?;
    model.raise(store, 1, FeatureLevel::V2).await?;
    model.append(store, 1, &[5]).await?;
    // The level falls back to 1, and rises again.
    model.truncate_after(store, 0).await?;
    model.raise(store, 2, FeatureLevel::V2).await?;
    // The last append fills the segment.
    for lens in [&[5][..], &[900, 5, 900], &[900], &[900], &[5], &[5_000]] {
        model.append(store, 2, lens).await?;
    }
    // The truncated entries are exactly those of the next segment, so they would still continue the chain.
    let last = next(store) - 1;
    model.append(store, 2, &[5, 5]).await?;
    model.truncate_after(store, last).await?;
    model.append(store, 3, &[5]).await?;
    model.vote(store, 4).await?;
    model.append(store, 4, &[5]).await?;
    model.purge(store, next(store) - 1).await?;
    model.append(store, 4, &[5]).await?;
    model.append(store, 4, &[5]).await
}

/// Opens a copy of the drive, works and closes it, with a failure at one step in every `stride`. Returns the number of
/// points at which the power can fail, and the drive of the run without a failure.
pub(super) async fn fail_at_steps(
    stride: u64,
    (drive, model): (&Drive, &Model),
    work: impl AsyncFn(&LogStore, &mut Model) -> io::Result<()>,
) -> (u64, Drive) {
    let (before, mut step) = (drive.copy(), 0);
    loop {
        let (drive, mut model) = (before.copy(), model.clone());
        lock(&drive.0).left = Some(step);
        match drive.log(ME) {
            Ok(store) => {
                let done = work(&store, &mut model).await;
                assert!(done.is_ok() || drive.has_failed(), "{done:?}");
                store.close().await;
            }
            Err(why) => assert!(drive.has_failed(), "{why}"),
        }
        let (has_failed, left_behind) = (drive.has_failed(), drive.copy());
        let points = drive.steps() + 1;
        survives(&drive, &model, step).await;
        if !has_failed {
            return (points, left_behind);
        }
        step += stride;
    }
}

/// Each outcome of the failure has a log that is complete, continues, and survives the next failure.
async fn survives(failed: &Drive, model: &Model, step: u64) {
    for chance in 0..CHANCES {
        let drive = failed.after_the_failure(step * CHANCES + chance);
        let (mut model, when) = (model.clone(), format!("step {step}, chance {chance}"));
        let store = model.restart(&drive, &when).await;
        if chance == 0 {
            model.append(&store, 9, &[5]).await.unwrap();
            model.append(&store, 9, &[5]).await.unwrap();
            model.restart(&drive.copy(), &when).await;
        }
    }
    // A kill keeps the page cache. What the next start finds there must survive a power loss.
    lock(&failed.0).left = None;
    let (mut model, when) = (model.clone(), format!("a kill at step {step}"));
    let store = model.restart(failed, &when).await;
    if step.is_multiple_of(2) {
        model.append(&store, 9, &[5]).await.unwrap();
    }
    model.restart(&failed.copy(), &when).await;
}

/// A running log on segments, after one write for each list of entry lengths.
pub(super) async fn running(writes: &[&[usize]]) -> (Drive, LogStore, Model) {
    let (drive, mut model) = (Drive::default(), Model::default());
    let store = drive.log(ME).unwrap();
    for lens in writes {
        model.append(&store, 1, lens).await.unwrap();
    }
    (drive, store, model)
}

#[tokio::test]
async fn acknowledged_entries_survive_and_truncated_ones_stay_away_at_sampled_steps() {
    check_operations(23).await;
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn acknowledged_entries_survive_and_truncated_ones_stay_away_at_any_step() {
    check_operations(1).await;
}

async fn check_operations(stride: u64) {
    let empty = Drive::default();
    empty.log(ME).unwrap().close().await;
    let (step, _) = fail_at_steps(stride, (&empty, &Model::default()), work).await;
    assert!(step > 50, "{step} writes and syncs");
}

#[tokio::test]
async fn segments_survive_a_second_failure_at_sampled_steps_of_the_recovery() {
    check_recovery(7).await;
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn segments_survive_a_second_failure_at_any_step_of_the_recovery() {
    check_recovery(1).await;
}

async fn check_recovery(stride: u64) {
    let (crashed, _store, model) = running(&[&[5], &[5], &[5]]).await;
    let failures = fail_at_steps(stride, (&crashed, &model), async |store, model| {
        model.append(store, 2, &[5]).await?;
        model.append(store, 2, &[5]).await
    });
    let (step, _) = failures.await;
    assert!(step > 10, "{step} writes and syncs");
}

#[tokio::test]
async fn an_erasure_leaves_no_purged_or_truncated_entry_and_loses_no_other_at_sampled_steps() {
    check_erasure(11).await;
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn an_erasure_leaves_no_purged_or_truncated_entry_and_loses_no_other_at_any_step() {
    check_erasure(1).await;
}

async fn check_erasure(stride: u64) {
    let (drive, store, mut model) = running(&[&[5_000, 5], &[5, 900]]).await;
    model.truncate_after(&store, 2).await.unwrap();
    model.purge(&store, 0).await.unwrap();
    let with_long_entries = |drive: &Drive| {
        let files = drive.segments().into_iter().map(|it| drive.content(&it));
        files
            .filter(|file| file.windows(100).any(|it| it == [1; 100]))
            .count()
    };
    assert_eq!(with_long_entries(&drive), 2);
    let failures = fail_at_steps(stride, (&drive, &model), async |store, model| {
        store.rewrite().await?;
        model.append(store, 2, &[5]).await
    });
    assert_eq!(with_long_entries(&failures.await.1), 0);
}

#[tokio::test]
async fn an_append_costs_one_write_and_one_sync_and_carries_the_commit_index() {
    let mut costs = Vec::new();
    // On a busy machine, a timer may update the manifest meanwhile.
    for _ in 0..3 {
        let (drive, store, mut model) = running(&[&[5]]).await;
        let before = drive.steps();
        store.save_committed(Some(id(1, 0)));
        model.append(&store, 1, &[5, 70_000]).await.unwrap();
        costs.push(drive.steps() - before);
        assert_eq!(drive.copy().log(ME).unwrap().committed(), Some(id(1, 0)));
    }
    assert_eq!(costs.into_iter().min(), Some(2));
}

#[tokio::test]
async fn a_commit_beyond_the_log_commits_only_entries_of_its_own_term() {
    for (term, expected) in [(1, Some(id(1, 1))), (2, None)] {
        let (drive, store, mut model) = running(&[&[5]]).await;
        store.save_committed(Some(id(term, 9)));
        model.append(&store, 1, &[5]).await.unwrap();
        store.close().await;
        assert_eq!(drive.log(ME).unwrap().committed(), expected);
    }
}

/// Linux keeps the pages of a failed sync readable, and never writes them.
#[tokio::test]
async fn entries_that_a_start_finds_after_a_failed_sync_are_durable() {
    let (drive, store, mut model) = running(&[&[5]]).await;
    lock(&drive.0).left = Some(1);
    model.append(&store, 1, &[5]).await.unwrap_err();
    drop(store);
    let file = drive.segments().remove(0);
    let file = lock(&drive.0).seen[&file];
    lock(&drive.0).files[file].cached.clear();
    lock(&drive.0).left = None;
    let _store = model.restart(&drive, "after the failed sync").await;
    model.restart(&drive.copy(), "after a power loss").await;
}
