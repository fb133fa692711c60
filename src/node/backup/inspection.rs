//! What can be checked of a backup file without its key.

use super::file::{Header, check_framing};
use super::trailer::{has_valid_checksum, len_before_trailer};
use digest_io::IoWrapper;
use sha2::{Digest as _, Sha256};
use std::fs::File;
use std::io::{self, BufReader, Read as _, Seek as _};

/// A complete backup file. Only a node can tell whether it is authentic.
pub struct Inspected {
    /// Anybody can forge it until a node has checked it.
    pub header: Header,
    /// Without the trailer, which a node does not take.
    pub len: u64,
    /// Of these `len` bytes.
    pub sha256: [u8; 32],
    /// It has a trailer, whose checksum shows that no byte was damaged.
    pub has_checksum: bool,
}

impl Inspected {
    /// What the commands say of a backup that has the mark.
    pub const STALE_WARNING: &str =
        "It MAY BE STALE: it was saved without a quorum, and can lack writes from before its time.";

    /// Refuses a file that is truncated or has a wrong checksum. Rewinds any other.
    pub fn read(file: &mut File) -> io::Result<Self> {
        let before_trailer = len_before_trailer(file)?;
        if before_trailer.is_some() && !has_valid_checksum(file)? {
            let why = "the backup was changed or damaged: its checksum is wrong";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let len = before_trailer.unwrap_or(file.metadata()?.len());
        file.rewind()?;
        let header = check_framing(&mut BufReader::new((&*file).take(len)))?;
        file.rewind()?;
        let mut hasher = IoWrapper(Sha256::new());
        io::copy(&mut (&*file).take(len), &mut hasher)?;
        file.rewind()?;
        Ok(Self {
            header,
            len,
            sha256: hasher.0.finalize().into(),
            has_checksum: before_trailer.is_some(),
        })
    }

    /// Whether a node can still derive its key after the KMS has rotated its root.
    pub fn survives_rotation(&self) -> bool {
        self.header.key_epoch() != synod_agent::KeyEpoch::V0
    }

    /// The body of `POST /restore`.
    pub fn approval(&self) -> serde_json::Value {
        let mut body = serde_json::json!({ "header": hex::encode(self.header.to_bytes()) });
        // Release 0.2.0 rejects this field, and a key of guest API v0 is never an earlier one.
        if self.survives_rotation() {
            body["sha256"] = hex::encode(self.sha256).into();
        }
        body
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::{Encryptor, Key, copy_with_trailer};
    use std::io::Write as _;
    use synod_wire::{ClusterId, Hash};

    fn inspect(bytes: &[u8]) -> io::Result<Inspected> {
        let mut file = tempfile::tempfile()?;
        file.write_all(bytes)?;
        Inspected::read(&mut file)
    }

    #[test]
    fn a_checksum_reveals_every_changed_byte_and_framing_every_cut() {
        let header = Header::new(3, ClusterId(Hash::ZERO), Hash::ZERO, 7, 0);
        let key = Key::new(&[1; 32], synod_agent::KeyEpoch::V0);
        let plain = Encryptor::new(&key, header, Vec::new()).unwrap();
        let (plain, mut file) = (plain.finish().unwrap(), Vec::new());
        copy_with_trailer(&plain[..], &mut file).unwrap();
        for (bytes, has_checksum) in [(&plain, false), (&file, true)] {
            let found = inspect(bytes).unwrap();
            assert_eq!(
                (found.len, found.has_checksum),
                (plain.len() as u64, has_checksum)
            );
            assert_eq!(found.sha256[..], Sha256::digest(&plain)[..]);
        }
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(inspect(&changed).is_err(), "byte {at}");
            assert_eq!(
                inspect(&file[..at]).is_ok(),
                at == plain.len(),
                "cut at {at}"
            );
        }
    }
}
