//! A repair in place restores every entry and keeps the vote, whatever is damaged and whenever the power fails.

use super::*;
use crate::format::audit::{Audit, Finding};
use crate::format::repair::{Fetched, SourceStatus};
use crate::format::rpc::{Request, Response, Rpc, decode, encode};
use crate::format::snapshot::SnapshotHeader;
use crate::raft::repair::Supplier;
use crate::snapshot::Snapshots;
use crate::storage::LogStore;
use crate::storage::disk::Replacement;
use crate::{Peer, Transport, TransportError};
use futures_util::future::BoxFuture;
use std::time::Duration;
use synod_wire::{Incarnation, Token};

const FIRST: &str = "segment.00000001";

/// A peer that answers from its disk.
pub(super) struct Source {
    store: LogStore,
    snapshots: Snapshots,
    /// It changes the last byte that it sends.
    lies: bool,
}

fn snapshots(drive: &Drive) -> Snapshots {
    let snapshots = Snapshots::within(Arc::new(drive.clone()), Path::new("a drive"));
    snapshots
        .load(|input, hash| application().state.decode(input, hash))
        .unwrap();
    snapshots
}

/// A peer that lies, and then an honest one.
fn sources(drive: &Drive) -> [Arc<Source>; 2] {
    [true, false]
        .map(|lies| Source {
            store: drive.copy().log(ME).unwrap(),
            snapshots: snapshots(&drive.copy()),
            lies,
        })
        .map(Arc::new)
}

struct Links(Vec<Arc<Source>>);

impl Transport for Links {
    fn call(
        &self,
        to: Token,
        request: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        let Rpc::Audit(Audit::Fetch(fetch)) = decode::<Request>(&request).unwrap().rpc else {
            panic!("a repair sends no other request");
        };
        let (source, status) = (
            &self.0[to.0 as usize],
            SourceStatus {
                is_intact: true,
                leads: None,
            },
        );
        let read = |next, len| source.store.supply(next, len);
        let mut fetched = Supplier::default()
            .answer(
                fetch,
                (status, source.store.last()),
                &source.snapshots,
                read,
            )
            .unwrap();
        let last = match &mut fetched {
            Fetched::Entries(entries) => entries[0].last_mut(),
            Fetched::Snapshot { bytes, .. } | Fetched::Copy(bytes) => bytes.last_mut(),
            Fetched::Status(_) | Fetched::Inventory(_) | Fetched::Missing => None,
        };
        last.into_iter()
            .for_each(|byte| *byte ^= u8::from(source.lies));
        Box::pin(std::future::ready(Ok(encode(&Response::Audit(
            Finding::Fetched(fetched),
        )))))
    }
}

/// Opens and repairs the files, on a runtime of its own whose pauses take no time.
pub(super) fn start_among(drive: &Drive, sources: &[Arc<Source>]) -> Result<(), OpenError> {
    let (files, links) = (open(drive)?, Links(sources.to_vec()));
    let peer = |at| {
        (
            Peer {
                token: Token(at),
                incarnation: Incarnation(1),
            },
            true,
        )
    };
    if let Some(repair) = files.pending_repair() {
        *lock(&repair.members) = (0..sources.len() as u64).map(peer).collect();
    }
    let repairing = async move {
        // A repair waits for a disk that fails.
        let repaired = tokio::time::timeout(Duration::from_secs(20), files.repair(&links)).await;
        repaired
            .map_err(|why| OpenError::Engine(why.to_string()))?
            .map(drop)
    };
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        runtime.unwrap().block_on(repairing)
    };
    std::thread::spawn(run).join().unwrap()
}

/// As [`written`], with a snapshot of the first two entries, which are purged.
async fn compacted() -> (Drive, Vec<LogEntry>) {
    let (drive, mut all) = written().await;
    let (store, snapshots) = (drive.log(ME).unwrap(), snapshots(&drive));
    let (last, chain) = store.at(1).unwrap().unwrap();
    let (header, mut draft) = (
        SnapshotHeader {
            last: Some(last),
            chain,
            ..Default::default()
        },
        snapshots.draft(),
    );
    let id = application().state.encode(&header, &mut draft).unwrap();
    snapshots.commit(draft, id, header, 0).unwrap();
    store.purge(last).await.unwrap();
    store.close().await;
    (drive, all.split_off(2))
}

async fn assert_whole(drive: &Drive, all: &[LogEntry], is_lost: bool, case: &str) {
    assert_eq!(entries(drive).await, all, "{case}");
    assert_eq!(
        drive.log(ME).unwrap().vote(),
        Some(vote(2, 3, true)),
        "{case}"
    );
    assert_eq!(has(drive, RESTORED_MARKER), is_lost, "{case}");
    assert!(!has(drive, "damaged.1.log.redb"), "{case}");
}

#[tokio::test]
async fn a_damaged_header_needs_no_peer() {
    let (drive, all) = written().await;
    flip(&drive, SECOND, 3);
    start(&drive).unwrap();
    assert_whole(&drive, &all, false, "").await;
}

#[tokio::test]
async fn a_requested_repair_leaves_an_intact_log_alone() {
    let (drive, all) = written().await;
    crate::storage::quarantine::request(&drive, SECOND).unwrap();
    start(&drive).unwrap();
    assert_whole(&drive, &all, false, "").await;
}

#[tokio::test]
async fn damage_that_reaches_into_an_unlisted_write_makes_a_lost_disk() {
    let (whole, mut all) = written().await;
    let (store, name) = (whole.log(ME).unwrap(), whole.segments().pop().unwrap());
    let (manifest, end) = (whole.copy().content(FILE), whole.content(&name).len());
    let unlisted = [8, 9].map(|index| normal(id(2, index), 0, large(10)));
    append(&store, unlisted.to_vec()).await.unwrap();
    all.extend(unlisted);
    let (drive, mut bytes) = (whole.copy(), whole.content(&name));
    bytes[end - 20..end + 20].fill(0);
    drive.replace(&name, &bytes);
    drive.replace(FILE, &manifest);
    start_among(&drive, &sources(&whole)).unwrap();
    assert_whole(&drive, &all, true, "").await;
}

#[tokio::test]
async fn a_missing_segment_is_fetched_and_only_the_newest_makes_a_lost_disk() {
    let (whole, all) = compacted().await;
    let (sources, names) = (sources(&whole), whole.segments());
    for name in &names {
        let drive = whole.copy();
        drive.remove(name).unwrap();
        start_among(&drive, &sources).unwrap();
        assert_whole(&drive, &all, Some(name) == names.last(), name).await;
    }
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn a_wrong_bit_or_a_wiped_sector_anywhere_is_repaired() {
    let (whole, all) = compacted().await;
    let (sources, names) = (sources(&whole), whole.segments());
    for name in &names {
        let end = whole.content(name).iter().rposition(|it| *it != 0).unwrap();
        for at in (0..end).step_by(61) {
            let drive = whole.copy();
            flip(&drive, name, at);
            start_among(&drive, &sources).unwrap();
            assert_whole(&drive, &all, false, &format!("bit {at} of {name}")).await;
        }
        for at in (0..end).step_by(512) {
            let (drive, mut bytes) = (whole.copy(), whole.content(name));
            bytes[at..].iter_mut().take(512).for_each(|it| *it = 0);
            drive.replace(name, &bytes);
            start_among(&drive, &sources).unwrap();
            let is_lost = Some(name) == names.last() && at + 512 > end;
            assert_whole(&drive, &all, is_lost, &format!("sector {at} of {name}")).await;
        }
    }
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn a_block_that_the_file_system_cannot_read_is_fetched() {
    let (drive, all) = compacted().await;
    let sources = sources(&drive);
    for name in [FIRST, SECOND] {
        let platter = &mut *lock(&drive.0);
        platter.files[platter.seen[name]].bad_at = Some(100);
    }
    start_among(&drive, &sources).unwrap();
    assert_whole(&drive, &all, false, "").await;
}

/// The peers lack the entry after the damaged one, so harm to it would be a loss.
#[tokio::test]
#[ignore = ".ci/search"]
async fn a_repair_in_place_survives_a_power_failure_at_any_step() {
    let (whole, all) = compacted().await;
    let sources = sources(&whole);
    for source in &sources {
        source.store.truncate_after(Some(id(1, 4))).await.unwrap();
    }
    let snapshot = whole
        .names()
        .unwrap()
        .into_iter()
        .find(|it| it.starts_with("snapshot"))
        .unwrap();
    let intact = whole.content(&snapshot);
    flip(&whole, &snapshot, 40);
    flip(&whole, SECOND, 2_000);
    for step in 0.. {
        let failing = whole.copy();
        lock(&failing.0).left = Some(step);
        let is_done = start_among(&failing, &sources).is_ok();
        for chance in 0..3 {
            let drive = failing.after_the_failure(step * 3 + chance);
            start_among(&drive, &sources).unwrap_or_else(|why| panic!("step {step}: {why}"));
            assert_whole(&drive, &all, false, &format!("step {step}")).await;
            assert_eq!(drive.content(&snapshot), intact);
        }
        if is_done {
            break;
        }
    }
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn a_running_log_replaces_its_files_and_appends_whenever_the_power_fails() {
    let (whole, mut all) = written().await;
    all.push(normal(id(2, 8), 0, large(10)));
    for step in 0.. {
        let failing = whole.copy();
        let store = failing.log(ME).unwrap();
        flip(&failing, whole.segments().last().unwrap(), 3);
        let damaged = store.find_damage().unwrap().remove(0);
        lock(&failing.0).left = Some(step);
        let is_done = store.replace(Replacement::Manifest).await.is_ok()
            && store.replace(Replacement::Segment(damaged)).await.is_ok()
            && append(&store, all[8..].to_vec()).await.is_ok();
        for chance in 0..3 {
            let drive = failing.after_the_failure(step * 3 + chance);
            start(&drive).unwrap_or_else(|why| panic!("step {step}: {why}"));
            let len = entries(&drive).await.len().max(8 + usize::from(is_done));
            assert_whole(&drive, &all[..len], false, &format!("step {step}")).await;
        }
        if is_done {
            break;
        }
    }
}
