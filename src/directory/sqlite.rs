//! Recognises the writes that SQLite's own recovery would discard or repeat, so that a transaction costs one commit.
//! Anything else is committed at once. The formats are in <https://www.sqlite.org/fileformat2.html>.

use crate::item::Ino;
use crate::tree::Tree;

const DATABASE_MAGIC: &[u8] = b"SQLite format 3\0";
const JOURNAL_MAGIC: &[u8] = &[0xd9, 0xd5, 0x05, 0xf9, 0x20, 0xa1, 0x63, 0xd7];
const JOURNAL_HEADER_BYTES: u64 = 28;
/// The lowest bit is set if checksums read words as big-endian.
const WAL_MAGIC: u32 = 0x377f_0682;
const WAL_HEADER_BYTES: u64 = 32;
const FRAME_HEADER_BYTES: u64 = 24;
const SMALL_JOURNAL_BYTES: u64 = 64 * 1024;

impl Tree {
    /// Whether this is the name of a database's WAL index, which SQLite maps into memory and rebuilds after a crash.
    pub fn is_sqlite_shared_memory(&self, parent: Ino, name: &[u8]) -> bool {
        name.strip_suffix(b"-shm").is_some_and(|database| {
            self.lookup(parent, database).is_ok()
                && sibling(self, parent, database, b"-wal").is_some()
        })
    }

    /// Whether this is the name of a database's rollback journal.
    pub fn is_sqlite_journal(&self, parent: Ino, name: &[u8]) -> bool {
        let database = name
            .strip_suffix(b"-journal")
            .and_then(|it| self.lookup(parent, it).ok());
        database.is_some_and(|ino| starts_with(self, ino, DATABASE_MAGIC))
    }

    /// Lets the current operation use the reserve if this file is a small journal or WAL. Without one, SQLite can neither
    /// open a database nor delete rows when the quota is full.
    pub fn favour_sqlite_journal(&mut self, parent: Ino, name: &[u8]) {
        let database = name
            .strip_suffix(b"-journal")
            .or(name.strip_suffix(b"-wal"));
        let database = database.and_then(|it| self.lookup(parent, it).ok());
        let inode = self.lookup(parent, name).and_then(|ino| self.inode(ino));
        if database.is_some_and(|ino| starts_with(self, ino, DATABASE_MAGIC))
            && inode.is_ok_and(|it| it.size <= SMALL_JOURNAL_BYTES)
        {
            self.exempt();
        }
    }

    /// Whether a write that has just been made leaves the committed contents of a database as they were.
    pub fn is_unfinished_sqlite_write(
        &self,
        parent: Ino,
        name: &[u8],
        offset: u64,
        len: u64,
    ) -> bool {
        let Ok(ino) = self.lookup(parent, name) else {
            return false;
        };
        if self.is_sqlite_journal(parent, name) {
            // Zeroing the header is the commit in the modes PERSIST and EXCLUSIVE.
            return offset >= JOURNAL_HEADER_BYTES
                || !starts_with(self, ino, &[0; JOURNAL_HEADER_BYTES as usize]);
        }
        if let Some(wal) = Wal::of(self, ino).filter(|_| name.ends_with(b"-wal")) {
            return wal.is_unfinished(offset, len) == Some(true);
        }
        let journal = sibling(self, parent, name, b"-journal");
        let would_roll_back = journal.is_some_and(|it| starts_with(self, it, JOURNAL_MAGIC));
        // A checkpoint copies pages that stay in the WAL until a later write.
        let wal = sibling(self, parent, name, b"-wal").and_then(|it| Wal::of(self, it));
        let is_checkpoint =
            wal.is_some_and(|wal| len == wal.page_bytes && offset.is_multiple_of(len));
        (would_roll_back || is_checkpoint) && starts_with(self, ino, DATABASE_MAGIC)
    }
}

fn sibling(tree: &Tree, parent: Ino, database: &[u8], suffix: &[u8]) -> Option<Ino> {
    tree.lookup(parent, &[database, suffix].concat()).ok()
}

fn starts_with(tree: &Tree, ino: Ino, prefix: &[u8]) -> bool {
    tree.read(ino, 0, prefix.len() as u64)
        .is_ok_and(|start| start == prefix)
}

fn word(tree: &Tree, ino: Ino, offset: u64) -> Option<u32> {
    Some(u32::from_be_bytes(
        tree.read(ino, offset, 4).ok()?.try_into().ok()?,
    ))
}

struct Wal<'a> {
    tree: &'a Tree,
    ino: Ino,
    page_bytes: u64,
    is_big_endian: bool,
}

impl<'a> Wal<'a> {
    fn of(tree: &'a Tree, ino: Ino) -> Option<Self> {
        let (magic, page_bytes) = (word(tree, ino, 0)?, u64::from(word(tree, ino, 8)?));
        let is_wal = magic & !1 == WAL_MAGIC && (512..=65_536).contains(&page_bytes);
        is_wal.then_some(Self {
            tree,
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
        let is_commit = word(self.tree, self.ino, frame + 4)? != 0;
        match (within, len) {
            (0, FRAME_HEADER_BYTES) => Some(!is_commit || !self.has_valid_checksum(frame)?),
            (FRAME_HEADER_BYTES, _) => Some(!is_commit && len == self.page_bytes),
            _ => None,
        }
    }

    fn has_valid_checksum(&self, frame: u64) -> Option<bool> {
        let read = |offset, len| self.tree.read(self.ino, offset, len).ok();
        let checksum_before =
            |end| word(self.tree, self.ino, end - 8).zip(word(self.tree, self.ino, end - 4));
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
