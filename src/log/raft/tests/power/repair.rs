//! A start that no peer helps keeps its vote, the readable entries and the damaged files, whenever the power fails.

mod in_place;

use super::model::{ME, next, running};
use super::{Drive, SHORT_SEGMENTS};
use crate::format::types::LogEntry;
use crate::storage::disk::{FILE, rewrite_as_table};
use crate::storage::folder::Folder;
use crate::tests::{app::application, append, id, large, normal, owner, vote};
use crate::util::lock;
use crate::{Files, OpenError, RESTORED_MARKER};
use std::path::Path;
use std::sync::Arc;

const SECOND: &str = "segment.00000002";

/// Eight entries. The last two have replaced three of an earlier term, which are still in a segment.
async fn written() -> (Drive, Vec<LogEntry>) {
    let drive = Drive::default();
    let store = drive.log(ME).unwrap();
    let add = async |term, count| {
        for _ in 0..count {
            let entry = normal(id(term, next(&store)), 0, large(1_400));
            append(&store, vec![entry]).await.unwrap();
        }
    };
    store.save_vote(vote(2, 3, true)).await.unwrap();
    add(1, 9).await;
    store.truncate_after(Some(id(1, 5))).await.unwrap();
    add(2, 2).await;
    let entries = store.entries(0..u64::MAX).await.unwrap();
    store.close().await;
    (drive, entries)
}

fn open(drive: &Drive) -> Result<Files, OpenError> {
    let (folder, dir): (Arc<dyn Folder>, _) = (Arc::new(drive.clone()), Path::new("a drive"));
    Files::within(&folder, dir, &owner(ME), SHORT_SEGMENTS, application())
}

fn start(drive: &Drive) -> Result<(), OpenError> {
    in_place::start_among(drive, &[])
}

async fn entries(drive: &Drive) -> Vec<LogEntry> {
    drive.log(ME).unwrap().entries(0..u64::MAX).await.unwrap()
}

fn has(drive: &Drive, name: &str) -> bool {
    drive.names().unwrap().iter().any(|it| it == name)
}

/// Damages the entry, or its header, at this offset.
fn flip(drive: &Drive, name: &str, at: usize) -> Vec<u8> {
    let mut bytes = drive.content(name);
    bytes[at] ^= 1;
    drive.replace(name, &bytes);
    bytes
}

#[tokio::test]
async fn the_entries_before_the_damage_are_kept_and_replaced_ones_stay_away() {
    let (whole, all) = written().await;
    start(&whole).unwrap();
    assert!(!has(&whole, RESTORED_MARKER));
    for (name, at, kept) in [(FILE, 0, 8), (SECOND, 2_000, 4)] {
        let drive = whole.copy();
        let damaged = flip(&drive, name, at);
        start(&drive).unwrap();
        assert_eq!(entries(&drive).await, all[..kept], "{name} {at}");
        assert_eq!(drive.content(&format!("damaged.1.{name}")), damaged);
        assert!(has(&drive, RESTORED_MARKER));
        let has_vote = drive.log(ME).unwrap().vote() == Some(vote(2, 3, true));
        assert_eq!(has_vote, name != FILE);
    }
}

#[tokio::test]
async fn a_running_log_reads_and_truncates_behind_a_damaged_header() {
    let (drive, store, _) = running(&[&[5; 8]]).await;
    let all = store.entries(0..8).await.unwrap();
    store.close().await;
    let store = drive.log(ME).unwrap();
    flip(&drive, "segment.00000001", 3);
    assert!(store.entries(1..2).await.is_err() && store.damage().is_some());
    assert_eq!(store.entries(2..8).await.unwrap(), all[2..]);
    store.truncate_after(Some(id(1, 4))).await.unwrap();
    assert_eq!(store.entries(2..8).await.unwrap(), all[2..5]);
}

#[tokio::test]
async fn the_rows_before_the_damage_are_kept_from_a_table() {
    let (drive, all) = written().await;
    let hash = drive.log(ME).unwrap().at(4).unwrap().unwrap().1;
    rewrite_as_table(Arc::new(drive.clone()), 0);
    let content = drive.content(FILE);
    for (at, _) in content
        .windows(32)
        .enumerate()
        .filter(|(_, it)| *it == hash.0)
    {
        flip(&drive, FILE, at);
    }
    start(&drive).unwrap();
    assert_eq!(entries(&drive).await, all[..4]);
}

#[tokio::test]
async fn the_files_of_earlier_repairs_neither_stop_a_start_nor_are_deleted_by_it() {
    let (drive, _) = written().await;
    let mut damaged = Vec::new();
    for _ in 0..10 {
        damaged.push(flip(&drive, FILE, 0));
        start(&drive).unwrap();
        drive.remove(RESTORED_MARKER).unwrap();
    }
    let kept = (1..=10).map(|set| drive.content(&format!("damaged.{set}.{FILE}")));
    assert!(kept.eq(damaged));
}

/// Starts a copy of the drive for each read, write or sync, which fails once. Then it starts the copy again.
fn after_each_passing_error(whole: &Drive) -> impl Iterator<Item = Drive> {
    (0..).map_while(|operation| {
        let drive = whole.copy();
        lock(&drive.0).error_in = Some(operation);
        drop(start(&drive));
        let has_failed = lock(&drive.0).error_in.take().is_none();
        start(&drive).unwrap_or_else(|why| panic!("operation {operation}: {why}"));
        has_failed.then_some(drive)
    })
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn a_passing_io_error_costs_neither_the_vote_nor_an_entry() {
    let (whole, all) = written().await;
    assert!(after_each_passing_error(&whole).all(|it| !has(&it, RESTORED_MARKER)));
    flip(&whole, SECOND, 2_000);
    for drive in after_each_passing_error(&whole) {
        assert_eq!(entries(&drive).await, all[..4]);
    }
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn a_repair_survives_a_power_failure_at_any_step() {
    let (whole, all) = written().await;
    let damaged = flip(&whole, SECOND, 2_000);
    for step in 0.. {
        let failing = whole.copy();
        lock(&failing.0).left = Some(step);
        let is_done = start(&failing).is_ok();
        for chance in 0..3 {
            let drive = failing.after_the_failure(step * 3 + chance);
            start(&drive).unwrap_or_else(|why| panic!("step {step}: {why}"));
            assert_eq!(entries(&drive).await, all[..4], "step {step}");
            assert_eq!(drive.log(ME).unwrap().vote(), Some(vote(2, 3, true)));
            assert_eq!(drive.content(&format!("damaged.1.{SECOND}")), damaged);
            assert!(has(&drive, RESTORED_MARKER) && !has(&drive, "damaged.2.log.redb"));
        }
        if is_done {
            break;
        }
    }
}
