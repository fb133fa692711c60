//! Sets damaged files aside in the log's directory, as `damaged.N.` and their old name. They may be the last copy of a
//! write, so only a running node deletes them: a start cannot tell whether a recovery has given up their writes.
//!
//! One marker file holds the reason, and its name says how far the repair has come. A start continues from there.

use crate::snapshot::is_snapshot_file;
use crate::storage::disk::is_log_file;
use crate::storage::folder::Folder;
use std::io::{self, Read as _};

/// A file in a log directory that was restored or repaired. While it exists, the node must not vote without its owner's
/// approval. The file is empty after a repair, and has a line of text after a restore.
pub const RESTORED_MARKER: &str = "restored";

pub(crate) const KEPT_PREFIX: &str = "damaged.";
/// The most sets of damaged files.
pub(crate) const SETS_MAX: u8 = 8;
const MARKER_PREFIX: &str = "repair.";
const REQUESTED: &str = "repair.requested";
const REASON_LEN_MAX: u64 = 1_024;

/// One set of damaged files.
#[derive(Clone, Copy)]
pub(crate) struct KeptSet(u8);

impl KeptSet {
    pub(crate) fn prefix(self) -> String {
        format!("{KEPT_PREFIX}{}.", self.0)
    }

    /// While the marker has this name, all files of the log are the old ones.
    fn moving(self) -> String {
        format!("{MARKER_PREFIX}moving.{}", self.0)
    }

    /// While the marker has this name, all files of the log belong to an unfinished copy.
    fn copying(self) -> String {
        format!("{MARKER_PREFIX}copying.{}", self.0)
    }

    /// The copy is durable. After an error it must not be used, because the next start may make it again.
    pub(crate) fn finish(self, folder: &dyn Folder) -> io::Result<()> {
        folder.remove(&self.copying())?;
        folder.sync()
    }
}

/// Makes the next start repair the log, even if its own checks find nothing.
pub(crate) fn request(folder: &dyn Folder, reason: &str) -> io::Result<()> {
    let marker = folder.open(REQUESTED)?;
    marker.clear()?;
    marker.put(0, reason.as_bytes())?;
    marker.sync()?;
    folder.sync()
}

/// The reason for a repair that was requested or interrupted.
pub(crate) fn pending(folder: &dyn Folder) -> io::Result<Option<String>> {
    let names = folder.names()?;
    let Some(name) = names.iter().find(|it| it.starts_with(MARKER_PREFIX)) else {
        return Ok(None);
    };
    let mut reason = Vec::new();
    if let Some(marker) = folder.read(name, 0)? {
        // The reason is only for messages.
        let _ = marker.take(REASON_LEN_MAX).read_to_end(&mut reason);
    }
    Ok(Some(String::from_utf8_lossy(&reason).into_owned()))
}

/// Begins or continues a repair, and takes the node's vote away. Afterwards the directory has no entries. Returns
/// `None`, and changes nothing, if no further set may be kept.
pub(crate) fn set_log_aside(folder: &dyn Folder, reason: &str) -> io::Result<Option<KeptSet>> {
    let Some(set) = begin(folder, reason)? else {
        return Ok(None);
    };
    let marker = folder.open(RESTORED_MARKER)?;
    marker.set_len(0)?;
    marker.sync()?;
    folder.sync()?;
    let names = folder.names()?;
    if names.contains(&set.moving()) {
        keep(folder, set, is_log_file)?;
        folder.rename(&set.moving(), &set.copying())?;
    } else {
        let mut unfinished = names.iter().filter(|it| is_log_file(it));
        unfinished.try_for_each(|name| folder.remove(name))?;
    }
    folder.sync()?;
    Ok(Some(set))
}

pub(crate) fn set_snapshot_aside(folder: &dyn Folder, set: KeptSet) -> io::Result<()> {
    keep(folder, set, is_snapshot_file)
}

fn begin(folder: &dyn Folder, reason: &str) -> io::Result<Option<KeptSet>> {
    let (mut sets, names) = ((1..=SETS_MAX).map(KeptSet), folder.names()?);
    let is_begun = |it: &KeptSet| names.contains(&it.moving()) || names.contains(&it.copying());
    if let Some(set) = sets.clone().find(is_begun) {
        return Ok(Some(set));
    }
    let is_free = |set: &KeptSet| !names.iter().any(|it| it.starts_with(&set.prefix()));
    let Some(set) = sets.find(is_free) else {
        return Ok(None);
    };
    request(folder, reason)?;
    folder.rename(REQUESTED, &set.moving())?;
    folder.sync()?;
    Ok(Some(set))
}

fn keep(folder: &dyn Folder, set: KeptSet, is_kept: fn(&str) -> bool) -> io::Result<()> {
    for name in folder.names()?.iter().filter(|it| is_kept(it)) {
        folder.rename(name, &format!("{}{name}", set.prefix()))?;
    }
    folder.sync()
}

/// Whether a second repair has kept its files.
pub(crate) fn has_several_sets(folder: &dyn Folder) -> io::Result<bool> {
    let first = KeptSet(1).prefix();
    let is_later = |it: &String| it.starts_with(KEPT_PREFIX) && !it.starts_with(&first);
    Ok(folder.names()?.iter().any(is_later))
}

/// Deletes the damaged files, unless the node has yet to catch up.
pub(crate) fn discard_if_caught_up(folder: &dyn Folder) -> io::Result<()> {
    let mut names = folder.names()?;
    if names.iter().any(|it| it == RESTORED_MARKER) {
        return Ok(());
    }
    names.retain(|it| it.starts_with(KEPT_PREFIX));
    if names.is_empty() {
        return Ok(());
    }
    names.iter().try_for_each(|name| folder.remove(name))?;
    folder.sync()
}
