//! Tracks the downloads into the cache, so that no range is requested twice, and queues those that nobody waits for.

use super::cache::Cache;
use crate::lock;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;
use synod_volume::{CHUNK_BYTES, Extent, PackId};
use tokio::sync::Semaphore;

/// What a random read downloads: 64 KiB of a file.
const WINDOW_BYTES_MIN: u64 = 4 * CHUNK_BYTES;
const WINDOW_BYTES_MAX: u64 = 32 * CHUNK_BYTES;
const DOWNLOADS_MAX: usize = 64;
const READ_AHEAD_THREADS_MAX: usize = 16;
const WARMING_THREADS_MAX: usize = 4;
/// The oldest extents are dropped beyond this number. Their readers have probably passed them.
const QUEUE_LEN_MAX: usize = 4_096;
/// A background download that takes longer shows that the link is full, and that reads would wait behind the others.
const SLOW_AFTER: Duration = Duration::from_secs(2);

/// Whether a download also takes the neighbours of its extent.
#[derive(Clone, Copy)]
pub(super) enum Span {
    Exact,
    WithNeighbours,
}

pub(super) struct Downloads {
    open: Mutex<Vec<(PackId, Range<u64>)>>,
    ended: Condvar,
    /// Each download takes one, which bounds their memory and their sockets.
    pub slots: Semaphore,
}

impl Default for Downloads {
    fn default() -> Self {
        Self {
            open: Mutex::default(),
            ended: Condvar::new(),
            slots: Semaphore::new(DOWNLOADS_MAX),
        }
    }
}

/// A download that is under way until it is dropped. Its bytes must be in the cache by then.
pub(super) struct Download<'a> {
    downloads: &'a Downloads,
    pack: PackId,
    pub range: Range<u64>,
}

impl Drop for Download<'_> {
    fn drop(&mut self) {
        let own = (self.pack, self.range.clone());
        lock(&self.downloads.open).retain(|it| *it != own);
        self.downloads.ended.notify_all();
    }
}

impl Downloads {
    /// Claims the part of an extent that is neither cached nor on its way. Returns `None` if there is no such part, so a
    /// pack that is whole in the cache is never overwritten. It may be the only good copy.
    pub(super) fn begin(&self, cache: &Cache, extent: &Extent, span: Span) -> Option<Download<'_>> {
        let mut open = lock(&self.open);
        let mut present = cache.ranges(extent.pack);
        let on_the_way = open.iter().filter(|(pack, _)| *pack == extent.pack);
        present.extend(on_the_way.map(|(_, range)| range.clone()));
        let missing = trim(extent.range.clone(), &present)?;
        let range = match span {
            Span::Exact => missing,
            Span::WithNeighbours => widen(missing, &present, extent.pack_bytes),
        };
        open.push((extent.pack, range.clone()));
        Some(Download {
            downloads: self,
            pack: extent.pack,
            range,
        })
    }

    /// Waits until no part of the extent is on its way.
    pub(super) fn wait(&self, Extent { pack, range, .. }: &Extent) {
        let overlaps = |(other, it): &(PackId, Range<u64>)| {
            other == pack && it.start < range.end && range.start < it.end
        };
        let waited = self
            .ended
            .wait_while(lock(&self.open), |open| open.iter().any(overlaps));
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }
}

/// Removes what is present from both ends of a range.
fn trim(mut range: Range<u64>, present: &[Range<u64>]) -> Option<Range<u64>> {
    while let Some(it) = present.iter().find(|it| it.contains(&range.start)) {
        range.start = it.end;
    }
    while let Some(it) = present
        .iter()
        .find(|it| it.start < range.end && range.end <= it.end)
    {
        range.end = it.start;
    }
    (!range.is_empty()).then_some(range)
}

/// Adds missing neighbours to a range, because they were written with it. A range that continues a cached one in either
/// direction gets twice that one's length, so reading many small files takes few requests.
fn widen(range: Range<u64>, present: &[Range<u64>], pack_bytes: u64) -> Range<u64> {
    let len = |it: Option<&Range<u64>>| it.map_or(0, |it| it.end - it.start);
    let before = len(present.iter().find(|it| it.end == range.start));
    let after = len(present.iter().find(|it| it.start == range.end));
    let window = (2 * before.max(after)).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX);
    if after > before {
        let ends = present.iter().map(|it| it.end);
        let ends = ends.filter(|it| *it <= range.start);
        let start = ends.fold(range.end.saturating_sub(window), u64::max);
        start.min(range.start)..range.end
    } else {
        let starts = present.iter().map(|it| it.start);
        let starts = starts.filter(|it| *it >= range.end);
        let end = starts.fold(pack_bytes.min(range.start + window), u64::min);
        range.start..end.max(range.end)
    }
}

/// The extents that background threads will download. A read never waits for one that is still queued.
pub(super) struct Queue {
    read_ahead: VecDeque<Extent>,
    /// A standby's packs. They come last.
    warming: VecDeque<Extent>,
    threads: usize,
    /// How many threads the link can keep busy.
    threads_max: usize,
}

impl Default for Queue {
    fn default() -> Self {
        Self {
            read_ahead: VecDeque::new(),
            warming: VecDeque::new(),
            threads: 0,
            // Each fast download adds one.
            threads_max: WARMING_THREADS_MAX,
        }
    }
}

impl Queue {
    pub(super) fn add_read_ahead(&mut self, extents: Vec<Extent>) {
        self.read_ahead.extend(extents);
        let excess = self.read_ahead.len().saturating_sub(QUEUE_LEN_MAX);
        self.read_ahead.drain(..excess);
    }

    pub(super) fn set_warming(&mut self, extents: Vec<Extent>) {
        self.warming = extents.into();
        self.warming.truncate(QUEUE_LEN_MAX);
    }

    fn threads_wanted(&self) -> usize {
        match self.read_ahead.is_empty() {
            true => self.threads_max.min(WARMING_THREADS_MAX),
            false => self.threads_max,
        }
    }

    /// Returns how many further threads the caller must start.
    pub(super) fn add_threads(&mut self) -> usize {
        let free = self.threads_wanted().saturating_sub(self.threads);
        let added = free.min(self.read_ahead.len() + self.warming.len());
        self.threads += added;
        added
    }

    pub(super) fn remove_thread(&mut self) {
        self.threads -= 1;
    }

    /// Returns a thread's next extent. After `None`, the thread must end.
    pub(super) fn take(&mut self) -> Option<Extent> {
        let mut next = None;
        if self.threads <= self.threads_wanted() {
            next = self.read_ahead.pop_front();
            next = next.or_else(|| self.warming.pop_front());
        }
        if next.is_none() {
            self.remove_thread();
        }
        next
    }

    /// Adapts the number of threads to the duration of a download.
    pub(super) fn record(&mut self, took: Duration) {
        self.threads_max = match took > SLOW_AFTER {
            true => self.threads_max.div_ceil(2),
            false => READ_AHEAD_THREADS_MAX.min(self.threads_max + 1),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PACK: PackId = PackId {
        volume: [1; 8],
        created_s: 0,
        random: [2; 16],
    };

    /// An extent of a pack of 512 chunks.
    fn chunks(range: Range<u64>) -> Extent {
        Extent {
            pack: PACK,
            pack_bytes: 512 * CHUNK_BYTES,
            range: range.start * CHUNK_BYTES..range.end * CHUNK_BYTES,
        }
    }

    /// Reads these chunks in turn, and returns the number of chunks in each download.
    fn requests(reads: impl Iterator<Item = u64>) -> Vec<u64> {
        let (dir, downloads) = (tempfile::tempdir().unwrap(), Downloads::default());
        let cache = Cache::open(dir.path(), Some(1 << 30)).unwrap();
        let read = |at| {
            let download = downloads.begin(&cache, &chunks(at..at + 1), Span::WithNeighbours)?;
            let Range { start, end } = download.range;
            cache.write(PACK, start, &vec![1; (end - start) as usize]);
            Some((end - start) / CHUNK_BYTES)
        };
        reads.filter_map(read).collect()
    }

    #[test]
    fn random_reads_download_little_and_neighbouring_reads_more() {
        assert_eq!(requests([100, 7, 511, 98].into_iter()), [4, 4, 1, 2]);
        assert_eq!(requests(0..100), [4, 8, 24, 32, 32]);
        assert_eq!(requests((0..=100).rev()), [4, 8, 24, 32, 32, 4]);
    }

    #[test]
    fn what_is_cached_or_on_its_way_is_not_requested_again() {
        let (dir, downloads) = (tempfile::tempdir().unwrap(), Downloads::default());
        let cache = Cache::open(dir.path(), Some(1 << 30)).unwrap();
        let begin = |range| downloads.begin(&cache, &chunks(range), Span::Exact);
        cache.write(PACK, 0, &vec![1; 2 * CHUNK_BYTES as usize]);
        let first = begin(0..10).unwrap();
        assert_eq!(first.range, chunks(2..10).range);
        assert!(begin(1..9).is_none());
        assert_eq!(begin(5..12).unwrap().range, chunks(10..12).range);
        downloads.wait(&chunks(10..12));
        std::thread::scope(|scope| {
            scope.spawn(|| {
                downloads.wait(&chunks(9..10));
                assert!(begin(9..10).is_some(), "a failed download is forgotten");
            });
            drop(first);
        });
    }

    #[test]
    fn read_ahead_precedes_warming_and_a_slow_link_gets_one_thread() {
        let mut queue = Queue::default();
        queue.set_warming(vec![chunks(0..1); 100]);
        assert_eq!(queue.add_threads(), 4);
        queue.add_read_ahead(vec![chunks(1..2); 100]);
        assert_eq!(queue.add_threads(), 0);
        (0..20).for_each(|_| queue.record(Duration::ZERO));
        assert_eq!(queue.add_threads(), 12);
        (0..4).for_each(|_| queue.record(2 * SLOW_AFTER));
        let taken = Vec::from_iter((0..16).filter_map(|_| queue.take()));
        assert_eq!((taken, queue.add_threads()), (vec![chunks(1..2)], 0));
        queue.record(Duration::ZERO);
        assert_eq!(queue.add_threads(), 1);
    }
}
