//! Sets damaged files aside in the log's directory, as `damaged.N.` and their old name. They may be the last copy of a
//! write, so only a running node deletes them: a start cannot tell whether a recovery has given up their writes.
//!
//! One marker file holds the reason, and its name says how far the repair has come. A start continues from there.

use super::folder::Folder;
use crate::format::extend;
use crate::format::types::LogId;
use std::collections::BTreeSet;
use std::io::{self, Read as _};
use synod_wire::Term;

/// A file in a log directory that was restored or repaired. While it exists, the node may lack
/// acknowledged entries. The file is empty after a repair, and has a line of text after a restore.
pub const RESTORED_MARKER: &str = "restored";

pub(crate) const KEPT_PREFIX: &str = "damaged.";
/// A set with a file of this name is older than a recovery.
const LAST_COPY: &str = "keep";
/// The last entry that the set's files show to be committed, in postcard.
const COMMITTED: &str = "committed";
/// A set with a file of this name has the snapshot that an unconfirmed one has replaced.
const UNCONFIRMED: &str = "unconfirmed";
/// With a term after it, the name of an empty file. The sets from before that recovery have their [`LAST_COPY`].
const RECOVERED_PREFIX: &str = "recovered.";
const MARKER_PREFIX: &str = "repair.";
const REQUESTED: &str = "repair.requested";
const REASON_LEN_MAX: u64 = 1_024;

/// One set of damaged files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeptSet(u64);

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

    pub(crate) fn store_committed(self, folder: &dyn Folder, id: Option<LogId>) -> io::Result<()> {
        let file = folder.open(&(self.prefix() + COMMITTED))?;
        file.clear()?;
        file.put(0, &extend(Vec::new(), &id))?;
        file.sync()?;
        folder.sync()
    }

    /// Makes the node count as a lost disk that only a recovery lets vote, until it has caught up.
    pub(crate) fn mark_unconfirmed(self, folder: &dyn Folder) -> io::Result<()> {
        folder.open(&(self.prefix() + UNCONFIRMED))?.sync()?;
        mark_as_lost(folder)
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

/// A repair in place has taken over.
pub(crate) fn withdraw_request(folder: &dyn Folder) -> io::Result<()> {
    folder.remove(REQUESTED)?;
    folder.sync()
}

/// Makes the node count as a lost disk until it has caught up.
pub(crate) fn mark_as_lost(folder: &dyn Folder) -> io::Result<()> {
    folder.open(RESTORED_MARKER)?.sync()?;
    folder.sync()
}

pub(crate) fn is_lost(folder: &dyn Folder) -> io::Result<bool> {
    Ok(folder.names()?.iter().any(|it| it == RESTORED_MARKER))
}

/// Why a log may lack acknowledged entries.
#[derive(Clone, Copy)]
pub(crate) enum Doubt {
    /// It is from a backup.
    Restored,
    /// It was damaged, and this is the last entry that it knew to be committed. The log may no longer have that.
    Damaged(Option<LogId>),
    /// It continues from a snapshot for which only one voter has vouched.
    Unconfirmed,
}

/// `None` unless the directory has a [`RESTORED_MARKER`].
pub(crate) fn doubt(folder: &dyn Folder) -> io::Result<Option<Doubt>> {
    let read = |name: &str| {
        let (file, mut bytes) = (folder.read(name, 0)?, Vec::new());
        let read = file.map(|it| it.take(REASON_LEN_MAX).read_to_end(&mut bytes));
        io::Result::Ok(read.transpose()?.map(|_| bytes))
    };
    match read(RESTORED_MARKER)? {
        None => return Ok(None),
        Some(text) if !text.is_empty() => return Ok(Some(Doubt::Restored)),
        Some(_) => {}
    }
    let mut committed = None;
    for set in all_sets(folder)? {
        if read(&(set.prefix() + LAST_COPY))?.is_none() {
            if read(&(set.prefix() + UNCONFIRMED))?.is_some() {
                return Ok(Some(Doubt::Unconfirmed));
            }
            let bytes = read(&(set.prefix() + COMMITTED))?.unwrap_or_default();
            committed = committed.max(postcard::from_bytes(&bytes).unwrap_or(None));
        }
    }
    Ok(Some(Doubt::Damaged(committed)))
}

/// Whether an earlier start was interrupted while it set the files aside.
pub(crate) fn has_begun(folder: &dyn Folder) -> io::Result<bool> {
    Ok(begun(folder)?.is_some())
}

/// Begins or continues to set the files aside. Afterwards the directory has no entries, and counts as a lost disk.
pub(crate) fn set_log_aside(
    folder: &dyn Folder,
    reason: &str,
    is_log_file: fn(&str) -> bool,
) -> io::Result<KeptSet> {
    let set = begun(folder)?.map_or_else(|| begin(folder, reason), Ok)?;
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
    Ok(set)
}

fn begun(folder: &dyn Folder) -> io::Result<Option<KeptSet>> {
    Ok(folder.names()?.into_iter().find_map(|name| {
        let set = KeptSet(name.rsplit_once('.')?.1.parse().ok()?);
        [set.moving(), set.copying()].contains(&name).then_some(set)
    }))
}

pub(crate) fn unused_set(folder: &dyn Folder) -> io::Result<KeptSet> {
    let mut set = KeptSet(1);
    for (used, _) in kept_files(folder)? {
        set.0 += u64::from(used == set);
    }
    Ok(set)
}

fn begin(folder: &dyn Folder, reason: &str) -> io::Result<KeptSet> {
    let set = unused_set(folder)?;
    request(folder, reason)?;
    folder.rename(REQUESTED, &set.moving())?;
    folder.sync()?;
    Ok(set)
}

/// Moves these files into the set.
pub(crate) fn keep(folder: &dyn Folder, set: KeptSet, is_kept: fn(&str) -> bool) -> io::Result<()> {
    for name in folder.names()?.iter().filter(|it| is_kept(it)) {
        folder.rename(name, &format!("{}{name}", set.prefix()))?;
    }
    folder.sync()
}

/// The set and the old name of each damaged file, in ascending order.
pub(crate) fn kept_files(folder: &dyn Folder) -> io::Result<Vec<(KeptSet, String)>> {
    let parse = |name: &String| {
        let (number, old) = name.strip_prefix(KEPT_PREFIX)?.split_once('.')?;
        Some((KeptSet(number.parse().ok()?), old.to_owned()))
    };
    let mut files = Vec::from_iter(folder.names()?.iter().filter_map(parse));
    files.sort();
    Ok(files)
}

/// The sets whose writes the cluster has. The node must have caught up, and `recovery` is the term of the cluster's
/// last recovery, or 0. Every set that exists when a recovery is first seen here counts as older than it.
pub(crate) fn redundant_sets(folder: &dyn Folder, recovery: Term) -> io::Result<BTreeSet<KeptSet>> {
    let (marker, names) = (format!("{RECOVERED_PREFIX}{}", recovery.0), folder.names()?);
    let mut sets = all_sets(folder)?;
    sets.retain(|set| !names.contains(&(set.prefix() + LAST_COPY)));
    if recovery == Term(0) || names.contains(&marker) {
        return Ok(sets);
    }
    for set in sets {
        folder.open(&(set.prefix() + LAST_COPY))?.sync()?;
    }
    let mut older = names.iter().filter(|it| it.starts_with(RECOVERED_PREFIX));
    older.try_for_each(|name| folder.remove(name))?;
    folder.sync()?;
    folder.open(&marker)?.sync()?;
    folder.sync()?;
    Ok(BTreeSet::new())
}

pub(crate) fn all_sets(folder: &dyn Folder) -> io::Result<BTreeSet<KeptSet>> {
    Ok(kept_files(folder)?
        .into_iter()
        .map(|(set, _)| set)
        .collect())
}

pub(crate) fn discard(folder: &dyn Folder, sets: &BTreeSet<KeptSet>) -> io::Result<()> {
    if sets.is_empty() {
        return Ok(());
    }
    for (set, name) in kept_files(folder)?
        .iter()
        .filter(|(set, _)| sets.contains(set))
    {
        folder.remove(&(set.prefix() + name))?;
    }
    folder.sync()
}
