//! Recognises the writes that SQLite's own recovery would discard or repeat, so that a transaction costs one commit.
//! Anything else is committed at once. The formats are in <https://www.sqlite.org/fileformat2.html>.

const DATABASE_MAGIC: &[u8] = b"SQLite format 3\0";
const JOURNAL_MAGIC: &[u8] = &[0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
const JOURNAL_HEADER_BYTES: u64 = 28;
/// The lowest bit is set if checksums read words as big-endian.
const WAL_MAGIC: u32 = 0x377f_0682;
const WAL_HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: u64 = 24;
const SMALL_JOURNAL_BYTES: u64 = 64 * 1024;

/// What the recognition needs of a file tree.
pub(super) trait Files {
    type Ino: Copy;

    fn find(&self, parent: Self::Ino, name: &[u8]) -> Option<Self::Ino>;
    /// Up to `len` bytes, or `None` if they are not at hand.
    fn bytes(&self, ino: Self::Ino, offset: u64, len: u64) -> Option<Vec<u8>>;
}

/// Whether this is the name of a database's WAL index, which SQLite maps into memory and rebuilds after a crash.
pub(super) fn is_shared_memory<F: Files>(files: &F, parent: F::Ino, name: &[u8]) -> bool {
    name.strip_suffix(b"-shm").is_some_and(|database| {
        files.find(parent, database).is_some()
            && sibling(files, parent, database, b"-wal").is_some()
    })
}

/// Whether this is the name of a database's rollback journal.
pub(super) fn is_journal<F: Files>(files: &F, parent: F::Ino, name: &[u8]) -> bool {
    let database = name
        .strip_suffix(b"-journal")
        .and_then(|it| files.find(parent, it));
    database.is_some_and(|ino| starts_with(files, ino, DATABASE_MAGIC))
}

/// Whether this is the name of a database's journal, WAL or WAL index, and a file of this size is small.
pub(super) fn is_small_companion<F: Files>(
    files: &F,
    parent: F::Ino,
    name: &[u8],
    size: u64,
) -> bool {
    let mut suffixes = ["-journal", "-wal", "-shm"].into_iter();
    let database = suffixes.find_map(|it| files.find(parent, name.strip_suffix(it.as_bytes())?));
    size <= SMALL_JOURNAL_BYTES
        && database.is_some_and(|ino| starts_with(files, ino, DATABASE_MAGIC))
}

/// Whether a write that has just been made leaves the committed contents of a database as they were.
pub(super) fn is_unfinished_write<F: Files>(
    files: &F,
    parent: F::Ino,
    name: &[u8],
    offset: u64,
    len: u64,
) -> bool {
    let Some(ino) = files.find(parent, name) else {
        return false;
    };
    if is_journal(files, parent, name) {
        // Zeroing the header is the commit in the modes PERSIST and EXCLUSIVE.
        let header = || files.bytes(ino, 0, JOURNAL_HEADER_BYTES);
        return offset >= JOURNAL_HEADER_BYTES
            || header().is_some_and(|it| it != [0; JOURNAL_HEADER_BYTES as usize]);
    }
    if name.ends_with(b"-wal")
        && let Some(wal) = Wal::of(files, ino)
    {
        return wal.is_unfinished(offset, len) == Some(true);
    }
    let journal = sibling(files, parent, name, b"-journal");
    let would_roll_back = journal.is_some_and(|it| starts_with(files, it, JOURNAL_MAGIC));
    // A checkpoint copies pages that stay in the WAL until a later write.
    let wal = sibling(files, parent, name, b"-wal").and_then(|it| Wal::of(files, it));
    let is_checkpoint = wal.is_some_and(|wal| len == wal.page_bytes && offset.is_multiple_of(len));
    (would_roll_back || is_checkpoint) && starts_with(files, ino, DATABASE_MAGIC)
}

fn sibling<F: Files>(files: &F, parent: F::Ino, database: &[u8], suffix: &[u8]) -> Option<F::Ino> {
    files.find(parent, &[database, suffix].concat())
}

fn starts_with<F: Files>(files: &F, ino: F::Ino, prefix: &[u8]) -> bool {
    files
        .bytes(ino, 0, prefix.len() as u64)
        .is_some_and(|start| start == prefix)
}

fn word<F: Files>(files: &F, ino: F::Ino, offset: u64) -> Option<u32> {
    Some(u32::from_be_bytes(
        files.bytes(ino, offset, 4)?.try_into().ok()?,
    ))
}

struct Wal<'a, F: Files> {
    files: &'a F,
    ino: F::Ino,
    page_bytes: u64,
    is_big_endian: bool,
}

impl<'a, F: Files> Wal<'a, F> {
    fn of(files: &'a F, ino: F::Ino) -> Option<Self> {
        let (magic, page_bytes) = (word(files, ino, 0)?, u64::from(word(files, ino, 8)?));
        let is_wal = magic & !1 == WAL_MAGIC && (512..=65_536).contains(&page_bytes);
        is_wal.then_some(Self {
            files,
            ino,
            page_bytes,
            is_big_endian: magic & 1 == 1,
        })
    }

    /// SQLite writes a frame's header and then its page. But if a transaction has overwritten one of its own frames, it
    /// ends by writing the headers again. So the header of a commit frame can be the last write, if its checksum fits.
    fn is_unfinished(&self, offset: u64, len: u64) -> Option<bool> {
        let within = offset.checked_sub(WAL_HEADER_BYTES)? % (FRAME_HEADER_BYTES + self.page_bytes);
        let frame = offset - within;
        let is_commit = word(self.files, self.ino, frame + 4)? != 0;
        match (within, len) {
            (0, FRAME_HEADER_BYTES) => Some(!is_commit || !self.has_valid_checksum(frame)?),
            (FRAME_HEADER_BYTES, _) => Some(!is_commit && len == self.page_bytes),
            _ => None,
        }
    }

    fn has_valid_checksum(&self, frame: u64) -> Option<bool> {
        let read = |offset, len| self.files.bytes(self.ino, offset, len);
        let checksum_before =
            |end| word(self.files, self.ino, end - 8).zip(word(self.files, self.ino, end - 4));
        let page = frame + FRAME_HEADER_BYTES;
        let (mut first, mut second) = checksum_before(match frame {
            WAL_HEADER_BYTES => frame,
            _ => frame - self.page_bytes,
        })?;
        let decode = if self.is_big_endian {
            u32::from_be_bytes
        } else {
            u32::from_le_bytes
        };
        let covered = [read(frame, 8)?, read(page, self.page_bytes)?].concat();
        for [even, odd] in covered.as_chunks::<4>().0.as_chunks::<2>().0 {
            first = first.wrapping_add(decode(*even)).wrapping_add(second);
            second = second.wrapping_add(decode(*odd)).wrapping_add(first);
        }
        Some((first, second) == checksum_before(page)?)
    }
}
