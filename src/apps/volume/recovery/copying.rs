//! Copies recovered data into a folder of its own. It only reads the original, which another cluster may be using.

use super::host::{Host, Notice};
use crate::cipher;
use crate::error::Error;
use crate::id::PackId;
use crate::image::encode;
use crate::note::ApprovalId;
use crate::pack::{Pack, Place};
use crate::ports::Bucket;
use crate::volume::Volume;

const DOWNLOADS_MIN: usize = 3;

/// Copies the files and the whole snapshots. The approval determines the folder, so a second attempt resumes the first.
pub(super) fn copy(
    host: &impl Host,
    volume: &mut Volume,
    approval: ApprovalId,
    source: &dyn Bucket,
    target: &dyn Bucket,
) -> Result<(), Error> {
    let from = volume.id();
    let hash = cipher::hash(&encode(&(
        from,
        volume.head(),
        volume.settings().cluster,
        approval,
    )));
    let to = *hash.first_chunk().expect("8 of 32 bytes");
    let (listed, copied) = (source.list(from)?, target.list(to)?);
    let mut snapshots = volume.snapshots().to_vec();
    snapshots.retain(|it| volume.image().missing(Some(it), &listed).is_empty());
    volume.move_to(to, snapshots);
    host.notify(Notice::Copying {
        from,
        to,
        bytes: volume.bucket_bytes(),
    });
    let mut packs = Vec::from_iter(
        volume
            .image()
            .packs()
            .filter(|it| it.place == Place::Bucket)
            .cloned(),
    );
    // A running original retires its newest packs first, and keeps those of its snapshots.
    packs.reverse();
    packs.sort_by_key(|it| it.retired.is_some());
    for pack in packs
        .iter()
        .filter(|it| copied.get(&it.id) != Some(&it.bytes))
    {
        let original = PackId {
            volume: from,
            ..pack.id
        };
        if !copy_pack(
            host,
            pack,
            original,
            listed.contains_key(&original),
            source,
            target,
        )? {
            host.notify(Notice::NotCopied(original));
            volume.replace_index_in(pack.id);
        }
    }
    Ok(())
}

/// Returns whether the pack is whole. A damaged one is copied too, because each of its chunks has its own hash.
fn copy_pack(
    host: &impl Host,
    pack: &Pack,
    original: PackId,
    is_listed: bool,
    source: &dyn Bucket,
    target: &dyn Bucket,
) -> Result<bool, Error> {
    let mut damaged = None;
    for _ in (0..).take_while(|attempt| *attempt < DOWNLOADS_MIN || is_listed && host.pause()) {
        match source.download(original, pack.bytes)? {
            Some(bytes) if cipher::hash(&bytes) == pack.hash => {
                return target.store(pack.id, bytes).map(|()| true);
            }
            other => damaged = other.or(damaged),
        }
    }
    match damaged {
        Some(bytes) => target.store(pack.id, bytes).map(|()| false),
        // The owner has approved files that had this pack.
        None if is_listed && pack.retired.is_none() => Err(Error::Damaged(original)),
        None => Ok(false),
    }
}
