//! A new leader's probes repeat entries that the follower has only on disk.

use super::*;

#[tokio::test]
async fn repeated_entries_are_all_compared_in_a_few_disk_reads() {
    let (engine, _fence, _dir) = follower().await;
    let store = &engine.0.out.store;
    let mut entries = vec![first(&[1, 2, 3])];
    entries.extend((1..200).map(|index| up(1, index, 7)));
    let probe = append(1, None, None, entries.clone(), None);
    assert_eq!(say(&engine, &probe).await, "Success");
    let is_synced = |last: &Option<LogId>| *last == Some(id(1, 199));
    store.durable().wait_for(is_synced).await.unwrap();
    store.evict_tail();

    let before = store.disk_reads();
    assert_eq!(say(&engine, &probe).await, "Success");
    let reads = store.disk_reads() - before;
    assert!((1..10).contains(&reads), "{reads} reads");

    entries[150] = up(1, 150, 8);
    let forged = append(1, None, None, entries, None);
    assert_eq!(say(&engine, &forged).await, "diverged");
    engine.close().await;
}
