//! The file `checksums`, which has the id of the newest snapshot and a checksum for each of its blocks. It only guides
//! a repair: the snapshot's hash decides whether the result is right.

use crate::format::extend;
use crate::format::hashed::Checksum;
use crate::format::sha256::Sha256;
use crate::format::snapshot::SnapshotId;
use crate::storage::folder::Folder;
use std::io::Read;

/// The SHA-256 of the rest, the version, and then the id and the checksums in postcard.
pub(super) const FILE: &str = "checksums";
const VERSION: u8 = 1;

/// `None` if the file is missing, unreadable or damaged.
pub(super) fn load(folder: &dyn Folder) -> Option<(SnapshotId, Vec<Checksum>)> {
    let mut bytes = Vec::new();
    folder.read(FILE, 0).ok()??.read_to_end(&mut bytes).ok()?;
    let (hash, rest) = bytes.split_first_chunk()?;
    let content = rest.strip_prefix(&[VERSION])?;
    (Sha256::of(&[rest]).0 == *hash).then(|| postcard::from_bytes(content).ok())?
}

/// Overwrites the file. A failure only makes a later repair harder, and the next start tries again.
pub(super) fn store(folder: &dyn Folder, id: SnapshotId, checksums: &[Checksum]) {
    let content = extend(vec![VERSION], &(id, checksums));
    let stored = folder.open(FILE).and_then(|file| {
        file.clear()?;
        file.put(0, &[&Sha256::of(&[&content]).0[..], &content].concat())?;
        file.sync()?;
        folder.sync()
    });
    if let Err(why) = stored {
        tracing::warn!(%why, "cannot store the checksums of the snapshot");
    }
}
