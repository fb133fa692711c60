//! Reading ahead gives the same answers as reading each entry alone.

use super::*;
use crate::storage::{ReadAhead, is_damage};
use std::os::unix::fs::FileExt as _;

/// A 50 kB entry. Thirty exceed the limit of one read.
fn entry(index: u64) -> LogEntry {
    normal(id(1, index), 0, large(50_000))
}

/// Returns the number of damaged entries.
async fn assert_same_answers(store: &LogStore, entries: &[LogEntry]) -> usize {
    let (mut reader, mut damaged) = (ReadAhead::new(store, entries), 0);
    for entry in entries {
        let found = reader.holds(entry).await.map_err(|why| is_damage(&why));
        let expected = store.holds(entry).await.map_err(|why| is_damage(&why));
        assert_eq!(found, expected, "{}", entry.log_id);
        damaged += usize::from(found == Err(true));
    }
    damaged
}

async fn fill(store: &LogStore) {
    append(store, (0..30).map(entry).collect()).await.unwrap();
    let is_synced = |last: &Option<_>| *last == Some(id(1, 29));
    store.durable().wait_for(is_synced).await.unwrap();
    store.evict_tail();
}

#[tokio::test]
async fn purged_differing_cached_missing_and_unordered_entries_get_the_same_answers() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    fill(&store).await;
    append(&store, (30..33).map(entry).collect()).await.unwrap();
    store.purge(id(1, 2)).await.unwrap();
    let mut entries = Vec::from_iter((0..36).map(entry));
    (entries[9], entries[28]) = (up(1, 9, 1), up(2, 28, 1));
    assert_eq!(assert_same_answers(&store, &entries).await, 0);
    let unordered = [7, 7, 5, u64::MAX, 20].map(entry);
    assert_eq!(assert_same_answers(&store, &unordered).await, 0);
}

#[tokio::test]
async fn a_damaged_entry_does_not_hide_its_neighbours() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    fill(&store).await;
    let files = std::fs::read_dir(dir.path()).unwrap().flatten();
    let segments = files.filter(|it| it.file_name().to_string_lossy().starts_with("segment."));
    let path = segments.map(|it| it.path()).max().unwrap();
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(b"damage", 525_000).unwrap();
    assert_eq!(assert_same_answers(&store, &[5, 20].map(entry)).await, 0);
    assert_eq!(store.damage(), None, "the entries in the gap were read");
    let entries = Vec::from_iter((0..30).map(entry));
    assert_eq!(assert_same_answers(&store, &entries).await, 1);
}
