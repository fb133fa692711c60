//! The power fails at each write and each sync of a log at feature level 2, where small appends go to the journal. It
//! then fails again during the recovery.

use super::{Bytes, Drive, LOG};
use crate::format::types::{LogEntry, Vote};
use crate::storage::space::PADDING;
use crate::storage::{LogStore, OpenError};
use crate::tests::{append, id, large, normal, vote};
use crate::util::{lock, to_usize};
use crate::{FeatureLevel, Proposal};
use std::collections::BTreeMap;
use std::io;
use synod_wire::Token;

const ME: Token = Token(1);
/// Outcomes of the unsynced writes that are tried for each failure.
const CHANCES: u64 = 3;

#[derive(Clone, Default)]
struct Model {
    /// A restart must find these entries.
    required: BTreeMap<u64, LogEntry>,
    /// It may find these, and no others.
    allowed: BTreeMap<u64, LogEntry>,
    vote: Option<Vote>,
}

impl Model {
    async fn add(&mut self, store: &LogStore, entries: Vec<LogEntry>) -> io::Result<()> {
        let by_index = || entries.iter().map(|it| (it.log_id.index, it.clone()));
        self.allowed.extend(by_index());
        append(store, entries.clone()).await?;
        self.required.extend(by_index());
        Ok(())
    }

    /// Appends entries of about these lengths together.
    async fn append(&mut self, store: &LogStore, term: u64, lens: &[usize]) -> io::Result<()> {
        let entry = |(index, len): (u64, &usize)| normal(id(term, index), index, large(*len));
        self.add(store, (next(store)..).zip(lens).map(entry).collect())
            .await
    }

    async fn raise(&mut self, store: &LogStore, term: u64) -> io::Result<()> {
        let raise = normal(id(term, next(store)), 0, Proposal::raise(FeatureLevel::V2));
        self.add(store, vec![raise]).await
    }

    async fn truncate_after(&mut self, store: &LogStore, last: u64) -> io::Result<()> {
        self.required.retain(|index, _| *index <= last);
        let id = self.required[&last].log_id;
        store.truncate_after(Some(id)).await?;
        self.allowed.retain(|index, _| *index <= last);
        Ok(())
    }

    async fn purge(&mut self, store: &LogStore, upto: u64) -> io::Result<()> {
        let id = self.required[&upto].log_id;
        self.required.retain(|index, _| *index > upto);
        store.purge(id).await?;
        self.allowed.retain(|index, _| *index > upto);
        Ok(())
    }

    /// Restarts on the drive, checks the log, and requires all that it holds from now on.
    async fn restart(&mut self, drive: &Drive, when: &str) -> LogStore {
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

fn next(store: &LogStore) -> u64 {
    store.last().map_or(0, |last| last.index + 1)
}

/// Each kind of transaction meets a journal that holds entries.
async fn work(store: &LogStore, model: &mut Model) -> io::Result<()> {
    model.append(store, 1, &[5]).await?;
    model.raise(store, 1).await?;
    model.append(store, 1, &[5]).await?;
    // The level falls back to 1, and rises again.
    model.truncate_after(store, 0).await?;
    model.raise(store, 2).await?;
    // The fourth append does not fit any more, and the sixth never would.
    for lens in [&[5][..], &[900, 5, 900], &[900], &[900], &[5], &[5_000]] {
        model.append(store, 2, lens).await?;
    }
    // The truncated entries are exactly those of the journal, so they would still continue the chain.
    let last = next(store) - 1;
    model.append(store, 2, &[5, 5]).await?;
    model.truncate_after(store, last).await?;
    model.append(store, 3, &[5]).await?;
    store.save_vote(vote(4, 3, true)).await?;
    model.vote = Some(vote(4, 3, true));
    model.append(store, 4, &[5]).await?;
    model.purge(store, next(store) - 1).await?;
    model.append(store, 4, &[5]).await?;
    model.append(store, 4, &[5]).await
}

/// Runs until the power fails at this step of the drive. Returns whether it failed.
async fn fails_during(
    drive: &Drive,
    step: u64,
    work: impl AsyncFnOnce(&LogStore) -> io::Result<()>,
) -> bool {
    lock(&drive.0).left = Some(step);
    if let Ok(store) = drive.log(ME) {
        let done = work(&store).await;
        assert!(done.is_ok() || drive.has_failed(), "{done:?}");
        store.close().await;
    }
    drive.has_failed()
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
}

/// A running log at level 2 with three entries in its journal.
async fn journaled() -> (Drive, LogStore, Model) {
    let (drive, mut model) = (Drive::default(), Model::default());
    let store = drive.log(ME).unwrap();
    model.raise(&store, 1).await.unwrap();
    for _ in 0..3 {
        model.append(&store, 1, &[5]).await.unwrap();
    }
    (drive, store, model)
}

/// A copy of what is synced, with a change to the log's file.
fn edited(drive: &Drive, edit: impl FnOnce(&mut [u8])) -> Drive {
    let copy = drive.copy();
    let mut bytes = lock(&copy.0).files[LOG].flushed.clone();
    edit(&mut bytes);
    lock(&copy.0).files[LOG] = Bytes::of(bytes);
    copy
}

fn erase_journal(bytes: &mut [u8]) {
    bytes[to_usize(PADDING.start)..to_usize(PADDING.end)].fill(0);
}

fn assert_damaged(drive: &Drive) {
    for _ in 0..2 {
        let why = drive.log(ME).err().expect("a damaged log was opened");
        let is_damaged = matches!(why, OpenError::Damaged { .. });
        assert!(is_damaged && why.to_string().contains("journal"), "{why}");
    }
}

#[tokio::test]
async fn acknowledged_entries_survive_and_truncated_ones_stay_away_at_any_step() {
    let empty = Drive::default();
    empty.log(ME).unwrap().close().await;
    for step in 0.. {
        let (drive, mut model) = (empty.copy(), Model::default());
        let failed = fails_during(&drive, step, async |it| work(it, &mut model).await).await;
        survives(&drive, &model, step).await;
        if !failed {
            assert!(step > 50, "{step} writes and syncs");
            break;
        }
    }
}

#[tokio::test]
async fn the_journal_survives_a_second_failure_at_any_step_of_the_recovery() {
    let (crashed, _store, model) = journaled().await;
    for step in 0.. {
        let (drive, mut model) = (crashed.copy(), model.clone());
        let failed = fails_during(&drive, step, async |store| {
            model.append(store, 2, &[5]).await?;
            model.append(store, 2, &[5]).await
        });
        let failed = failed.await;
        survives(&drive, &model, step).await;
        if !failed {
            assert!(step > 10, "{step} writes and syncs");
            break;
        }
    }
}

#[tokio::test]
async fn a_small_append_costs_one_write_and_one_sync() {
    let (drive, store, mut model) = journaled().await;
    let before = drive.steps();
    model.append(&store, 1, &[5, 5]).await.unwrap();
    assert_eq!(drive.steps() - before, 2);
}

/// Release 0.1.0 reads only the tables.
#[tokio::test]
async fn the_tables_hold_every_entry_at_level_1_and_after_a_shutdown() {
    let (drive, mut model) = (Drive::default(), Model::default());
    let store = drive.log(ME).unwrap();
    for term in 1..=2 {
        for _ in 0..3 {
            model.append(&store, term, &[5]).await.unwrap();
        }
        let tables = edited(&drive, erase_journal);
        model.restart(&tables, "level 1").await;
        model.raise(&store, term).await.unwrap();
        model.append(&store, term, &[5]).await.unwrap();
        if term == 1 {
            model.truncate_after(&store, 2).await.unwrap();
        }
    }
    store.close().await;
    let tables = edited(&drive, erase_journal);
    model.restart(&tables, "shutdown").await;
}

#[tokio::test]
async fn a_lost_sector_of_the_journal_is_refused_at_every_start() {
    let (drive, _store, _) = journaled().await;
    assert_damaged(&edited(&drive, |bytes| bytes[512..1_024].fill(0)));
}

#[tokio::test]
async fn tables_that_lost_a_transaction_are_refused_at_every_start() {
    let (drive, store, mut model) = journaled().await;
    let older = drive.copy();
    model.append(&store, 1, &[5_000]).await.unwrap();
    model.append(&store, 1, &[5]).await.unwrap();
    let padding = to_usize(PADDING.start)..to_usize(PADDING.end);
    let journal = lock(&drive.0).files[LOG].flushed[padding.clone()].to_vec();
    assert_damaged(&edited(&older, |it| it[padding].copy_from_slice(&journal)));
}
