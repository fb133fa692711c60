//! The released log formats move into segments, with a kill or a power loss at each step.

use super::Drive;
use super::model::{ME, Model, fail_at_steps, next};
use crate::FeatureLevel;
use crate::storage::disk::{FILE, rewrite_as_table};
use crate::storage::folder::Folder;
use crate::storage::space::DiskSpace;
use crate::storage::{LogStore, OpenError};
use crate::tests::id;
use redb::{ReadableDatabase, ReadableTable, TableDefinition};
use std::io;
use std::sync::Arc;

fn meta(drive: &Drive, key: &str) -> Vec<u8> {
    let file = drive.copy().backend(FILE).unwrap();
    let db = Arc::<DiskSpace>::default().database(file).unwrap();
    let table = TableDefinition::<&str, &[u8]>::new("meta");
    let table = db.begin_read().unwrap().open_table(table).unwrap();
    table.get(key).unwrap().unwrap().value().to_vec()
}

/// A compacted log that needs two segments. At level 2, its last entry is only in the journal.
async fn table(level: FeatureLevel) -> (Drive, Model) {
    let (drive, mut model) = (Drive::default(), Model::default());
    let store = drive.log(ME).unwrap();
    model.vote(&store, 1).await.unwrap();
    let lens = [5, 5_000, 300, 300];
    model.append(&store, 1, &lens).await.unwrap();
    store.save_committed(Some(id(1, 2)));
    model.purge(&store, 0).await.unwrap();
    let has_journal = level > FeatureLevel::V1;
    if has_journal {
        model.raise(&store, 1, level).await.unwrap();
        model.append(&store, 1, &[5]).await.unwrap();
    }
    store.close().await;
    rewrite_as_table(Arc::new(drive.clone()), has_journal.into());
    assert_eq!(meta(&drive, "format")[0], 4 + u8::from(has_journal));
    (drive, model)
}

async fn append(store: &LogStore, model: &mut Model) -> io::Result<()> {
    assert_eq!(store.committed(), Some(id(1, 2)));
    model.append(store, 1, &[5]).await
}

async fn check_migration(level: FeatureLevel, stride: u64) {
    let (drive, model) = table(level).await;
    let (steps, migrated) = fail_at_steps(stride, (&drive, &model), append).await;
    assert!(steps > 20, "{steps} writes and syncs");
    assert_eq!(meta(&migrated, "format")[..2], [6, level.get()]);
    assert_eq!(migrated.segments().len(), 3);
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn format_4_migrates_after_a_failure_at_any_step() {
    check_migration(FeatureLevel::V1, 1).await;
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn format_5_and_its_journal_migrate_after_a_failure_at_any_step() {
    check_migration(FeatureLevel::V2, 1).await;
}

#[tokio::test]
async fn format_5_and_its_journal_migrate_after_a_failure_at_sampled_steps() {
    check_migration(FeatureLevel::V2, 17).await;
}

#[tokio::test]
async fn a_truncated_entry_does_not_return_from_the_journal() {
    let (drive, mut model) = table(FeatureLevel::V2).await;
    let store = model.restart(&drive, "with the journal").await;
    model
        .truncate_after(&store, next(&store) - 2)
        .await
        .unwrap();
    model.restart(&drive.copy(), "after the truncation").await;
}

#[tokio::test]
async fn a_new_log_starts_in_segments() {
    let drive = Drive::default();
    drive.log(ME).unwrap().close().await;
    assert_eq!(meta(&drive, "format")[..2], [6, 1]);
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn a_passing_io_error_during_the_migration_loses_nothing() {
    let (table, model) = table(FeatureLevel::V2).await;
    for operation in 0.. {
        let drive = table.copy();
        crate::util::lock(&drive.0).error_in = Some(operation);
        drop(drive.log(ME));
        let has_failed = crate::util::lock(&drive.0).error_in.take().is_none();
        let when = format!("operation {operation}");
        model.clone().restart(&drive, &when).await;
        if !has_failed {
            break;
        }
    }
}

#[tokio::test]
async fn the_table_is_refused_beside_segments_that_have_gone_on() {
    let (drive, mut model) = table(FeatureLevel::V2).await;
    let (table, store) = (drive.content(FILE), drive.log(ME).unwrap());
    append(&store, &mut model).await.unwrap();
    store.close().await;
    drive.replace(FILE, &table);
    assert!(matches!(drive.log(ME), Err(OpenError::Damaged { .. })));
    assert_eq!(drive.segments().len(), 3);
}

#[tokio::test]
async fn a_journal_with_a_torn_head_opens_at_every_start() {
    let (drive, mut model) = table(FeatureLevel::V2).await;
    drive.open(FILE).unwrap().put(490, &[7; 8]).unwrap();
    for when in ["the first start", "the second start"] {
        model.restart(&drive, when).await.close().await;
    }
}
