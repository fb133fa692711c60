//! The format marker, by which an older release decides whether it can open a log file.

use super::V2;
use crate::format::types::LogEntry;
use crate::storage::LogStore;
use crate::storage::disk::FILE;
use crate::tests::app::up;
use crate::tests::{append, id, normal, open_store};
use crate::*;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use synod_wire::Hash;
use tempfile::TempDir;

const LEVEL_1: [u8; 2] = [6, 1];
const LEVEL_2: [u8; 2] = [6, 2];

fn entries() -> Vec<LogEntry> {
    let proposals = [up(1), Proposal::raise(V2), up(1)];
    let entry = |(index, proposal)| normal(id(1, index), 0, proposal);
    (0..).zip(proposals).map(entry).collect()
}

/// Opens the store, changes it, closes it, and reads the marker.
async fn marker_after(
    dir: &TempDir,
    change: impl AsyncFnOnce(&LogStore) -> std::io::Result<()>,
) -> Vec<u8> {
    let store = open_store(dir.path());
    change(&store).await.unwrap();
    store.close().await;
    drop(store);
    let db = Database::open(dir.path().join(FILE)).unwrap();
    let meta = TableDefinition::<&str, &[u8]>::new("meta");
    let meta = db.begin_read().unwrap().open_table(meta).unwrap();
    meta.get("format").unwrap().unwrap().value().to_vec()
}

#[tokio::test]
async fn the_marker_changes_with_the_level_entry_and_returns_when_that_is_truncated() {
    let dir = TempDir::new().unwrap();
    let add = async |range: std::ops::Range<usize>| {
        marker_after(&dir, async |it| append(it, entries()[range].to_vec()).await).await
    };
    let keep = async |last| {
        marker_after(&dir, async |it| it.truncate_after(Some(id(1, last))).await).await
    };
    assert_eq!(add(0..1).await, LEVEL_1);
    assert_eq!(add(1..3).await, LEVEL_2);
    assert_eq!(keep(1).await, LEVEL_2);
    assert_eq!(keep(0).await, LEVEL_1);
    assert_eq!(add(1..3).await, LEVEL_2);
    let compacted = marker_after(&dir, async |it| it.purge(id(1, 1)).await).await;
    assert_eq!(compacted, LEVEL_2);
    assert_eq!(keep(1).await, LEVEL_2);
}

#[tokio::test]
async fn a_received_snapshot_brings_its_own_level() {
    for (level, expected) in [(FeatureLevel::V1, &LEVEL_1[..]), (V2, &LEVEL_2[..])] {
        let install = async |store: &LogStore| {
            // The level entry was never committed: the snapshot comes from a later term.
            append(store, entries()).await?;
            store.record_level(level).await?;
            store.continue_at(id(2, 9), Hash::ZERO);
            store.purge(id(2, 9)).await
        };
        assert_eq!(
            marker_after(&TempDir::new().unwrap(), install).await,
            expected
        );
    }
}
