//! The content of a backup: a snapshot, the archive's blocks and the Merkle leaves. The node encrypts it.
//!
//! A restore builds a complete log directory beside the live one. One rename commits it, and the next start moves it
//! into place if the live log is still empty. So a crash leaves either no log or the whole backup.

use crate::format::level::FeatureLevel;
use crate::format::snapshot::{Decoded, SnapshotError};
use crate::format::types::Vote;
use crate::machines::{State, View};
use crate::merkle::file::{header, read_header};
use crate::merkle::leaves::PIECE_LEN;
use crate::merkle::tree::Tree;
use crate::merkle::view::LeafView;
use crate::snapshot::Snapshots;
use crate::storage::disk::Owner;
use crate::storage::quarantine::{KEPT_PREFIX, RESTORED_MARKER};
use crate::storage::{LogStore, OpenError};
use crate::util::to_usize;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use synod_wire::{Hash, Term, Token};

/// The extension of the directory that is being built.
const DRAFT: &str = "restoring";
/// The extension of the complete directory.
const STAGED: &str = "restored";
/// Restored blocks are written to disk in groups of this many.
const UNSYNCED_BLOCKS_MAX: usize = 32;
/// In place of the first count of leaves, it announces the header of a pruned file.
const PRUNED: u64 = u64::MAX;
const TRUNCATED: &str = "the backup is truncated";

/// The state of a log at one index.
pub struct Backup {
    pub(crate) view: View,
    pub(crate) snapshots: Arc<Snapshots>,
}

impl Backup {
    /// The hash of the log's Genesis.
    pub fn log_id(&self) -> Hash {
        self.view.log.log_id.unwrap_or(Hash::ZERO)
    }

    /// The last entry that it includes.
    pub fn index(&self) -> u64 {
        self.view.log.applied_index
    }

    /// The term of that entry.
    pub fn term(&self) -> Term {
        self.view.log.term.as_ref().map_or(Term(0), |it| it.term)
    }

    /// The cluster's feature level.
    pub fn level(&self) -> FeatureLevel {
        self.view.log.level
    }

    /// Whether this node has all Merkle leaves that are not pruned, and has pruned none after the anchor. A log that is
    /// restored without them cannot be compared with an anchor.
    pub fn has_leaves(&self) -> bool {
        let leaves = &self.snapshots.leaves;
        let is_complete = *leaves.missing().borrow() == 0;
        is_complete && leaves.pruned() <= leaves.base_max()
    }

    /// Writes the content in plain text. It blocks this thread.
    pub fn write_to(self, output: &mut dyn Write) -> io::Result<()> {
        let (index, manifest) = (self.index(), self.view.log.archive.clone());
        let Self { view, snapshots } = self;
        let leaves = snapshots.leaves.complete_view()?;
        // The length and hash come first, and encoding twice needs neither memory nor a temporary file.
        let id = view.write_to(&mut io::sink())?;
        output.write_all(&id.len.to_be_bytes())?;
        output.write_all(&id.hash.0)?;
        if view.write_to(output)? != id {
            return Err(io::Error::other("the state has no stable encoding"));
        }
        drop(view);
        for block in (0..manifest.count()).filter_map(|number| manifest.block(number)) {
            output.write_all(&snapshots.archive.read(block).map_err(io::Error::other)?)?;
        }
        // Only proofs and anchors need the leaves, so the caller decides whether to do without them.
        if let Some(leaves) = leaves {
            write_leaves(&leaves, index, output)?;
        }
        output.write_all(&0_u64.to_be_bytes())
    }
}

fn write_leaves(view: &LeafView, size: u64, output: &mut dyn Write) -> io::Result<()> {
    let mut written = view.pruned();
    if written > size {
        return Err(io::Error::other(
            "the log has been pruned beyond this backup. Take a new one",
        ));
    }
    if written > 0 {
        output.write_all(&PRUNED.to_be_bytes())?;
        output.write_all(&header(&view.base()))?;
    }
    loop {
        let leaves = view.read(written + 1, size - written)?;
        if leaves.is_empty() {
            return Ok(());
        }
        output.write_all(&(leaves.len() as u64).to_be_bytes())?;
        (leaves.iter()).try_for_each(|leaf| output.write_all(&leaf.0))?;
        written += leaves.len() as u64;
    }
}

/// A log directory that was built from a backup. Dropping it without [`Self::commit`] removes it.
pub struct RestoredLog {
    dir: PathBuf,
    voters: Vec<BTreeSet<Token>>,
}

impl RestoredLog {
    /// Bad content is reported as `InvalidData`. It must run on a blocking thread of the runtime.
    pub(crate) fn build(
        live: &Path,
        owner: &Owner,
        schema: &State,
        input: &mut dyn Read,
    ) -> io::Result<Self> {
        let (dir, voters) = (live.with_extension(DRAFT), Vec::new());
        remove_dir(&dir)?;
        let mut restored = Self { dir, voters };
        fs::create_dir(&restored.dir)?;
        let mut marker = File::create(restored.dir.join(RESTORED_MARKER))?;
        marker.write_all(b"this log is from a backup\n")?;
        marker.sync_all()?;

        let snapshots = Snapshots::open(&restored.dir);
        let Decoded { header, state, .. } = read_snapshot(&snapshots, schema, input)?;
        read_blocks(&snapshots, &state, input)?;
        read_leaves(&snapshots, &state, input)?;
        if input.read(&mut [0])? > 0 {
            return Err(invalid("the backup has trailing bytes"));
        }

        let last = header.last.ok_or_else(|| invalid("the backup is empty"))?;
        let store = LogStore::open(&restored.dir, owner).map_err(io::Error::other)?;
        tokio::runtime::Handle::current().block_on(async {
            store.save_vote(Vote::for_nobody(last.term)).await?;
            store.record_level(state.log.level).await?;
            store.go_on_from(last, header.chain).await?;
            store.close().await;
            io::Result::Ok(())
        })?;
        File::open(&restored.dir)?.sync_all()?;
        restored.voters = header.voters.voter_sets();
        Ok(restored)
    }

    /// Raft's voters at the time of the backup. A leader needs a majority of each set.
    pub fn voters(&self) -> &[BTreeSet<Token>] {
        &self.voters
    }

    /// Makes it the log at the next start, unless the live log has entries by then.
    pub fn commit(self) -> io::Result<()> {
        fs::rename(&self.dir, self.dir.with_extension(STAGED))?;
        sync_parent(&self.dir)
    }
}

impl Drop for RestoredLog {
    fn drop(&mut self) {
        // The next restore or start tries again.
        let _ = remove_dir(&self.dir);
    }
}

/// Copies what is read.
struct Tee<R, W>(R, W);

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let len = self.0.read(bytes)?;
        self.1.write_all(&bytes[..len])?;
        Ok(len)
    }
}

fn read_snapshot(
    snapshots: &Snapshots,
    schema: &State,
    input: &mut dyn Read,
) -> io::Result<Decoded<State>> {
    let (len, hash) = (u64::from_be_bytes(array(input)?), Hash(array(input)?));
    let mut draft = snapshots.draft();
    let decoded = schema.decode(&mut Tee(input.take(len), &mut draft), hash);
    let decoded = decoded.map_err(|why| match why {
        SnapshotError::Io(why) => why,
        why => invalid(why.to_string()),
    })?;
    decoded.check().map_err(invalid)?;
    snapshots.commit(draft, decoded.id, decoded.header.clone(), 0)?;
    Ok(decoded)
}

fn read_blocks(snapshots: &Snapshots, state: &State, input: &mut dyn Read) -> io::Result<()> {
    let (archive, manifest) = (&snapshots.archive, &state.log.archive);
    for block in (0..manifest.count()).filter_map(|number| manifest.block(number)) {
        // The buffer grows only as bytes arrive, because the length comes from the backup.
        let mut bytes = Vec::new();
        if input.take(block.len).read_to_end(&mut bytes)? < to_usize(block.len) {
            return Err(invalid(TRUNCATED));
        }
        if !archive.insert(block, bytes) {
            return Err(invalid("a block of the history has the wrong hash"));
        }
        if archive.unsynced() >= UNSYNCED_BLOCKS_MAX {
            archive.flush()?;
        }
    }
    archive.flush()
}

fn read_leaves(snapshots: &Snapshots, state: &State, input: &mut dyn Read) -> io::Result<()> {
    let (expected, mut tree) = (&state.log.tree, Tree::default());
    loop {
        let count = u64::from_be_bytes(array(input)?);
        if count == 0 {
            break;
        }
        if count == PRUNED && tree.size() == 0 && state.log.level >= FeatureLevel::V3 {
            let base = read_header(input)?.filter(|base| base.size() <= expected.size());
            tree = base.ok_or_else(|| invalid("the backup's pruned Merkle tree is damaged"))?;
            snapshots.leaves.rebase(tree.clone(), tree.size())?;
            continue;
        }
        if count > PIECE_LEN.min(expected.size() - tree.size()) {
            return Err(invalid("the backup has too many Merkle leaves"));
        }
        let leaves = (0..count).map(|_| array(input).map(Hash));
        let leaves = leaves.collect::<io::Result<Vec<_>>>()?;
        snapshots.leaves.write(tree.size() + 1, &leaves)?;
        leaves.into_iter().for_each(|leaf| tree.push_leaf(leaf));
    }
    if (tree.size(), tree.root()) == (expected.size(), expected.root()) {
        return snapshots.leaves.complete(tree.size()).map(drop);
    }
    tracing::warn!("the backup lacks valid Merkle leaves, so inclusion proofs are unavailable");
    snapshots.leaves.miss(expected.size())
}

/// Moves a committed restore into place. A log that has entries is never replaced.
pub(crate) fn activate(live: &Path, owner: &Owner) -> Result<(), OpenError> {
    let (draft, staged) = (live.with_extension(DRAFT), live.with_extension(STAGED));
    let failed = |why: io::Error| OpenError::Disk {
        path: staged.clone(),
        why: why.to_string(),
    };
    remove_dir(&draft).map_err(failed)?;
    if !staged.exists() {
        return Ok(());
    }
    let is_empty =
        !Snapshots::open(live).is_stored() && LogStore::open(live, owner)?.last().is_none();
    let replace = || {
        if is_empty {
            move_damaged_files(live, &staged)?;
            remove_dir(live)?;
            fs::rename(&staged, live)?;
            tracing::warn!("the log was restored from a backup");
        } else {
            // After a crash, a half-removed directory must not pass for a complete one.
            fs::rename(&staged, &draft)?;
            sync_parent(live)?;
            remove_dir(&draft)?;
            tracing::warn!("the backup was not restored, because this node has a log by now");
        }
        sync_parent(live)
    };
    replace().map_err(failed)
}

/// They may hold writes that the backup lacks.
fn move_damaged_files(from: &Path, to: &Path) -> io::Result<()> {
    for file in fs::read_dir(from)? {
        let name = file?.file_name();
        if name.to_string_lossy().starts_with(KEPT_PREFIX) {
            fs::rename(from.join(&name), to.join(&name))?;
        }
    }
    File::open(to)?.sync_all()
}

fn array<const N: usize>(input: &mut dyn Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    match input.read_exact(&mut bytes) {
        Err(why) if why.kind() == io::ErrorKind::UnexpectedEof => Err(invalid(TRUNCATED)),
        result => result.map(|()| bytes),
    }
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

fn sync_parent(dir: &Path) -> io::Result<()> {
    let parent = dir.parent().filter(|it| !it.as_os_str().is_empty());
    File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}
