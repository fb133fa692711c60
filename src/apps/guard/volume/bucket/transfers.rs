//! Concurrent transfers: the downloads that fill the cache ahead of a read, and a checkpoint's uploads.
//!
//! These downloads make one attempt. After a failure the read misses the cache, and its own request reports the error.

use super::Packs;
use crate::lock;
use crate::volume::downloads::Span;
use futures_util::{StreamExt, stream};
use std::cell::Cell;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};
use synod_volume::{Error, Extent, PackId, Upload};

/// The concurrent downloads of one read, or for one pack of a checkpoint.
const LOADS_MAX: usize = 16;
const PAGE_BYTES: u64 = 4096;
/// Each upload holds its pack in memory.
const UPLOADS_MAX: usize = 4;
/// After an upload that took this long, packs go one at a time. On a slow link, four would seem stuck.
const SLOW_UPLOAD: Duration = Duration::from_secs(16);
/// The duration of a smaller upload says little about the link.
const MEASURED_BYTES_MIN: usize = 4 << 20;
/// The newest packs hold what a program's recovery reads first.
const WARM_BYTES_MAX: u64 = 512 << 20;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Skipped,
    Cached,
    Failed,
}

impl Packs {
    async fn download_missing(&self, extent: &Extent, span: Span) -> Outcome {
        let pack = extent.pack;
        if self.outages.fault(pack).is_some() || self.outages.is_skipped(pack) {
            return Outcome::Skipped;
        }
        // Without a slot, the read makes its own request. So downloads that hang delay no other read.
        let Ok(_slot) = self.downloads.slots.try_acquire() else {
            return Outcome::Skipped;
        };
        let Some(download) = self.downloads.begin(&self.cache, extent, span) else {
            return Outcome::Skipped;
        };
        // After a restart, the cache takes every page that is not a hole for data.
        let start = download.range.start / PAGE_BYTES * PAGE_BYTES;
        let end = extent
            .pack_bytes
            .min(download.range.end.next_multiple_of(PAGE_BYTES));
        let Some(bytes) = self.read_once(pack, start..end).await else {
            return Outcome::Failed;
        };
        self.cache.write(pack, start, &bytes);
        Outcome::Cached
    }

    pub(super) fn load_extents(&self, extents: &[Extent]) {
        let extents = fitting(extents, self.cache.limit_bytes() / 2, |it| {
            it.range.end - it.range.start
        });
        let span = match self.reads_once {
            true => Span::WithNeighbours,
            false => Span::Exact,
        };
        // A failure ends the load, but cancels no download, because `read_once` must record each result.
        let has_failed = Cell::new(false);
        let download = async |extent| {
            if !has_failed.get() && self.download_missing(extent, span).await == Outcome::Failed {
                has_failed.set(true);
            }
        };
        let _waiting = self.session.status.waiting();
        let all = stream::iter(extents).for_each_concurrent(LOADS_MAX, download);
        let _ = self.session.in_background(async {
            all.await;
            Ok(())
        });
        extents.iter().for_each(|it| self.downloads.wait(it));
    }

    pub(super) fn queue_read_ahead(&self, mut extents: Vec<Extent>) {
        extents.retain(|it| !self.cache.is_whole(it.pack, it.pack_bytes));
        lock(&self.queue).add_read_ahead(extents);
        self.start_threads();
    }

    pub(super) fn queue_warming(&self, packs: &[(PackId, u64)]) {
        let mut extents = Vec::new();
        for &(pack, pack_bytes) in self.warm_packs(packs) {
            if !self.cache.is_whole(pack, pack_bytes) {
                let starts = (0..pack_bytes).step_by(Extent::BYTES_MAX as usize);
                extents.extend(starts.map(|start| Extent {
                    pack,
                    pack_bytes,
                    range: start..pack_bytes.min(start + Extent::BYTES_MAX),
                }));
            }
        }
        lock(&self.queue).set_warming(extents);
        self.start_threads();
    }

    /// The first of these packs, as many as are worth downloading before a program asks for them.
    pub(in crate::volume) fn warm_packs<'a>(
        &self,
        packs: &'a [(PackId, u64)],
    ) -> &'a [(PackId, u64)] {
        let room_bytes = WARM_BYTES_MAX.min(self.cache.limit_bytes() / 2);
        fitting(packs, room_bytes, |(_, bytes)| *bytes)
    }

    fn start_threads(&self) {
        let added = lock(&self.queue).add_threads();
        for _ in 0..added {
            let (packs, builder) = (self.clone(), thread::Builder::new().name("download".into()));
            if builder.spawn(move || packs.download_queued()).is_err() {
                lock(&self.queue).remove_thread();
            }
        }
    }

    fn download_queued(&self) {
        let take = || lock(&self.queue).take();
        while let Some(extent) = take() {
            let started = Instant::now();
            let download = async { Ok(self.download_missing(&extent, Span::Exact).await) };
            if let Ok(Outcome::Cached | Outcome::Failed) = self.session.in_background(download) {
                lock(&self.queue).record(started.elapsed());
                self.start_threads();
            }
        }
    }

    pub(super) fn upload_concurrently(&self, count: usize, upload: &Upload) -> Result<(), Error> {
        let (next, failure) = (AtomicUsize::new(0), OnceLock::new());
        let upload_next = || {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let is_due = index < count && failure.get().is_none();
            if is_due && let Err(why) = upload(index) {
                failure.get_or_init(|| why);
            }
            is_due
        };
        let help = || while !self.has_slow_uploads.load(Ordering::Relaxed) && upload_next() {};
        thread::scope(|scope| {
            for _ in 1..count.min(UPLOADS_MAX) {
                // This thread takes over the work of one that cannot be started.
                let builder = thread::Builder::new().name("upload".into());
                let _ = builder.spawn_scoped(scope, help);
            }
            while upload_next() {}
        });
        failure.into_inner().map_or(Ok(()), Err)
    }

    pub(super) fn record_upload(&self, len: usize, took: Duration) {
        let limit = match self.has_slow_uploads.load(Ordering::Relaxed) {
            true => SLOW_UPLOAD / UPLOADS_MAX as u32,
            false => SLOW_UPLOAD,
        };
        if len >= MEASURED_BYTES_MIN {
            self.has_slow_uploads.store(took > limit, Ordering::Relaxed);
        }
    }
}

/// The first items, as many as fit into `room_bytes`.
fn fitting<T>(items: &[T], room_bytes: u64, bytes: impl Fn(&T) -> u64) -> &[T] {
    let mut total = 0;
    let fitting = items.iter().take_while(|it| {
        total += bytes(it);
        total <= room_bytes
    });
    &items[..fitting.count()]
}
