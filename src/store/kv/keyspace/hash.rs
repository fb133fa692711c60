//! A hash of the readable history, for comparing replicas. It does not depend on how far compaction has swept.

use super::{Change, Keyspace};
use crate::error::Error;
use crate::version::{Position, Version};
use sha2::{Digest, Sha256};

impl Keyspace {
    /// Covers the keys at the compacted revision and the later changes up to `revision`.
    pub(crate) fn hash(&self, revision: i64) -> Result<u32, Error> {
        if revision > 0 && revision <= self.compacted {
            return Err(Error::Compacted);
        }
        let revision = match revision {
            ..=0 => self.revision,
            _ => revision,
        };
        self.check_readable(revision)?;
        let mut hasher = Sha256::new();
        for (latest, deleted_at) in self.latest.iter() {
            if let Some(version) = self.resolve(&latest.0, *deleted_at, self.compacted) {
                hash_put(&mut hasher, version);
            }
        }
        let changes = self.changes_from(Position::first_of(self.compacted + 1));
        for (position, change) in changes.take_while(|(at, _)| at.revision <= revision) {
            match change {
                Change::Put(version) => hash_put(&mut hasher, version),
                Change::Delete(versions) => {
                    for version in versions.iter() {
                        let numbers = [position.revision, 0, 0, 0];
                        hash_fields(&mut hasher, numbers, version.key(), &[]);
                    }
                }
                Change::Tombstones(_) => unreachable!("only compacted revisions have tombstones"),
            }
        }
        let digest = hasher.finalize();
        Ok(u32::from_be_bytes([
            digest[0], digest[1], digest[2], digest[3],
        ]))
    }
}

fn hash_put(hasher: &mut Sha256, version: &Version) {
    let numbers = [
        version.mod_revision(),
        version.create_revision(),
        version.version(),
        version.lease(),
    ];
    hash_fields(hasher, numbers, version.key(), version.value());
}

fn hash_fields(hasher: &mut Sha256, numbers: [i64; 4], key: &[u8], value: &[u8]) {
    for number in numbers {
        hasher.update(number.to_be_bytes());
    }
    for bytes in [key, value] {
        hasher.update((bytes.len() as u64).to_be_bytes());
        hasher.update(bytes);
    }
}
