//! Copies a table's entries into segments. The table stays the log, unchanged, until one rename replaces its file by
//! the manifest. A crash before that leaves only unlisted files, and the next start begins again.

use super::log_dir::LogDir;
use super::segment::{HEADER_LEN, Segment, Stamp};
use super::segment_log::SegmentLog;
use super::segments::Segments;
use super::table::TableLog;
use crate::format::types::log_index;
use redb::Error::Corrupted;
use std::io;
use std::sync::Arc;

/// The epoch of copied records. No manifest has it, so it marks a segment as a copy of the table.
const COPY_EPOCH: u64 = 0;
/// Disk space for the manifest, and for the zeros after a small write.
const HEADROOM_BYTES: u64 = 1 << 20;

/// Returns the new log once it has replaced the table durably.
pub(super) fn run(dir: &Arc<LogDir>, table: &TableLog) -> Result<SegmentLog, redb::Error> {
    // This fails if a segment has entries that were appended after a migration. The table is then out of date.
    let remove_copies = || Segments::default().remove_unlisted(dir, COPY_EPOCH);
    remove_copies()?;
    let log = draft(dir, table).inspect_err(|_| {
        // This gives the disk space back. The next start removes what is left.
        let _ = remove_copies().and(dir.remove_draft());
    })?;
    // The rename deletes the table, which has the only other copy of the entries and of the vote.
    assert!(
        log.newest == table.newest,
        "the copy ends with another entry"
    );
    assert!(log.meta.vote == table.meta.vote && log.meta.purged == table.meta.purged);
    dir.publish_draft()?;
    tracing::info!("the log has moved into segments");
    Ok(log)
}

/// Writes the segments, and their manifest under the name of a draft.
fn draft(dir: &Arc<LogDir>, table: &TableLog) -> Result<SegmentLog, redb::Error> {
    let (first, end) = (
        table.meta.first(),
        log_index(table.newest.map(|(id, _)| id)),
    );
    let headers = end.saturating_sub(first) * HEADER_LEN as u64;
    dir.check_space(table.bytes + headers + HEADROOM_BYTES)
        .map_err(|why| {
            io::Error::other(format!(
                "cannot move the log into segments: {why}. Free some space, and start the node again"
            ))
        })?;
    let mut copied = Segments {
        list: Vec::new(),
        first,
    };
    let mut next = (first, table.meta.first_hash());
    while next.0 < end {
        let records = table.read(next.0, dir.options.copy_bytes())?;
        let head = records.first().filter(|it| it.id.index == next.0);
        let head = head.ok_or_else(|| Corrupted(format!("entry {} is missing", next.0)))?;
        head.check(next.1).map_err(Corrupted)?;
        if !copied.list.last().is_some_and(|it| it.accepts(next)) {
            let number = copied.list.len() as u64 + 1;
            let segment = Segment::create(dir, number, next, &dir.space)?;
            copied.list.push(Arc::new(segment));
        }
        let stamp = Stamp {
            epoch: COPY_EPOCH,
            committed: None,
        };
        let segment = copied.newest_mut().expect("there is one by now");
        segment.append(&Vec::from_iter(&records), stamp, &dir.space)?;
        next = segment.end();
    }
    // New entries begin a new segment, whose epoch shows that an older `log.redb` is out of date.
    if let Some(newest) = copied.newest_mut() {
        newest.close_at(end)?;
    }
    let (db, _) = dir.create_draft()?;
    SegmentLog::new(Arc::clone(dir), db, table.meta.clone(), copied)
}
