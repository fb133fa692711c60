//! An append-only journal of all blocks, from which a restart rebuilds the chain. A transaction is synced to disk
//! (fdatasync) before its sender gets a response.
//!
//! The file starts with magic ‖ chain id ‖ genesis time. Each record is
//! `length u32 ‖ length checksum ‖ body ‖ body checksum`, where a checksum is the first 4 bytes of Keccak-256. A body
//! is `number u64 ‖ time u64 ‖ block hash ‖ raw transaction`, without the transaction in an empty block. A torn last
//! record is truncated. Corruption anywhere earlier makes opening fail.

use alloy::primitives::{B256, keccak256};
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 16] = b"synod-devchain-1";
const HEAD_LEN: usize = MAGIC.len() + 16;
const CHECK_LEN: usize = 4;
const FIXED_LEN: usize = 8 + 8 + 32;
/// Maximum size of a raw transaction in bytes, as in other Ethereum nodes.
pub(crate) const RAW_LEN_MAX: usize = 128 * 1024;
/// Maximum size of a journal that can be opened, in bytes.
const FILE_LEN_MAX: u64 = 4 << 30;

/// The journal cannot be used. The file is left unchanged.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// A file system operation failed.
    #[error("journal {path}: {source}")]
    Io {
        /// The journal's path.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// Another chain has locked the file. Two writers would corrupt it.
    #[error(
        "journal {path}: in use by another development chain; stop that chain or use another file"
    )]
    InUse {
        /// The journal's path.
        path: PathBuf,
    },
    /// The file is not a journal.
    #[error("journal {path}: not a development chain journal; use another file")]
    Foreign {
        /// The journal's path.
        path: PathBuf,
    },
    /// The journal has a different chain id.
    #[error("journal {path}: expected chain id {expected}, found {found}; use another file")]
    OtherChain {
        /// The journal's path.
        path: PathBuf,
        /// The configured chain id.
        expected: u64,
        /// The chain id in the file.
        found: u64,
    },
    /// The file is corrupt.
    #[error(
        "journal {path}: damaged at byte {offset}: {what}; restore a backup, or start a new chain with another file"
    )]
    Damaged {
        /// The journal's path.
        path: PathBuf,
        /// Byte offset of the corrupt record.
        offset: u64,
        /// What is wrong with the record.
        what: String,
    },
}

/// The journal record of one block.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct Record {
    /// Block number.
    pub number: u64,
    /// Block time, in Unix seconds.
    pub time: u64,
    /// Block hash, which the replay must reproduce.
    pub hash: B256,
    /// The EIP-2718 transaction bytes. Empty if the block has no transaction.
    pub raw: Vec<u8>,
}

/// The contents of the journal when it was opened.
pub(crate) struct Opened {
    /// Time of block 0.
    pub genesis_time: u64,
    /// All later blocks, each with its byte offset in the file.
    pub records: Vec<(u64, Record)>,
    /// Number of bytes truncated from a torn last record.
    pub cut_len: u64,
}

/// An open journal; holds the file's lock.
pub(crate) struct Journal {
    file: File,
    path: PathBuf,
    len: u64,
    /// How many bytes are known to survive a power failure.
    synced_len: u64,
    broken: bool,
}

impl Journal {
    /// Opens or creates the journal. A new journal uses `now` as its genesis time.
    pub(crate) fn open(
        path: &Path,
        chain_id: u64,
        now: u64,
    ) -> Result<(Self, Opened), JournalError> {
        let failed = |source| JournalError::Io {
            path: path.to_owned(),
            source,
        };
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(path)
            .map_err(failed)?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => JournalError::InUse {
                path: path.to_owned(),
            },
            TryLockError::Error(source) => failed(source),
        })?;
        if file.metadata().map_err(failed)?.len() > FILE_LEN_MAX {
            return Err(failed(io::Error::other(format!(
                "larger than {FILE_LEN_MAX} bytes; use another file"
            ))));
        }
        let mut bytes = Vec::new();
        let mut bounded = (&mut file).take(FILE_LEN_MAX);
        bounded.read_to_end(&mut bytes).map_err(failed)?;
        let head = head(chain_id, now);
        // The file is new, or a crash left a partial header.
        if bytes.len() < HEAD_LEN && MAGIC.starts_with(&bytes[..bytes.len().min(MAGIC.len())]) {
            file.set_len(0)
                .and_then(|()| file.seek(SeekFrom::Start(0)))
                .map_err(failed)?;
            file.write_all(&head)
                .and_then(|()| file.sync_all())
                .map_err(failed)?;
            let folder = path
                .parent()
                .filter(|folder| !folder.as_os_str().is_empty())
                .unwrap_or(Path::new("."));
            File::open(folder)
                .and_then(|folder| folder.sync_all())
                .map_err(failed)?;
            let journal = Self {
                file,
                path: path.to_owned(),
                len: HEAD_LEN as u64,
                synced_len: HEAD_LEN as u64,
                broken: false,
            };
            let opened = Opened {
                genesis_time: now,
                records: Vec::new(),
                cut_len: 0,
            };
            return Ok((journal, opened));
        }
        let opened = read(path, &bytes, chain_id)?;
        let len = bytes.len() as u64 - opened.cut_len;
        file.set_len(len)
            .and_then(|()| file.seek(SeekFrom::Start(len)))
            .map_err(failed)?;
        Ok((
            Self {
                file,
                path: path.to_owned(),
                len,
                synced_len: 0,
                broken: false,
            },
            opened,
        ))
    }

    /// Makes every later write fail, as on a full disk.
    #[cfg(test)]
    pub(crate) fn break_for_test(&mut self) {
        self.file = File::open(&self.path).expect("the journal was just written");
    }

    /// Appends a block. A block with a transaction is synced to disk before this returns.
    pub(crate) fn append(&mut self, record: &Record) -> Result<(), JournalError> {
        let failed = |source| JournalError::Io {
            path: self.path.clone(),
            source,
        };
        if self.broken {
            return Err(failed(io::Error::other(
                "an earlier write failed; restart the chain",
            )));
        }
        let bytes = encode(record);
        let written = self.file.write_all(&bytes);
        let synced = written.and_then(|()| {
            if record.raw.is_empty() {
                Ok(())
            } else {
                self.file.sync_data()
            }
        });
        if let Err(source) = synced {
            // The state on disk is now unknown, so reject writes until a restart has reread the file.
            self.broken = true;
            let _ = self.file.set_len(self.len);
            return Err(failed(source));
        }
        self.len += bytes.len() as u64;
        if !record.raw.is_empty() {
            self.synced_len = self.len;
        }
        Ok(())
    }

    /// Syncs the empty blocks too. After a failed write or sync, it fails until a restart.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        if self.broken {
            return Err(io::Error::other(
                "an earlier write failed; restart the chain",
            ));
        }
        if self.synced_len < self.len {
            self.file.sync_data().inspect_err(|_| self.broken = true)?;
            self.synced_len = self.len;
        }
        Ok(())
    }

    /// Discards what has not been synced, as a power failure can.
    #[cfg(test)]
    pub(crate) fn lose_power(self) {
        self.file.set_len(self.synced_len).unwrap();
    }
}

fn head(chain_id: u64, genesis_time: u64) -> Vec<u8> {
    [
        MAGIC.as_slice(),
        &chain_id.to_be_bytes(),
        &genesis_time.to_be_bytes(),
    ]
    .concat()
}

fn check(bytes: &[u8]) -> [u8; CHECK_LEN] {
    let [a, b, c, d, ..] = keccak256(bytes).0;
    [a, b, c, d]
}

fn encode(record: &Record) -> Vec<u8> {
    let body = [
        &record.number.to_be_bytes(),
        record.time.to_be_bytes().as_slice(),
        record.hash.as_slice(),
        &record.raw,
    ]
    .concat();
    let len = u32::try_from(body.len())
        .expect("a body is at most RAW_LEN_MAX + 48 bytes")
        .to_be_bytes();
    [len.as_slice(), &check(&len), &body, &check(&body)].concat()
}

fn read(path: &Path, bytes: &[u8], chain_id: u64) -> Result<Opened, JournalError> {
    let foreign = || JournalError::Foreign {
        path: path.to_owned(),
    };
    let rest = bytes.strip_prefix(MAGIC.as_slice()).ok_or_else(foreign)?;
    let (found, rest) = number(rest).ok_or_else(foreign)?;
    let (genesis_time, mut rest) = number(rest).ok_or_else(foreign)?;
    if found != chain_id {
        return Err(JournalError::OtherChain {
            path: path.to_owned(),
            expected: chain_id,
            found,
        });
    }
    let mut records = Vec::new();
    while !rest.is_empty() {
        let offset = (bytes.len() - rest.len()) as u64;
        match take(rest) {
            Taken::Whole(record, after) => {
                records.push((offset, record));
                rest = after;
            }
            Taken::Torn => break,
            Taken::Damaged(what) => {
                return Err(JournalError::Damaged {
                    path: path.to_owned(),
                    offset,
                    what: what.to_owned(),
                });
            }
        }
    }
    Ok(Opened {
        genesis_time,
        records,
        cut_len: rest.len() as u64,
    })
}

enum Taken<'a> {
    Whole(Record, &'a [u8]),
    Torn,
    Damaged(&'static str),
}

fn take(bytes: &[u8]) -> Taken<'_> {
    let (Some((len, rest)), Some((len_check, _))) = (
        bytes.split_first_chunk::<4>(),
        bytes.get(4..).and_then(<[u8]>::split_first_chunk::<4>),
    ) else {
        return Taken::Torn;
    };
    if check(len) != *len_check {
        // A crash can extend a file before its data is written, which leaves zeros at the end.
        let zeros = bytes.iter().all(|byte| *byte == 0);
        return if zeros {
            Taken::Torn
        } else {
            Taken::Damaged("a record's length has a wrong checksum")
        };
    }
    let len = u32::from_be_bytes(*len) as usize;
    if !(FIXED_LEN..=FIXED_LEN + RAW_LEN_MAX).contains(&len) {
        return Taken::Damaged("a record's length is out of range");
    }
    let Some((body, rest)) = rest
        .get(CHECK_LEN..)
        .and_then(|rest| rest.split_at_checked(len))
    else {
        return Taken::Torn;
    };
    let Some((body_check, after)) = rest.split_first_chunk::<CHECK_LEN>() else {
        return Taken::Torn;
    };
    if check(body) != *body_check {
        return if after.is_empty() {
            Taken::Torn
        } else {
            Taken::Damaged("a record has a wrong checksum")
        };
    }
    let parsed = number(body).and_then(|(number_, rest)| {
        let (time, rest) = number(rest)?;
        let (hash, raw) = rest.split_first_chunk::<32>()?;
        Some(Record {
            number: number_,
            time,
            hash: B256::from(*hash),
            raw: raw.to_vec(),
        })
    });
    parsed.map_or(Taken::Damaged("a record is too short"), |record| {
        Taken::Whole(record, after)
    })
}

fn number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    bytes
        .split_first_chunk::<8>()
        .map(|(number, rest)| (u64::from_be_bytes(*number), rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(number: u64, raw: &[u8]) -> Record {
        Record {
            number,
            time: 1_000 + number,
            hash: B256::repeat_byte(7),
            raw: raw.to_vec(),
        }
    }

    fn written(path: &Path) -> Vec<Record> {
        let records = vec![record(1, b""), record(2, b"two"), record(3, b"three")];
        let (mut journal, opened) = Journal::open(path, 31_337, 1_000).unwrap();
        assert!(opened.records.is_empty());
        for record in &records {
            journal.append(record).unwrap();
        }
        records
    }

    fn reread(path: &Path) -> Result<Vec<Record>, JournalError> {
        Journal::open(path, 31_337, 9_999).map(|(_, opened)| {
            assert_eq!(opened.genesis_time, 1_000);
            opened
                .records
                .into_iter()
                .map(|(_, record)| record)
                .collect()
        })
    }

    #[test]
    fn appended_records_survive_reopening() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let records = written(&path);
        assert_eq!(reread(&path).unwrap(), records);
    }

    #[test]
    fn torn_last_record_is_truncated_and_earlier_records_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let records = written(&path);
        let whole = std::fs::read(&path).unwrap();
        let last = encode(&records[2]).len();
        for keep in whole.len() - last..whole.len() {
            std::fs::write(&path, &whole[..keep]).unwrap();
            assert_eq!(
                reread(&path).unwrap(),
                records[..2],
                "torn after {keep} bytes"
            );
            assert_eq!(
                std::fs::metadata(&path).unwrap().len() as usize,
                whole.len() - last
            );
        }
    }

    #[test]
    fn corruption_before_the_last_record_fails_to_open() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let records = written(&path);
        let whole = std::fs::read(&path).unwrap();
        for at in HEAD_LEN..whole.len() - encode(&records[2]).len() {
            let mut bad = whole.clone();
            bad[at] ^= 1;
            std::fs::write(&path, &bad).unwrap();
            assert!(
                matches!(reread(&path), Err(JournalError::Damaged { .. })),
                "bit at byte {at}"
            );
            assert_eq!(
                std::fs::read(&path).unwrap(),
                bad,
                "a refused file is left as it is"
            );
        }
    }

    #[test]
    fn a_journal_of_another_chain_or_another_program_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        written(&path);
        assert!(matches!(
            Journal::open(&path, 1, 0),
            Err(JournalError::OtherChain {
                expected: 1,
                found: 31_337,
                ..
            })
        ));
        std::fs::write(&path, b"my diary").unwrap();
        assert!(matches!(
            Journal::open(&path, 31_337, 0),
            Err(JournalError::Foreign { .. })
        ));
        assert_eq!(std::fs::read(&path).unwrap(), b"my diary");
    }

    #[test]
    fn a_journal_that_is_open_cannot_be_opened_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("journal");
        let held = Journal::open(&path, 31_337, 1_000).unwrap();
        assert!(matches!(
            Journal::open(&path, 31_337, 1_000),
            Err(JournalError::InUse { .. })
        ));
        drop(held);
        assert!(Journal::open(&path, 31_337, 1_000).is_ok());
    }
}
