//! Packs on the local disk, each as a sparse file. The engine verifies every chunk that it reads, so a hole, a torn
//! write and a host's forgery are all just misses. Nothing is synced, and an error only costs a download.

use bytes::Bytes;
use rand_core::{OsRng, RngCore};
use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use synod_volume::PackId;

pub(super) struct Cache {
    dir: PathBuf,
    limit_bytes: u64,
    contents: Mutex<Contents>,
}

#[derive(Default)]
struct Contents {
    /// The disk space of each file, and the time of its last use.
    files: BTreeMap<PackId, (u64, u64)>,
    total_bytes: u64,
    clock: u64,
}

fn disk_bytes(metadata: &Metadata) -> u64 {
    metadata.blocks() * 512
}

impl Contents {
    fn set(&mut self, id: PackId, bytes: u64) {
        self.remove(id);
        self.clock += 1;
        self.files.insert(id, (bytes, self.clock));
        self.total_bytes += bytes;
    }

    fn remove(&mut self, id: PackId) {
        self.total_bytes -= self.files.remove(&id).map_or(0, |(bytes, _)| bytes);
    }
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
                contents.set(id, disk_bytes(&file.metadata()?));
            }
        }
        let disk = rustix::fs::statvfs(dir)?;
        let free_bytes = disk.f_bavail * disk.f_frsize + contents.total_bytes;
        let cache = Self {
            dir: dir.to_owned(),
            limit_bytes: limit_bytes.unwrap_or(free_bytes / 2),
            contents: Mutex::new(contents),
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
        }
    }

    pub(super) fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.contents().total_bytes
    }

    /// Whether the file has no holes. Its bytes may still be wrong.
    pub(super) fn is_whole(&self, id: PackId, pack_bytes: u64) -> bool {
        let files = &self.contents().files;
        files
            .get(&id)
            .is_some_and(|(bytes, _)| *bytes >= pack_bytes)
    }

    pub(super) fn read(&self, id: PackId, range: Range<u64>) -> Option<Bytes> {
        {
            let contents = &mut *self.contents();
            contents.clock += 1;
            contents.files.get_mut(&id)?.1 = contents.clock;
        }
        let mut bytes = vec![0; (range.end - range.start) as usize];
        let file = File::open(self.path(id)).ok()?;
        file.read_exact_at(&mut bytes, range.start).ok()?;
        Some(bytes.into())
    }

    pub(super) fn write(&self, id: PackId, offset: u64, bytes: &[u8]) {
        if bytes.len() as u64 > self.limit_bytes {
            return;
        }
        let mut options = File::options();
        let opened = options
            .write(true)
            .create(true)
            .truncate(false)
            .open(self.path(id));
        let written = opened.and_then(|it| it.write_all_at(bytes, offset).and(it.metadata()));
        match written {
            Ok(metadata) => self.contents().set(id, disk_bytes(&metadata)),
            Err(_) => self.remove(id),
        }
        self.evict();
    }

    pub(super) fn remove(&self, id: PackId) {
        self.contents().remove(id);
        if self.limit_bytes > 0 {
            let _ = fs::remove_file(self.path(id));
        }
    }

    /// Removes the packs that were used longest ago.
    fn evict(&self) {
        loop {
            let mut contents = self.contents();
            let files = contents.files.iter();
            let oldest = files.min_by_key(|(_, (_, used))| used).map(|(id, _)| *id);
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

    #[test]
    fn it_keeps_the_packs_that_were_used_last_also_across_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let id = |created_s| PackId {
            volume: [1; 8],
            created_s,
            random: [2; 16],
        };
        let cache = Cache::open(dir.path(), Some(200_000)).unwrap();
        for number in 0..4 {
            cache.write(id(number), 0, &[number as u8; 65_536]);
            assert!(cache.read(id(0), 0..1).is_some());
        }
        let cache = Cache::open(dir.path(), Some(200_000)).unwrap();
        let first_bytes = [0, 1, 2, 3].map(|it| Some(cache.read(id(it), 5..9)?[0]));
        assert_eq!(first_bytes, [Some(0), None, Some(2), Some(3)]);
        assert_eq!(cache.read(id(0), 65_535..65_537), None);
    }
}
