//! An index from 64-bit keys to the archive's blocks, on disk, in which absence is verified too.
//!
//! A key belongs to one of a fixed number of buckets. A bucket is a chain of pages, each with the offset and the hash
//! of the one before it. Only the newest link and the entries after it are in memory, and a lookup verifies the whole
//! chain. The index is never synced: each process builds its own from the verified blocks.

use crate::util::to_usize;
use sha2::{Digest as _, Sha256};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

/// With [`PAGE_ENTRIES`], 1 MiB of memory.
const BUCKETS: u64 = 1_024;
const PAGE_ENTRIES: usize = 64;
/// A key and a block number.
const ENTRY_LEN: usize = 16;
/// An offset and a hash.
const LINK_LEN: usize = 40;
const ENTRIES_LEN: usize = PAGE_ENTRIES * ENTRY_LEN;
const PAGE_LEN: usize = LINK_LEN + ENTRIES_LEN;

/// All zeros at the start of a chain.
type Link = [u8; LINK_LEN];
const NO_LINK: Link = [0; LINK_LEN];

pub(crate) struct Index {
    path: PathBuf,
    file: Option<File>,
    file_len: u64,
    is_closed: bool,
    /// Empty until the first key arrives.
    buckets: Vec<Bucket>,
    /// The number of the block after the last one that was added.
    pub next_block: u64,
}

#[derive(Clone)]
struct Bucket {
    newest: Link,
    /// More than a page only while the disk refuses writes.
    entries: Vec<u8>,
}

fn link(offset: u64, page: &[u8]) -> Link {
    let mut link = NO_LINK;
    link[..8].copy_from_slice(&offset.to_be_bytes());
    link[8..].copy_from_slice(&Sha256::digest(page));
    link
}

fn number(bytes: &[u8]) -> u64 {
    bytes.first_chunk().copied().map_or(0, u64::from_be_bytes)
}

impl Index {
    pub(crate) fn new(path: PathBuf) -> Self {
        Self {
            path,
            file: None,
            file_len: 0,
            is_closed: false,
            buckets: Vec::new(),
            next_block: 0,
        }
    }

    /// Empties the index.
    pub(crate) fn clear(&mut self) {
        (self.file, self.file_len, self.next_block) = (None, 0, 0);
        self.buckets.clear();
    }

    /// Prevents further writes.
    pub(crate) fn close(&mut self) {
        self.is_closed = true;
    }

    /// The keys should be hashes, so that the buckets fill evenly.
    pub(crate) fn add(&mut self, block: u64, keys: &[u64]) {
        for key in keys {
            let empty = || Bucket {
                newest: NO_LINK,
                entries: Vec::with_capacity(ENTRIES_LEN),
            };
            self.buckets.resize_with(to_usize(BUCKETS), empty);
            let bucket = to_usize(key % BUCKETS);
            let entries = &mut self.buckets[bucket].entries;
            entries.extend(key.to_be_bytes());
            entries.extend(block.to_be_bytes());
            if let Err(why) = self.write_pages(bucket) {
                tracing::debug!(%why, "cannot write the archive's index; keeping it in memory");
            }
        }
        self.next_block = block + 1;
    }

    fn write_pages(&mut self, bucket: usize) -> io::Result<()> {
        while self.buckets[bucket].entries.len() >= ENTRIES_LEN && !self.is_closed {
            let Bucket { newest, entries } = &self.buckets[bucket];
            let (page, offset) = ([newest, &entries[..ENTRIES_LEN]].concat(), self.file_len);
            self.file()?.write_all_at(&page, offset)?;
            self.file_len += PAGE_LEN as u64;
            let Bucket { newest, entries } = &mut self.buckets[bucket];
            *newest = link(offset, &page);
            entries.drain(..ENTRIES_LEN);
        }
        Ok(())
    }

    fn file(&mut self) -> io::Result<&File> {
        let file = match self.file.take() {
            Some(file) => file,
            None => {
                // If the old file stays, creating the new one reports that.
                let _ = std::fs::remove_file(&self.path);
                let mut options = OpenOptions::new();
                options.read(true).write(true).create_new(true);
                options.open(&self.path)?
            }
        };
        Ok(self.file.insert(file))
    }

    /// Every block that has this key, in no order. An error means that the index has to be built again.
    pub(crate) fn blocks(&self, key: u64) -> io::Result<Vec<u64>> {
        let Some(bucket) = self.buckets.get(to_usize(key % BUCKETS)) else {
            return Ok(Vec::new());
        };
        let mut blocks = Vec::new();
        let mut scan = |entries: &[u8]| {
            let found = entries.chunks(ENTRY_LEN).filter(|e| number(e) == key);
            blocks.extend(found.map(|entry| number(&entry[8..])));
        };
        scan(&bucket.entries);
        let (mut next, mut page) = (bucket.newest, [0; PAGE_LEN]);
        // Only verified links are followed, and each leads to an earlier page.
        while next != NO_LINK {
            let (file, offset) = (self.file.as_ref(), number(&next));
            file.ok_or(io::ErrorKind::NotFound)?
                .read_exact_at(&mut page, offset)?;
            if link(offset, &page) != next {
                return Err(io::Error::other("a page has the wrong hash"));
            }
            scan(&page[LINK_LEN..]);
            next.copy_from_slice(&page[..LINK_LEN]);
        }
        Ok(blocks)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: u64 = 3 * PAGE_ENTRIES as u64 + 5;

    /// All keys are in bucket 7, and key `n` is in block `n`.
    fn filled(path: PathBuf) -> Index {
        let mut index = Index::new(path);
        (0..KEYS).for_each(|n| index.add(n, &[n * BUCKETS + 7]));
        index
    }

    fn finds_all(index: &Index) {
        for n in 0..KEYS {
            assert_eq!(index.blocks(n * BUCKETS + 7).unwrap(), [n]);
        }
        assert!(index.blocks(KEYS * BUCKETS + 7).unwrap().is_empty());
    }

    #[test]
    fn keys_are_found_on_disk_and_in_memory_if_the_disk_refuses_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("later/index");
        let mut index = filled(path.clone());
        finds_all(&index);
        std::fs::create_dir(dir.path().join("later")).unwrap();
        index.add(KEYS, &[7 + (BUCKETS << 40)]);
        assert_eq!(std::fs::read(&path).unwrap().len(), 3 * PAGE_LEN);
        assert_eq!(index.buckets[7].entries.len(), 6 * ENTRY_LEN);
        finds_all(&index);
        // A file that an earlier process left is replaced.
        finds_all(&filled(path));
    }

    #[test]
    fn an_edited_file_never_makes_a_key_look_absent() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("index");
        let index = filled(path.clone());
        let whole = std::fs::read(&path).unwrap();
        for byte in (0..whole.len()).step_by(7) {
            let mut edited = whole.clone();
            edited[byte] ^= 1;
            std::fs::write(&path, edited).unwrap();
            assert!(index.blocks(7).is_err(), "byte {byte}");
        }
        for len in [0, PAGE_LEN, whole.len() - 1] {
            std::fs::write(&path, &whole[..len]).unwrap();
            assert!(index.blocks(7).is_err(), "{len} bytes");
        }
    }
}
