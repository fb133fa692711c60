//! The released log formats move into segments, with a kill or a power loss at each step.

use super::model::{ME, Model, fail_at_each_step, next};
use super::{Drive, TABLE};
use crate::FeatureLevel;
use crate::format::extend;
use crate::format::record::Record;
use crate::storage::disk::{FILE, released_journal};
use crate::storage::folder::Folder;
use crate::storage::space::DiskSpace;
use crate::storage::{LogStore, OpenError};
use crate::tests::{id, large, normal};
use redb::{ReadableDatabase, TableDefinition};
use std::io;
use std::sync::Arc;

fn meta(drive: &Drive, key: &str) -> Vec<u8> {
    let file = drive.copy().backend(FILE).unwrap();
    let db = Arc::<DiskSpace>::default().database(file).unwrap();
    let table = TableDefinition::<&str, &[u8]>::new("meta");
    let table = db.begin_read().unwrap().open_table(table).unwrap();
    table.get(key).unwrap().unwrap().value().to_vec()
}

/// A compacted log in format 4. Each entry is one step of the migration.
async fn format_4() -> (Drive, Model) {
    let (drive, mut model) = (Drive::new(TABLE), Model::default());
    let store = drive.log(ME).unwrap();
    model.vote(&store, 1).await.unwrap();
    model
        .append(&store, 1, &[5, 5_000, 300, 300])
        .await
        .unwrap();
    model.purge(&store, 0).await.unwrap();
    store.close().await;
    assert_eq!(meta(&drive, "format"), [4]);
    (drive, model)
}

/// The same in format 5, with a last entry that is only in the journal.
async fn format_5() -> (Drive, Model) {
    let (drive, mut model) = format_4().await;
    let store = drive.log(ME).unwrap();
    model.raise(&store, 1, FeatureLevel::V2).await.unwrap();
    let (index, crashed) = (next(&store), drive.copy());
    let (_, before) = store.at(index - 1).unwrap().unwrap();
    let entry = normal(id(1, index), 0, large(5));
    let record = Record::new(before, entry.log_id, extend(Vec::new(), &entry).into());
    model.add(&store, vec![entry]).await.unwrap();
    let epoch = postcard::from_bytes(&meta(&crashed, "journal")).unwrap();
    let file = crashed.open(FILE).unwrap();
    file.put(480, &released_journal(&[], epoch, &[&[record]]))
        .unwrap();
    file.sync().unwrap();
    assert_eq!(meta(&crashed, "format"), [5, 2]);
    (crashed, model)
}

/// Commits level 3, and writes during and after the migration.
async fn migrate(store: &LogStore, model: &mut Model) -> io::Result<()> {
    model.raise(store, 1, FeatureLevel::V3).await?;
    store.save_committed(store.last());
    // Each write is followed by at least one step.
    for _ in 0..5 {
        model.append(store, 1, &[5]).await?;
    }
    Ok(())
}

async fn migrates_after_any_failure((drive, model): (Drive, Model)) {
    let (_, migrated) = fail_at_each_step((&drive, &model), migrate).await;
    assert_eq!(meta(&migrated, "format"), [6, 3]);
    assert_eq!(migrated.segments().len(), 3);
}

#[tokio::test]
#[ignore = ".ci/full soak"]
async fn format_4_migrates_after_a_failure_at_any_step() {
    migrates_after_any_failure(format_4().await).await;
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = ".ci/run"]
    async fn format_5_and_its_journal_migrate_after_a_failure_at_any_step() {
        migrates_after_any_failure(format_5().await).await;
    }
}

#[tokio::test]
async fn a_truncated_entry_does_not_return_from_the_journal() {
    let (drive, mut model) = format_5().await;
    let store = model.restart(&drive, "with the journal").await;
    model
        .truncate_after(&store, next(&store) - 2)
        .await
        .unwrap();
    model.restart(&drive.copy(), "after the truncation").await;
}

#[tokio::test]
async fn a_node_can_go_back_if_level_3_is_never_committed() {
    let (drive, mut model) = format_5().await;
    let store = drive.log(ME).unwrap();
    store.save_committed(store.last());
    model.raise(&store, 1, FeatureLevel::V3).await.unwrap();
    store.close().await;
    let store = model.restart(&drive, "uncommitted").await;
    assert_eq!(meta(&drive, "format"), [5, 3]);
    model
        .truncate_after(&store, next(&store) - 2)
        .await
        .unwrap();
    assert_eq!(meta(&drive, "format"), [5, 2]);
    assert!(drive.segments().is_empty());
}

#[tokio::test]
async fn the_table_is_refused_beside_segments_that_have_gone_on() {
    let (drive, mut model) = format_5().await;
    let (table, store) = (drive.content(FILE), drive.log(ME).unwrap());
    migrate(&store, &mut model).await.unwrap();
    store.close().await;
    drive.replace(FILE, &table);
    assert!(matches!(drive.log(ME), Err(OpenError::Damaged { .. })));
    assert_eq!(drive.segments().len(), 3);
}

#[tokio::test]
async fn a_journal_with_a_torn_head_opens_at_every_start() {
    let (drive, mut model) = format_5().await;
    drive.open(FILE).unwrap().put(490, &[7; 8]).unwrap();
    for when in ["the first start", "the second start"] {
        model.restart(&drive, when).await.close().await;
    }
}
