//! Converts a local directory into a volume with the same counter. The counter keeps the directory's digest until one
//! write makes it name the complete volume, so a kill at any step leaves one of the two whole.

use super::context::Context;
use super::filling::{Setback, fill};
use crate::failure::{Exit, Failure};
use crate::local::note::Note;
use crate::local::{KEY_DOMAIN, digest};
use digest_io::IoWrapper;
use rustix::fs::FileType;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;
use synod_client::{Counter, Error, Hash, SecretKey};
use synod_mount::Target;
use synod_volume::recovery::Claimed;
use synod_volume::{Change, Follower, Ino, Kind, ROOT, Reading, Tree};

pub(super) const LOCAL_COUNTER: &str = "this counter belongs to a local directory. Pass --local to keep it one, or \
                                        convert it into a volume with --import DIR.";
const NOT_STOPPED: &str = "guard converts only a local directory whose last run has stopped cleanly, and needs no \
                           approval. Run it once with --local, stop it, and repeat the import.";

/// Imports `plain` if it is the copy that the counter in `reading` names.
pub(super) fn convert(
    context: &Context,
    follower: &Follower,
    reading: &Reading,
    plain: &Path,
) -> Result<Claimed, Setback> {
    let session = &context.session;
    let found = session.wait_for(async { Ok(read_stopped(context).await) })?;
    let (last, key) = found?.ok_or_else(|| context.refuse_local(NOT_STOPPED))?;
    let checked = Some((last.value, last.digest.0));
    if reading.counter.as_ref().map(|it| (it.value, it.digest)) != checked {
        return Err(Setback::Changed);
    }
    tracing::info!("converting {} into a volume", plain.display());
    let (mut writer, mut volume) = follower.migrate(reading)?;
    volume.borrow_mut().tick(context.ports.keys.now_s());
    let mut is_other_copy = false;
    let filled = fill(&mut writer, &mut volume, |target| {
        is_other_copy = import(plain, target, key.expose())? != last.digest;
        match is_other_copy {
            true => Err(io::ErrorKind::InvalidData.into()),
            false => Ok(()),
        }
    });
    if is_other_copy {
        let why = format!(
            "{} is an older copy, belongs to a fork, or was changed without guard, so it was not imported. Mount the \
             latest disk. A start with --local lists any added files.",
            plain.display()
        );
        return Err(context.refuse_local(&why).into());
    }
    filled?;
    tracing::info!("the import is complete");
    Ok((writer, volume))
}

/// Returns the counter and the key of its digest, or `None` unless `--local` would start without an approval.
async fn read_stopped(context: &Context) -> Result<Option<(Counter, SecretKey)>, Failure> {
    let client = &context.session.client;
    let last = match client.read(&context.session.counter).await {
        Err(Error::Interrupted(_) | Error::Unauthenticated(_)) => None,
        other => other?,
    };
    let last = last.filter(|it| Note::parse(&it.note).is_some_and(|note| !note.is_running));
    let Some((epoch, last)) = last.and_then(|it| Some((it.key_epoch?, it))) else {
        return Ok(None);
    };
    Ok(Some((last, client.key(KEY_DOMAIN, epoch).await?)))
}

impl Context {
    /// Refuses to start on a local directory's counter. It removes guard's cache, which would change the digest.
    pub(super) fn refuse_local(&self, why: &str) -> Failure {
        if let Some(packs) = &self.packs {
            packs.cache.discard();
        }
        self.disk.tidy();
        Exit::Mismatch.with(why)
    }
}

/// Copies `plain`, and returns the digest of what was copied. Hashing the directory separately would let the host swap
/// files in between.
fn import(plain: &Path, target: &mut dyn Target, key: &[u8; 32]) -> io::Result<Hash> {
    let mut hashing = Hashing {
        target,
        files: BTreeMap::new(),
    };
    synod_mount::import(plain, &mut hashing)?;
    let listing = listing(hashing.target.tree(), &hashing.files, ROOT)?;
    Ok(digest::keyed(key, listing))
}

/// Hashes the contents of files on their way into a volume. An import writes each file in order.
struct Hashing<'a> {
    target: &'a mut dyn Target,
    files: BTreeMap<Ino, Contents>,
}

#[derive(Clone, Default)]
struct Contents {
    hasher: Sha256,
    len: u64,
}

impl Contents {
    /// Hashes the zeros of a hole that ends at `offset`.
    fn skip_to(&mut self, offset: u64) -> io::Result<()> {
        assert!(offset >= self.len, "an import writes each file in order");
        let mut hasher = IoWrapper(self.hasher.clone());
        self.len += io::copy(&mut io::repeat(0).take(offset - self.len), &mut hasher)?;
        self.hasher = hasher.0;
        Ok(())
    }
}

impl Target for Hashing<'_> {
    fn tree(&mut self) -> &Tree {
        self.target.tree()
    }

    fn submit(&mut self, changes: Vec<Change>) -> io::Result<()> {
        for change in &changes {
            if let Change::Write(ino, offset, data) = change {
                let contents = self.files.entry(*ino).or_default();
                contents.skip_to(*offset)?;
                contents.hasher.update(data);
                contents.len += data.len() as u64;
            }
        }
        self.target.submit(changes)
    }
}

/// Hashes a directory of the volume as [`digest::Tree::read`] hashes one on a disk.
fn listing(tree: &Tree, files: &BTreeMap<Ino, Contents>, dir: Ino) -> io::Result<[u8; 32]> {
    let mut hasher = Sha256::new();
    for (name, ino) in tree.entries(dir) {
        let inode = tree.inode(ino).expect("an entry names an inode");
        let (file_type, contents) = match inode.kind {
            Kind::Socket => continue,
            Kind::Directory => (FileType::Directory, listing(tree, files, ino)?),
            Kind::File => {
                let mut contents = files.get(&ino).cloned().unwrap_or_default();
                contents.skip_to(inode.size)?;
                (FileType::RegularFile, contents.hasher.finalize().into())
            }
            Kind::Symlink => {
                let target = tree.attribute(ino, b"").expect("a link has a target");
                (FileType::Symlink, digest::hash(target))
            }
            Kind::Pipe => (FileType::Fifo, digest::hash(&0_u64.to_be_bytes())),
        };
        let mode = file_type.as_raw_mode() | u32::from(inode.mode);
        digest::record(&mut hasher, name, mode, contents);
    }
    Ok(hasher.finalize().into())
}
