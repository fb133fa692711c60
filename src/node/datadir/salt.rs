//! The salt of the wallet's key path. No peer can supply it, so it is stored twice. The copy has a checksum that also
//! covers the directory's marker, and so it repairs both files.

use super::{DataDir, DataDirError, SALT, foreign, read};
use rand_core::{OsRng, RngCore};
use sha2::{Digest as _, Sha256};
use std::path::Path;

type Salt = [u8; 32];

const COPY: &str = "wallet.salt.copy";
/// Two random salts differ in about 128 bits.
const DAMAGED_BITS_MAX: u32 = 32;

impl DataDir {
    /// 32 random bytes, made at first use.
    pub fn wallet_salt(&self) -> Result<[u8; 32], DataDirError> {
        let copy = read_copy(&self.dir, &self.marker);
        let salt = match (self.read_salt(), copy) {
            (Ok(Some(salt)), Some(copy)) if salt == copy => return Ok(salt),
            (Ok(Some(salt)), copy) if copy.is_none_or(|copy| replaces(salt, copy)) => salt,
            (_, Some(copy)) => {
                tracing::warn!(
                    "{SALT} was damaged or missing, and is restored from its copy; check the disk"
                );
                return self.write(SALT, &copy).map(|()| copy);
            }
            (Ok(_), None) => {
                let mut salt = [0; 32];
                OsRng.fill_bytes(&mut salt);
                self.write(SALT, &salt)?;
                salt
            }
            (Err(why), None) => return Err(why),
        };
        self.write(COPY, &[salt, checksum(&self.marker, salt)].concat())?;
        Ok(salt)
    }

    fn read_salt(&self) -> Result<Option<Salt>, DataDirError> {
        let parse = |bytes: Vec<u8>| {
            let found = format!("{SALT} of {} bytes", bytes.len());
            let foreign = |_| foreign(&self.dir, format!("{SALT} of 32 bytes"), found);
            bytes.try_into().map_err(foreign)
        };
        self.read(SALT, 33)?.map(parse).transpose()
    }
}

/// `None` unless the copy is intact, and was written under this marker.
pub(super) fn read_copy(dir: &Path, marker: &str) -> Option<Salt> {
    let bytes = read(dir, COPY, 65).ok()??;
    let (salt, found) = bytes.split_first_chunk()?;
    (found == checksum(marker, *salt)).then_some(*salt)
}

fn checksum(marker: &str, salt: Salt) -> [u8; 32] {
    Sha256::new_with_prefix(marker)
        .chain_update(salt)
        .finalize()
        .into()
}

/// Whether `salt` is another salt, which an operator or an earlier release has put there, and not a damaged `copy`.
fn replaces(salt: Salt, copy: Salt) -> bool {
    let flipped: u32 = salt
        .iter()
        .zip(copy)
        .map(|(a, b)| (a ^ b).count_ones())
        .sum();
    flipped > DAMAGED_BITS_MAX && salt.iter().any(|byte| *byte != salt[0])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datadir::MARKER;
    use synod_wire::{Address, ClusterId, Token};

    fn salt_of(dir: &Path, token: u64) -> Result<Salt, DataDirError> {
        DataDir::open(dir, ClusterId::of(1, Address::ZERO), Token(token))?.wallet_salt()
    }

    #[test]
    fn damage_to_any_one_file_keeps_the_wallet() {
        let dir = tempfile::TempDir::new().unwrap();
        let (dir, salt) = (dir.path(), salt_of(dir.path(), 1).unwrap());
        for path in [MARKER, SALT, COPY].map(|name| dir.join(name)) {
            let whole = std::fs::read(&path).unwrap();
            let mut flipped = whole.clone();
            *flipped.last_mut().unwrap() ^= 1;
            for damaged in [flipped, whole[1..].to_vec(), vec![0; whole.len()]] {
                std::fs::write(&path, damaged).unwrap();
                assert_eq!(salt_of(dir, 1).unwrap(), salt);
                assert_eq!(std::fs::read(&path).unwrap(), whole);
            }
            std::fs::remove_file(&path).unwrap();
            assert_eq!(salt_of(dir, 1).unwrap(), salt);
        }
        assert!(matches!(salt_of(dir, 2), Err(DataDirError::Foreign { .. })));
        let other = salt.map(|byte| !byte);
        std::fs::write(dir.join(SALT), other).unwrap();
        assert_eq!(salt_of(dir, 1).unwrap(), other);
    }
}
