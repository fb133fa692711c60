//! The salt of the wallet's key path. No peer can supply it, so it is stored twice. The copy has a checksum that also
//! covers the directory's marker, and so it repairs both files. Neither file is ever overwritten.

use super::{DataDir, DataDirError, SALT, foreign, read};
use rand_core::{OsRng, RngCore};
use sha2::{Digest as _, Sha256};
use std::path::Path;
use synod_log::storage::is_damage;

type Salt = [u8; 32];

const COPY: &str = "wallet.salt.copy";

impl DataDir {
    /// 32 random bytes, made at first use.
    pub fn wallet_salt(&self) -> Result<[u8; 32], DataDirError> {
        let salt = match (self.read_salt(), read_copy(&self.dir, &self.marker)) {
            (Ok(Some(salt)), Ok(Some(copy))) if salt == copy => return Ok(salt),
            (_, Ok(Some(copy))) => {
                tracing::warn!(
                    "{SALT} is missing or differs from {COPY}, and is restored from that; check the disk"
                );
                return self.replace(SALT, &copy).map(|()| copy);
            }
            // The copy stays, because a later start may be able to read it.
            (Ok(Some(salt)), Err(DataDirError::Io { why, .. })) if is_damage(&why) => {
                tracing::warn!(%why, "cannot read {COPY}; check the disk");
                return Ok(salt);
            }
            (_, Err(why)) | (Err(why), Ok(None)) => return Err(why),
            (Ok(Some(salt)), Ok(None)) => salt,
            (Ok(None), Ok(None)) => {
                let mut salt = [0; 32];
                OsRng.fill_bytes(&mut salt);
                self.write(SALT, &salt)?;
                salt
            }
        };
        self.replace(COPY, &[salt, checksum(&self.marker, salt)].concat())?;
        Ok(salt)
    }

    /// Keeps the old file under an unused name, because it may be the salt of a wallet with funds.
    fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), DataDirError> {
        let exists =
            |name: &str| std::fs::exists(self.dir.join(name)).map_err(|why| self.io(name, why));
        if exists(name)? {
            let mut number = 1_u64;
            while exists(&format!("{name}.old.{number}"))? {
                number += 1;
            }
            let kept = format!("{name}.old.{number}");
            std::fs::rename(self.dir.join(name), self.dir.join(&kept))
                .map_err(|why| self.io(name, why))?;
            tracing::warn!("kept the earlier {name} as {kept}");
        }
        self.write(name, bytes)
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
pub(super) fn read_copy(dir: &Path, marker: &str) -> Result<Option<Salt>, DataDirError> {
    Ok(read(dir, COPY, 65)?.and_then(|bytes| {
        let (salt, found) = bytes.split_first_chunk()?;
        (found == checksum(marker, *salt)).then_some(*salt)
    }))
}

fn checksum(marker: &str, salt: Salt) -> [u8; 32] {
    Sha256::new_with_prefix(marker)
        .chain_update(salt)
        .finalize()
        .into()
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
    }

    #[test]
    fn another_salt_counts_only_without_the_copy_and_none_is_destroyed() {
        let dir = tempfile::TempDir::new().unwrap();
        let (dir, salt) = (dir.path(), salt_of(dir.path(), 1).unwrap());
        let others = [1, 2].map(|n| salt.map(|byte| !byte ^ n));
        for other in others {
            std::fs::write(dir.join(SALT), other).unwrap();
            assert_eq!(salt_of(dir, 1).unwrap(), salt);
        }
        let kept = [1, 2].map(|n| std::fs::read(dir.join(format!("{SALT}.old.{n}"))).unwrap());
        assert_eq!(kept, others);
        std::fs::write(dir.join(SALT), others[0]).unwrap();
        std::fs::remove_file(dir.join(COPY)).unwrap();
        assert_eq!(salt_of(dir, 1).unwrap(), others[0]);
    }

    #[test]
    fn an_unreadable_copy_makes_no_new_salt() {
        let dir = tempfile::TempDir::new().unwrap();
        std::fs::create_dir(dir.path().join(COPY)).unwrap();
        assert!(salt_of(dir.path(), 1).is_err() && !dir.path().join(SALT).exists());
    }
}
