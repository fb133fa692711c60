//! openraft's storage suite, and the log store's own rules.

mod read_ahead;
mod transfer;

use crate::OpenError;
use crate::format::types::LogEntry;
use crate::raft::apply::Applier;
use crate::raft::log_store::RaftStore;
use crate::raft::types::Types;
use crate::snapshot::Snapshots;
use crate::storage::LogStore;
use crate::storage::disk::{Disk, Owner, rewrite_as_table};
use crate::storage::folder::Directory;
use crate::tests::world::CLUSTER;
use crate::tests::{app, append, id, large, normal, open_store as open, owner, vote};
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use std::path::Path;
use std::sync::Arc;
use synod_wire::{ClusterId, Hash, Token};
use tempfile::TempDir;

struct Fresh;

impl StoreBuilder<Types, RaftStore, Applier, TempDir> for Fresh {
    async fn build(&self) -> Result<(TempDir, RaftStore, Applier), StorageError<Types>> {
        let dir = TempDir::new().unwrap();
        let store = open(dir.path());
        let snapshots = Arc::new(Snapshots::open(dir.path()));
        let machine = Applier::new(app::application().state, store.clone(), snapshots);
        Ok((dir, RaftStore(store), machine))
    }
}

type Theirs = Suite<Types, RaftStore, Applier, Fresh, TempDir>;

macro_rules! suite {
    ($($name:ident),* $(,)?) => { $(
        #[tokio::test(flavor = "multi_thread")]
        async fn $name() {
            let (_dir, store, machine) = Fresh.build().await.unwrap();
            Theirs::$name(store, machine).await.unwrap();
        }
    )* };
}

mod theirs {
    use super::*;
    suite!(
        last_membership_in_log_initial,
        last_membership_in_log,
        last_membership_in_log_multi_step,
        get_membership_initial,
        get_membership_from_log_and_empty_sm,
        get_membership_from_empty_log_and_sm,
        get_membership_from_log_le_sm_last_applied,
        get_membership_from_log_gt_sm_last_applied_1,
        get_membership_from_log_gt_sm_last_applied_2,
        get_initial_state_without_init,
        get_initial_state_membership_from_empty_log_and_sm,
        get_initial_state_membership_from_sm_inlog_is_smaller,
        get_initial_state_membership_from_log_insm_is_smaller,
        get_initial_state_with_state,
        get_initial_state_last_log_gt_sm,
        get_initial_state_last_log_lt_sm,
        get_initial_state_inverted_log_order,
        get_initial_state_conflict_at_same_index,
        get_initial_state_log_ids,
        get_initial_state_re_apply_committed,
        save_vote,
        get_log_entries,
        limited_get_log_entries,
        leader_bounded_stream,
        entries_stream,
        try_get_log_entry,
        log_reader_reads_new_entries,
        initial_logs,
        get_log_state,
        get_log_id,
        last_id_in_log,
        last_applied_state,
        purge_logs_upto_0,
        purge_logs_upto_5,
        purge_logs_upto_20,
        delete_logs_after_11,
        delete_logs_after_5,
        delete_logs_after_0,
        delete_logs_after_none,
        append_to_log,
        snapshot_meta,
        snapshot_meta_optional,
        apply_single,
        apply_multiple,
    );
}

fn up(term: u64, index: u64, author: u8) -> LogEntry {
    normal(id(term, index), index, app::up(author.into()))
}

#[tokio::test]
async fn committed_entries_are_never_truncated() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    append(&store, (0..10).map(|i| up(1, i, 1)).collect())
        .await
        .unwrap();
    store.save_vote(vote(7, 3, true)).await.unwrap();
    store.save_committed(Some(id(1, 5)));
    for last in [None, Some(id(1, 0)), Some(id(1, 4))] {
        let why = store.truncate_after(last).await.unwrap_err().to_string();
        assert!(
            why.contains("6 is committed") && why.contains("(7, 3)"),
            "names what and who asked: {why}"
        );
    }
    assert_eq!(store.entries(0..u64::MAX).await.unwrap().len(), 10);
    store.truncate_after(Some(id(1, 5))).await.unwrap();
    assert_eq!(store.entries(0..u64::MAX).await.unwrap().len(), 6);
}

#[tokio::test]
async fn log_vote_commit_and_chain_hash_survive_a_restart() {
    let dir = TempDir::new().unwrap();
    let vote = vote(7, 3, false);
    let (before, tip) = {
        let store = open(dir.path());
        append(&store, (0..10).map(|i| up(1, i, 1)).collect())
            .await
            .unwrap();
        store.truncate_after(Some(id(1, 7))).await.unwrap();
        append(&store, vec![up(2, 8, 1)]).await.unwrap();
        store.save_vote(vote).await.unwrap();
        store.save_committed(Some(id(1, 4)));
        let found = (
            store.entries(0..u64::MAX).await.unwrap(),
            store.at(8).unwrap(),
        );
        store.close().await;
        found
    };
    let store = open(dir.path());
    assert_eq!(store.entries(0..u64::MAX).await.unwrap(), before);
    assert_eq!((before.len(), store.at(8).unwrap()), (9, tip));
    assert_eq!(store.vote(), Some(vote));
    assert_eq!(store.committed(), Some(id(1, 4)));
    assert_eq!(*store.durable().borrow(), Some(id(2, 8)));
    // The hash chain continues where it ended.
    let other_dir = TempDir::new().unwrap();
    let other = open(other_dir.path());
    append(&store, vec![up(2, 9, 1)]).await.unwrap();
    append(&other, before.into_iter().chain([up(2, 9, 1)]).collect())
        .await
        .unwrap();
    assert_eq!(store.at(9).unwrap(), other.at(9).unwrap());
}

#[tokio::test]
async fn equal_ids_with_other_content_have_another_chain_hash_from_there_on() {
    let (a_dir, b_dir) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (a, b) = (open(a_dir.path()), open(b_dir.path()));
    append(&a, vec![up(1, 0, 1), up(1, 1, 1), up(1, 2, 1)])
        .await
        .unwrap();
    append(&b, vec![up(1, 0, 1), up(1, 1, 2), up(1, 2, 1)])
        .await
        .unwrap();
    let same = |i| a.at(i).unwrap() == b.at(i).unwrap();
    assert_eq!([same(0), same(1), same(2)], [true, false, false]);
    assert_eq!(a.holds(&up(1, 1, 2)).await.unwrap(), Some((true, false)));
    assert_eq!(a.holds(&up(1, 3, 2)).await.unwrap(), None);
}

/// Group commit: the disk is busy with the first entry until the others are there.
#[tokio::test(flavor = "multi_thread")]
async fn appends_during_a_sync_share_the_next_one() {
    let dir = TempDir::new().unwrap();
    open(dir.path()).close().await;
    let (busy, done) = std::sync::mpsc::channel::<()>();
    let opened = LogStore::with(|durable| {
        let flushed = move |last| {
            durable(last);
            // Blocks until the test drops the sender.
            let _ = done.recv();
        };
        Disk::open(dir.path(), &owner(Token(1)), flushed)
    });
    // `busy` must be dropped first if this test fails, because the store waits for its writer.
    let (store, busy) = (opened.unwrap(), busy);
    let (mut on_disk, mut answers) = (store.durable(), Vec::new());
    for index in 0..100 {
        let (done, flushed) = tokio::sync::oneshot::channel();
        let entry = vec![up(1, index, 1)];
        store
            .append(entry, Box::new(|result| drop(done.send(result))))
            .await
            .unwrap();
        answers.push(flushed);
        if index == 0 {
            on_disk.wait_for(Option::is_some).await.unwrap();
        }
    }
    drop(busy);
    for flushed in answers {
        flushed.await.unwrap().unwrap();
    }
    assert_eq!(store.flushes(), 2);
    store.close().await;
}

/// Purged entries free their disk space.
#[tokio::test]
async fn purging_bounds_the_size_of_the_files() {
    let dir = TempDir::new().unwrap();
    let (store, mut lens) = (open(dir.path()), Vec::new());
    // 6 MB in rounds of 200 KB.
    for round in 0..30 {
        let (first, next) = (100 * round, 100 * (round + 1));
        let entries = (first..next).map(|index| normal(id(1, index), index, large(2_000)));
        append(&store, entries.collect()).await.unwrap();
        if round > 0 {
            store.purge(id(1, first - 1)).await.unwrap();
        }
        let files = std::fs::read_dir(dir.path()).unwrap();
        lens.push(
            files
                .map(|it| it.unwrap().metadata().unwrap().len())
                .sum::<u64>(),
        );
    }
    assert!(lens[29] <= 2 * lens[4], "{lens:?}");
    store.close().await;
}

/// After a clean close, redb does not verify its own checksums.
#[tokio::test]
async fn a_flipped_bit_in_an_entry_is_reported_with_file_offset_and_index() {
    refuses_one_other_bit(|_| {}, "segment.00000001").await;
    refuses_one_other_bit(as_table, "log.redb").await;
}

fn as_table(dir: &Path) {
    rewrite_as_table(Arc::new(Directory(dir.to_owned())), 0);
}

async fn refuses_one_other_bit(convert: fn(&Path), file: &str) {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    let author = |i| if i == 7 { 0xa7 } else { 1 };
    append(&store, (0..20).map(|i| up(1, i, author(i))).collect())
        .await
        .unwrap();
    store.close().await;
    drop(store);
    convert(dir.path());
    let path = dir.path().join(file);
    let mut bytes = std::fs::read(&path).unwrap();
    let marks = bytes.windows(20).enumerate();
    let marks = marks.filter(|(_, window)| window.iter().all(|byte| *byte == 0xa7));
    let places: Vec<usize> = marks.map(|(at, _)| at).collect();
    assert!(!places.is_empty(), "the address of the author of entry 8");
    places.iter().for_each(|at| bytes[*at] ^= 1);
    std::fs::write(&path, &bytes).unwrap();
    let Err(why) = LogStore::open(dir.path(), &owner(Token(1))) else {
        panic!("a damaged log was opened");
    };
    let reported = why.to_string();
    assert!(matches!(why, OpenError::Damaged { .. }), "{reported}");
    assert!(
        reported.contains(file) && reported.contains("entry 8"),
        "{reported}"
    );
    let (_, rest) = reported.split_once("bytes ").expect("an offset");
    let (from, to) = rest.split(':').next().unwrap().split_once(" to ").unwrap();
    let named = from.parse().unwrap()..=to.parse::<usize>().unwrap();
    assert!(places.iter().any(|at| named.contains(at)), "{reported}");
    assert!(named.count() < 100, "one entry: {reported}");
}

/// No chain hash covers the vote, or the first byte of a page, which gives the page's type.
#[tokio::test]
async fn a_flipped_bit_in_the_vote_or_a_page_header_is_detected() {
    believes_no_other_bit(|_| {}).await;
    believes_no_other_bit(as_table).await;
}

async fn believes_no_other_bit(convert: fn(&Path)) {
    const PAGE_LEN: usize = 4_096;
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    append(&store, (0..200).map(|i| up(1, i, 1)).collect())
        .await
        .unwrap();
    // postcard encodes this as eight bytes 0xa7 and one more.
    let term: u64 = (0..9).map(|group| 0x27_u64 << (7 * group)).sum();
    let vote = vote(term, 3, true);
    store.save_vote(vote).await.unwrap();
    let entries = store.entries(0..u64::MAX).await.unwrap();
    store.close().await;
    drop(store);
    convert(dir.path());
    let path = dir.path().join("log.redb");
    let whole = std::fs::read(&path).unwrap();
    let marks = whole.windows(8).enumerate();
    let marks = marks.filter(|(_, window)| *window == [0xa7; 8]);
    let votes: Vec<usize> = marks.map(|(at, _)| at).collect();
    let heads = (PAGE_LEN..whole.len()).step_by(PAGE_LEN);
    let heads = heads.filter(|at| [1, 2].contains(&whole[*at]));
    let (mut refused, places) = (0, heads.map(|at| vec![at]).chain([votes]));
    for places in places {
        let mut bytes = whole.clone();
        places.iter().for_each(|at| bytes[*at] ^= 4);
        std::fs::write(&path, bytes).unwrap();
        match LogStore::open(dir.path(), &owner(Token(1))) {
            Err(why) => {
                let told = why.to_string();
                assert!(matches!(why, OpenError::Damaged { .. }), "{told}");
                assert!(told.contains("log.redb"), "{told}");
                refused += 1;
            }
            // The page is unused.
            Ok(store) => {
                assert_eq!(store.vote(), Some(vote), "{places:?}");
                assert_eq!(store.entries(0..u64::MAX).await.unwrap(), entries);
                store.close().await;
            }
        }
    }
    assert!(refused > 1, "{refused}");
}

#[tokio::test]
async fn a_long_log_is_read_from_memory_and_disk_without_a_gap() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    for start in (0..3_000).step_by(100) {
        append(&store, (start..start + 100).map(|i| up(1, i, 1)).collect())
            .await
            .unwrap();
    }
    let indexes: Vec<u64> = store
        .entries(5..2_995)
        .await
        .unwrap()
        .iter()
        .map(|e| e.log_id.index)
        .collect();
    assert_eq!(indexes, (5..2_995).collect::<Vec<_>>());
    assert!(store.entries(3_000..4_000).await.unwrap().is_empty());
}

/// A lagging follower costs the leader no more memory than the request that it is sent.
#[tokio::test]
async fn large_entries_are_read_from_the_disk_in_pieces_without_a_gap() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    // Each entry has 40 KB.
    let large = |index| normal(id(1, index), 1, large(40_000));
    for first in (0..100).step_by(10) {
        let entries = (first..first + 10).map(large).collect();
        append(&store, entries).await.unwrap();
    }
    let mut indexes = Vec::new();
    while indexes.len() < 100 {
        let next = indexes.len() as u64;
        let piece = store.first_entries(next..100).await.unwrap();
        assert!((1..50).contains(&piece.len()), "{}", piece.len());
        indexes.extend(piece.iter().map(|entry| entry.log_id.index));
    }
    assert_eq!(indexes, (0..100).collect::<Vec<_>>());
    store.close().await;
    drop(store);
    let (disk, _) = Disk::open(dir.path(), &owner(Token(1)), |_| ()).unwrap();
    let piece = disk.read(7, 100, 1).unwrap();
    assert_eq!(piece.iter().map(|r| r.id.index).collect::<Vec<_>>(), [7]);
    disk.close().await;
}

#[tokio::test]
async fn the_directory_of_another_cluster_or_token_is_refused_with_both_names() {
    let dir = TempDir::new().unwrap();
    open(dir.path()).close().await;
    let other = ClusterId(Hash([2; 32]));
    for (cluster, token) in [(other, Token(1)), (CLUSTER, Token(2))] {
        let Err(why) = LogStore::open(
            dir.path(),
            &Owner {
                cluster,
                ..owner(token)
            },
        ) else {
            panic!("{cluster} {token} opened it")
        };
        assert!(
            matches!(
                why,
                OpenError::Foreign {
                    found_cluster: CLUSTER,
                    found_token: Token(1),
                    ..
                }
            ),
            "{why}"
        );
        assert!(
            why.to_string().contains(&cluster.to_string())
                && why.to_string().contains(&CLUSTER.to_string())
        );
    }
    open(dir.path()).close().await;
}

#[tokio::test]
async fn an_older_log_format_is_refused_with_its_number() {
    let dir = TempDir::new().unwrap();
    open(dir.path()).close().await;
    let meta = redb::TableDefinition::<&str, &[u8]>::new("meta");
    let db = redb::Database::open(dir.path().join("log.redb")).unwrap();
    let txn = db.begin_write().unwrap();
    txn.open_table(meta)
        .unwrap()
        .insert("format", &[1u8][..])
        .unwrap();
    txn.commit().unwrap();
    drop(db);
    let Err(why) = LogStore::open(dir.path(), &owner(Token(1))) else {
        panic!("an old log was opened");
    };
    assert!(
        matches!(&why, OpenError::Format { found, .. } if *found == [1]),
        "{why}"
    );
    assert!(why.to_string().contains("expected log format 4"), "{why}");
}

/// The write also has more buffers than one system call takes.
#[tokio::test]
async fn segments_are_compacted_in_one_step() {
    let dir = TempDir::new().unwrap();
    let store = open(dir.path());
    append(&store, (0..3_000).map(|index| up(1, index, 1)).collect())
        .await
        .unwrap();
    store.close().await;
    let store = open(dir.path());
    store.purge(id(1, 2_999)).await.unwrap();
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}
