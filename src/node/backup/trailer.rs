//! `etcdctl snapshot save` keeps a file only if it has whole sectors and then a checksum, so its backups get a trailer.
//! Scheduled backups have it too, because the checksum reveals damage without the key.
//!
//! ```text
//! backup   zeros   length of the backup(8) "SYNODEND"   SHA-256 of all that(32)
//! ```

use super::file::check_framing;
use digest_io::IoWrapper;
use sha2::{Digest as _, Sha256};
use std::io::{self, Read, Seek, SeekFrom, Write};

const MAGIC: [u8; 8] = *b"SYNODEND";
const SECTOR_LEN: u64 = 512;
const FIELDS_LEN: u64 = 16;
const CHECKSUM_LEN: u64 = 32;

fn padding_len(backup_len: u64) -> u64 {
    (backup_len + FIELDS_LEN).next_multiple_of(SECTOR_LEN) - backup_len - FIELDS_LEN
}

/// Writes a backup, and then its trailer.
pub(crate) struct WithTrailer<W> {
    output: W,
    hasher: Sha256,
    len: u64,
}

impl<W: Write> WithTrailer<W> {
    pub(crate) fn new(output: W) -> Self {
        Self {
            output,
            hasher: Sha256::new(),
            len: 0,
        }
    }

    pub(crate) fn finish(mut self) -> io::Result<()> {
        let mut trailer = Vec::from_iter((0..padding_len(self.len)).map(|_| 0));
        trailer.extend([self.len.to_be_bytes(), MAGIC].concat());
        let checksum = self.hasher.chain_update(&trailer).finalize();
        trailer.extend(checksum);
        self.output.write_all(&trailer)?;
        self.output.flush()
    }
}

impl<W: Write> Write for WithTrailer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write_all(bytes)?;
        self.hasher.update(bytes);
        self.len += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

/// Copies a backup, and adds the trailer only if the backup is complete.
pub(crate) fn copy_with_trailer(input: impl Read, output: impl Write) -> io::Result<()> {
    let mut tee = Tee(input, WithTrailer::new(output));
    check_framing(&mut tee)?;
    tee.1.finish()
}

/// The file must have a trailer.
pub(crate) fn has_valid_checksum(file: &mut (impl Read + Seek)) -> io::Result<bool> {
    let len = file.seek(SeekFrom::End(0))?.saturating_sub(CHECKSUM_LEN);
    let (mut hasher, mut checksum) = (IoWrapper(Sha256::new()), [0; CHECKSUM_LEN as usize]);
    file.rewind()?;
    io::copy(&mut file.by_ref().take(len), &mut hasher)?;
    file.read_exact(&mut checksum)?;
    Ok(hasher.0.finalize()[..] == checksum)
}

/// The length of the backup in a file from `etcdctl`, or `None` if the file has no trailer. It ignores the checksum,
/// because the node authenticates every byte of the backup.
pub fn len_before_trailer(file: &mut (impl Read + Seek)) -> io::Result<Option<u64>> {
    let Some(fields_at) = file
        .seek(SeekFrom::End(0))?
        .checked_sub(FIELDS_LEN + CHECKSUM_LEN)
    else {
        return Ok(None);
    };
    let mut fields = [[0; 8]; 2];
    file.seek(SeekFrom::Start(fields_at))?;
    file.read_exact(fields.as_flattened_mut())?;
    let len = u64::from_be_bytes(fields[0]);
    Ok(
        (fields[1] == MAGIC && len <= fields_at && len + padding_len(len) == fields_at)
            .then_some(len),
    )
}

struct Tee<R, W>(R, W);

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(bytes)?;
        self.1.write_all(&bytes[..len])?;
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A version 1 header and one last chunk. Framing needs no key.
    fn backup(text_len: u16) -> Vec<u8> {
        let text = vec![7; usize::from(text_len) + 16];
        [
            &b"SYNODBAK\x01"[..],
            &[0; 129],
            &[1, 0],
            &text_len.to_be_bytes(),
            &text,
        ]
        .concat()
    }

    #[test]
    fn a_backup_of_any_length_gets_etcds_shape_and_can_be_found_again() {
        for backup in (0..=512).map(backup) {
            let mut file = Vec::new();
            copy_with_trailer(&backup[..], &mut file).unwrap();
            let (sectors, checksum) = file.split_at(file.len() / 512 * 512);
            assert!(sectors.starts_with(&backup) && checksum == &Sha256::digest(sectors)[..]);
            let found = |bytes: &[u8]| len_before_trailer(&mut io::Cursor::new(bytes)).unwrap();
            assert_eq!(
                (found(&file), found(&backup)),
                (Some(backup.len() as u64), None)
            );
        }
    }

    #[test]
    fn a_backup_that_ends_early_is_an_error() {
        let whole = backup(9);
        assert!((0..whole.len()).all(|len| copy_with_trailer(&whole[..len], io::sink()).is_err()));
    }
}
