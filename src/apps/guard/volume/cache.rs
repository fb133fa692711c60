//! Packs on the local disk, each as a sparse file. The engine verifies every chunk that it reads, so a hole, a torn
//! write and a host's forgery are all just misses. Nothing is synced, and an error only costs a download.
//!
//! The cache counts the ranges that it writes, because ZFS reports a file's blocks only seconds later. What the disk
//! refuses stays in memory for a while. Otherwise each chunk of a downloaded range would download that range again.

use bytes::Bytes;
use rand_core::{OsRng, RngCore};
use rustix::fs::{SeekFrom, seek};
use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, Once, PoisonError};
use synod_volume::PackId;

const BLOCK_BYTES: u64 = 4_096;
/// Limits on the ranges that the disk has refused.
const MEMORY_BYTES_MAX: u64 = 32 << 20;
const MEMORY_RANGES_MAX: usize = 256;
/// A smaller cache cannot hold the range that one miss downloads, so it counts as a full disk.
const USEFUL_BYTES_MIN: u64 = 1 << 20;

pub(super) struct Cache {
    dir: PathBuf,
    limit_bytes: u64,
    contents: Mutex<Contents>,
    warning: Once,
}

#[derive(Default)]
struct Contents {
    files: BTreeMap<PackId, Entry>,
    total_bytes: u64,
    clock: u64,
    /// The ranges that the disk has refused, each with its pack and offset, oldest first.
    in_memory: VecDeque<(PackId, u64, Bytes)>,
    /// Whether the last write to the disk failed.
    is_failing: bool,
}

#[derive(Default)]
struct Entry {
    /// The parts of the file that hold data. No two of them touch.
    extents: Vec<Range<u64>>,
    last_used: u64,
}

impl Entry {
    fn disk_bytes(&self) -> u64 {
        let blocks = |it: &Range<u64>| it.end.div_ceil(BLOCK_BYTES) - it.start / BLOCK_BYTES;
        self.extents.iter().map(blocks).sum::<u64>() * BLOCK_BYTES
    }
}

/// Finds the parts of a file that are not holes. A file system that cannot tell reports the whole file.
fn extents(path: &Path) -> Vec<Range<u64>> {
    let Ok(file) = File::open(path) else {
        return Vec::new();
    };
    let next = |offset| {
        let start = seek(&file, SeekFrom::Data(offset)).ok()?;
        let end = seek(&file, SeekFrom::Hole(start)).ok()?;
        (end > offset).then_some(start..end)
    };
    std::iter::successors(next(0), |last| next(last.end)).collect()
}

impl Contents {
    fn add(&mut self, id: PackId, mut range: Range<u64>) {
        self.clock += 1;
        let entry = self.files.entry(id).or_default();
        self.total_bytes -= entry.disk_bytes();
        entry.extents.retain(|it| {
            let touches = it.start <= range.end && range.start <= it.end;
            if touches {
                range = range.start.min(it.start)..range.end.max(it.end);
            }
            !touches
        });
        entry.extents.push(range);
        entry.last_used = self.clock;
        self.total_bytes += entry.disk_bytes();
    }

    /// Counts what a file already holds, and removes it if that is nothing.
    fn add_file(&mut self, id: PackId, path: &Path) {
        for extent in extents(path) {
            self.add(id, extent);
        }
        if !self.files.contains_key(&id) {
            let _ = fs::remove_file(path);
        }
    }

    fn remove(&mut self, id: PackId) {
        self.total_bytes -= self.files.remove(&id).map_or(0, |it| it.disk_bytes());
    }

    fn keep_in_memory(&mut self, id: PackId, offset: u64, bytes: &[u8]) {
        let all = &mut self.in_memory;
        all.push_back((id, offset, Bytes::copy_from_slice(bytes)));
        while all.len() > MEMORY_RANGES_MAX
            || all.iter().map(|it| it.2.len() as u64).sum::<u64>() > MEMORY_BYTES_MAX
        {
            all.pop_front();
        }
    }

    /// The parts of a range that are in memory, each with its offset in the pack.
    fn pieces(&self, id: PackId, range: &Range<u64>) -> Vec<(u64, Bytes)> {
        let own = self.in_memory.iter().filter(|it| it.0 == id);
        own.filter_map(|(_, offset, bytes)| slice(*offset, bytes, range))
            .collect()
    }

    fn drop_from_memory(&mut self, id: PackId, range: &Range<u64>) {
        for (pack, offset, bytes) in std::mem::take(&mut self.in_memory) {
            let kept = match pack == id {
                true => [0..range.start, range.end..u64::MAX].map(|it| slice(offset, &bytes, &it)),
                false => [Some((offset, bytes)), None],
            };
            self.in_memory.extend(
                kept.into_iter()
                    .flatten()
                    .map(|(offset, bytes)| (pack, offset, bytes)),
            );
        }
    }
}

/// The part of the bytes at this offset that lies in `range`, with its own offset.
fn slice(offset: u64, bytes: &Bytes, range: &Range<u64>) -> Option<(u64, Bytes)> {
    let (start, end) = (
        range.start.max(offset),
        range.end.min(offset + bytes.len() as u64),
    );
    (start < end).then(|| {
        (
            start,
            bytes.slice((start - offset) as usize..(end - offset) as usize),
        )
    })
}

impl Cache {
    /// Without a limit, it takes half of the disk's free space.
    pub(super) fn open(dir: &Path, limit_bytes: Option<u64>) -> io::Result<Self> {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)?;
        let mut contents = Contents::default();
        for file in dir.read_dir()? {
            let file = file?;
            let name = file.file_name().to_string_lossy().replace('_', "/");
            if let Some(id) = PackId::parse(&name) {
                contents.add_file(id, &file.path());
            }
        }
        let disk = rustix::fs::statvfs(dir)?;
        let free_bytes = disk.f_bavail * disk.f_frsize + contents.total_bytes;
        let cache = Self {
            dir: dir.to_owned(),
            limit_bytes: limit_bytes.unwrap_or(BLOCK_BYTES.max(free_bytes / 2)),
            contents: Mutex::new(contents),
            warning: Once::new(),
        };
        cache.evict();
        Ok(cache)
    }

    /// In the folder for temporary files, until [`Self::discard`].
    pub(super) fn temporary(limit_bytes: u64) -> Self {
        let dir = std::env::temp_dir().join(format!("synod-cache-{:016x}", OsRng.next_u64()));
        Self::open(&dir, Some(limit_bytes)).unwrap_or_else(|_| Self::none())
    }

    pub(super) fn discard(&self) {
        if self.limit_bytes > 0 {
            let _ = fs::remove_dir_all(&self.dir);
        }
    }

    /// It keeps nothing.
    pub(super) fn none() -> Self {
        Self {
            dir: PathBuf::new(),
            limit_bytes: 0,
            contents: Mutex::default(),
            warning: Once::new(),
        }
    }

    /// How much the cache can take at present.
    pub(super) fn limit_bytes(&self) -> u64 {
        match self.contents().is_failing {
            true => self.limit_bytes.min(MEMORY_BYTES_MAX),
            false => self.limit_bytes,
        }
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.contents().total_bytes
    }

    /// Whether the file has no holes. Its bytes may still be wrong.
    pub(super) fn is_whole(&self, id: PackId, pack_bytes: u64) -> bool {
        let files = &self.contents().files;
        let covers = |it: &Range<u64>| it.start == 0 && it.end >= pack_bytes;
        files
            .get(&id)
            .is_some_and(|it| it.extents.iter().any(covers))
    }

    /// The parts of a pack that the cache has, in no order. Their bytes may still be wrong.
    pub(super) fn ranges(&self, id: PackId) -> Vec<Range<u64>> {
        let contents = self.contents();
        let on_disk = contents.files.get(&id).map_or(&[][..], |it| &it.extents);
        let in_memory = contents.in_memory.iter().filter(|it| it.0 == id);
        let in_memory = in_memory.map(|(_, offset, bytes)| *offset..offset + bytes.len() as u64);
        on_disk.iter().cloned().chain(in_memory).collect()
    }

    /// A chunk can span several downloads, some of which may be in memory and some on the disk.
    pub(super) fn read(&self, id: PackId, range: Range<u64>) -> Option<Bytes> {
        let mut pieces = self.contents().pieces(id, &range);
        pieces.sort_by_key(|(offset, _)| *offset);
        let mut bytes = Vec::with_capacity((range.end - range.start) as usize);
        for (offset, piece) in pieces.into_iter().chain([(range.end, Bytes::new())]) {
            let at = range.start + bytes.len() as u64;
            if at < offset {
                bytes.resize((offset - range.start) as usize, 0);
                self.read_file(id, at, &mut bytes[(at - range.start) as usize..])?;
            }
            bytes.extend_from_slice(&piece);
        }
        Some(bytes.into())
    }

    fn read_file(&self, id: PackId, offset: u64, bytes: &mut [u8]) -> Option<()> {
        {
            let contents = &mut *self.contents();
            contents.clock += 1;
            contents.files.get_mut(&id)?.last_used = contents.clock;
        }
        let file = match File::open(self.path(id)) {
            Err(why) if why.kind() == ErrorKind::NotFound => {
                self.remove(id);
                return None;
            }
            opened => opened.ok()?,
        };
        file.read_exact_at(bytes, offset).ok()
    }

    pub(super) fn write(&self, id: PackId, offset: u64, bytes: &[u8]) {
        let len = bytes.len() as u64;
        if self.limit_bytes == 0 || len == 0 || len > self.limit_bytes.max(USEFUL_BYTES_MIN) {
            return;
        }
        let (range, written) = (offset..offset + len, self.write_file(id, offset, bytes));
        let mut contents = self.contents();
        contents.drop_from_memory(id, &range);
        contents.is_failing = written.is_err();
        match &written {
            Ok(()) => contents.add(id, range),
            // Nothing is evicted to make room: on a nearly full disk, that would be the packs that are being read.
            Err(_) => {
                contents.keep_in_memory(id, offset, bytes);
                // A part of the write may have reached the disk.
                contents.add_file(id, &self.path(id));
            }
        }
        drop(contents);
        self.evict();
        if let Err(why) = written {
            let remedy = "More reads go to the bucket. Free some space on the disk beneath --dir";
            self.warning
                .call_once(|| tracing::warn!("cannot write to the cache: {why}. {remedy}"));
        }
    }

    fn write_file(&self, id: PackId, offset: u64, bytes: &[u8]) -> io::Result<()> {
        if bytes.len() as u64 > self.limit_bytes {
            return Err(ErrorKind::StorageFull.into());
        }
        let mut options = File::options();
        options.write(true).create(true).truncate(false);
        options.open(self.path(id))?.write_all_at(bytes, offset)
    }

    pub(super) fn remove(&self, id: PackId) {
        self.contents().remove(id);
        self.contents().drop_from_memory(id, &(0..u64::MAX));
        if self.limit_bytes > 0 {
            let _ = fs::remove_file(self.path(id));
        }
    }

    /// Removes the packs that were used longest ago, until the others fit.
    fn evict(&self) {
        loop {
            let mut contents = self.contents();
            let files = contents.files.iter();
            let oldest = files.min_by_key(|(_, it)| it.last_used).map(|(id, _)| *id);
            let Some(id) = oldest.filter(|_| contents.total_bytes > self.limit_bytes) else {
                return;
            };
            contents.remove(id);
            drop(contents);
            let _ = fs::remove_file(self.path(id));
        }
    }

    fn path(&self, id: PackId) -> PathBuf {
        self.dir.join(id.to_string().replace('/', "_"))
    }

    fn contents(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> PackId {
        PackId {
            volume: [1; 8],
            created_s: number.into(),
            random: [2; 16],
        }
    }

    #[test]
    fn it_counts_each_byte_once_on_a_disk_that_reports_no_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), Some(200_000)).unwrap();
        std::os::unix::fs::symlink("/dev/null", cache.path(id(0))).unwrap();
        for (block, blocks) in [(2, 1), (0, 2), (2, 2), (1, 3)] {
            cache.write(id(0), block * 4_096, &[1; 4_096]);
            assert_eq!(cache.used_bytes(), blocks * 4_096);
            assert_eq!(cache.is_whole(id(0), 3 * 4_096), blocks == 3);
        }
    }

    #[test]
    fn a_bounded_part_of_what_a_full_disk_refuses_stays_in_memory() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), Some(1 << 30)).unwrap();
        let bytes = vec![7; 1 << 20];
        for number in 0..33 {
            std::os::unix::fs::symlink("/dev/full", cache.path(id(number))).unwrap();
            cache.write(id(number), 100, &bytes);
        }
        assert_eq!(cache.read(id(0), 100..102), None);
        assert_eq!(cache.read(id(1), 99..101), None);
        assert_eq!(cache.read(id(1), 100..102).unwrap()[..], [7, 7]);
        assert_eq!(cache.limit_bytes(), MEMORY_BYTES_MAX);

        cache.write(id(1), 100, &[8, 8]);
        assert_eq!(cache.read(id(1), 100..102).unwrap()[..], [8, 8]);
        assert_eq!(cache.limit_bytes(), 1 << 30);
        let from_both = cache.read(id(1), 101..103);
        assert_eq!(from_both.unwrap()[..], [8, 7]);
    }

    #[test]
    fn it_keeps_the_packs_that_were_used_last_also_across_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let cache = Cache::open(dir.path(), Some(200_000)).unwrap();
        for number in 0..4 {
            cache.write(id(number), 0, &[number; 65_536]);
            assert!(cache.read(id(0), 0..1).is_some());
        }
        let cache = Cache::open(dir.path(), Some(200_000)).unwrap();
        let first_bytes = [0, 1, 2, 3].map(|it| Some(cache.read(id(it), 5..9)?[0]));
        assert_eq!(first_bytes, [Some(0), None, Some(2), Some(3)]);
        assert_eq!(cache.read(id(0), 65_535..65_537), None);
    }
}
