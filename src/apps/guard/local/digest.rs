//! The digest of a directory: SHA-256 of `"synod/guard/v1"`, a key, and the hash of its listing.
//!
//! A listing has one record for each entry, in the order of the names' bytes: the name's length (u64), the name, the
//! type and permission bits (u32), and a SHA-256 hash. That is the hash of a file's contents, of a link's target, of a
//! directory's listing, or of a device's number. Numbers are big-endian, and links are never followed.
//!
//! Sockets and a top-level `lost+found` directory are left out. Owners, times and extended attributes are not covered.

use anyhow::{Context, ensure};
use digest_io::IoWrapper;
use rustix::fs::{AtFlags, Dir, FileType, Mode, OFlags, Stat, openat, readlinkat, statat};
use sha2::{Digest, Sha256};
use std::ffi::{CStr, CString, OsStr};
use std::fs::File;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use synod_client::Hash;

/// Each level holds one file descriptor.
const DEPTH_MAX: usize = 128;
/// The names of one directory are sorted in memory.
const ENTRIES_MAX: usize = 4_000_000;
/// Memory for the entries that explain a mismatch.
const KEPT_BYTES_MAX: usize = 16 << 20;

/// A directory as it was read.
pub(crate) struct Tree {
    listing: [u8; 32],
    /// Each directory follows its contents. `None` if they take more than [`KEPT_BYTES_MAX`].
    entries: Option<Vec<Entry>>,
}

pub(crate) struct Entry {
    pub path: PathBuf,
    /// When its inode and its contents last changed, in nanoseconds. The digest covers neither.
    pub times_ns: [i128; 2],
    depth: usize,
    mode: u32,
    contents: [u8; 32],
}

impl Entry {
    pub(crate) fn is_dir(&self) -> bool {
        FileType::from_raw_mode(self.mode) == FileType::Directory
    }
}

impl Tree {
    /// It also makes every file and directory durable.
    pub(crate) fn read(dir: &Path) -> anyhow::Result<Self> {
        let mut walk = Walk {
            path: dir.to_owned(),
            entries: Vec::new(),
            entries_bytes: 0,
        };
        let root = File::open(dir).map_err(anyhow::Error::from);
        let listing = root.and_then(|root| walk.listing(&root, 0));
        Ok(Self {
            listing: listing.with_context(|| format!("cannot hash {:?}", walk.path))?,
            entries: (walk.entries_bytes <= KEPT_BYTES_MAX).then_some(walk.entries),
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.listing == hash(&[])
    }

    pub(crate) fn digest(&self, key: &[u8; 32]) -> Hash {
        keyed(key, self.listing)
    }

    /// Empty for a very large tree.
    pub(crate) fn entries(&self) -> &[Entry] {
        self.entries.as_deref().unwrap_or_default()
    }

    /// The digest that the tree would have without the entries at these indices.
    pub(crate) fn digest_without(&self, key: &[u8; 32], omitted: &[usize]) -> Hash {
        let mut listings = vec![Sha256::new(); DEPTH_MAX + 1];
        for (index, entry) in self.entries().iter().enumerate() {
            let contents = match entry.is_dir() {
                true => listings[entry.depth + 1].finalize_reset().into(),
                false => entry.contents,
            };
            if !omitted.contains(&index) {
                let name = entry.path.file_name().unwrap_or_default().as_bytes();
                record(&mut listings[entry.depth], name, entry.mode, contents);
            }
        }
        keyed(key, listings[0].finalize_reset().into())
    }
}

pub(crate) fn keyed(key: &[u8; 32], listing: [u8; 32]) -> Hash {
    let digest = Sha256::new_with_prefix("synod/guard/v1").chain_update(key);
    Hash(digest.chain_update(listing).finalize().into())
}

pub(crate) fn record(listing: &mut Sha256, name: &[u8], mode: u32, contents: [u8; 32]) {
    listing.update((name.len() as u64).to_be_bytes());
    listing.update(name);
    listing.update(mode.to_be_bytes());
    listing.update(contents);
}

struct Walk {
    /// The current entry. Entries are opened relative to their directory, so paths may have any length.
    path: PathBuf,
    entries: Vec<Entry>,
    entries_bytes: usize,
}

impl Walk {
    fn listing(&mut self, dir: &File, depth: usize) -> anyhow::Result<[u8; 32]> {
        ensure!(
            depth <= DEPTH_MAX,
            "it is nested more than {DEPTH_MAX} levels deep"
        );
        let mut listing = Sha256::new();
        for name in sorted_names(dir)? {
            let bytes = name.to_bytes();
            self.path.push(OsStr::from_bytes(bytes));
            let stat = statat(dir, &name, AtFlags::SYMLINK_NOFOLLOW)?;
            if let Some(contents) = self.contents(dir, &name, &stat, depth)? {
                record(&mut listing, bytes, stat.st_mode, contents);
                self.keep(&stat, depth, contents);
            }
            self.path.pop();
        }
        finish(dir, listing)
    }

    fn keep(&mut self, stat: &Stat, depth: usize, contents: [u8; 32]) {
        self.entries_bytes += size_of::<Entry>() + self.path.as_os_str().len();
        if self.entries_bytes <= KEPT_BYTES_MAX {
            let times = [
                (stat.st_ctime, stat.st_ctime_nsec),
                (stat.st_mtime, stat.st_mtime_nsec),
            ];
            self.entries.push(Entry {
                path: self.path.clone(),
                times_ns: times.map(|(s, ns)| i128::from(s) * 1_000_000_000 + i128::from(ns)),
                depth,
                mode: stat.st_mode,
                contents,
            });
        }
    }

    /// `None` for an entry that is left out.
    fn contents(
        &mut self,
        dir: &File,
        name: &CStr,
        stat: &Stat,
        depth: usize,
    ) -> anyhow::Result<Option<[u8; 32]>> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let open = || openat(dir, name, flags, Mode::empty()).map(File::from);
        Ok(Some(match FileType::from_raw_mode(stat.st_mode) {
            FileType::Socket => return Ok(None),
            FileType::Directory if depth == 0 && name == c"lost+found" => return Ok(None),
            FileType::Directory => self.listing(&open()?, depth + 1)?,
            FileType::RegularFile => {
                let (mut file, mut contents) = (open()?, IoWrapper(Sha256::new()));
                std::io::copy(&mut file, &mut contents)?;
                finish(&file, contents.0)?
            }
            FileType::Symlink => hash(readlinkat(dir, name, Vec::new())?.to_bytes()),
            _ => hash(&stat.st_rdev.to_be_bytes()),
        }))
    }
}

fn finish(file: &File, hasher: Sha256) -> anyhow::Result<[u8; 32]> {
    // Read-only file systems such as squashfs cannot sync, and have nothing to write.
    if let Err(why) = file.sync_all()
        && why.kind() != std::io::ErrorKind::InvalidInput
    {
        return Err(why).context("it cannot be synced");
    }
    Ok(hasher.finalize().into())
}

fn sorted_names(dir: &File) -> anyhow::Result<Vec<CString>> {
    let mut names = Vec::new();
    for entry in Dir::read_from(dir)? {
        let name = entry?.file_name().to_owned();
        if !matches!(name.to_bytes(), b"." | b"..") {
            names.push(name);
        }
        ensure!(
            names.len() <= ENTRIES_MAX,
            "it has more than {ENTRIES_MAX} entries"
        );
    }
    names.sort_unstable();
    Ok(names)
}

pub(crate) fn hash(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    const KEY: &[u8; 32] = &[1; 32];

    /// The tree that a shell script makes in an empty directory.
    fn tree(script: &str) -> anyhow::Result<Tree> {
        let dir = tempfile::tempdir()?;
        let mut shell = std::process::Command::new("sh");
        let shell = shell
            .args(["-ec", &format!("umask 022; {script}")])
            .current_dir(&dir);
        assert!(shell.status()?.success(), "{script}");
        Tree::read(dir.path())
    }

    #[test]
    fn different_trees_have_different_digests() {
        let mut seen = BTreeMap::new();
        for script in [
            "",
            "touch a",
            "touch b",
            "touch ab",
            "touch a b",
            "printf b >a",
            "printf c >a",
            "touch a; chmod 600 a",
            "touch a; chmod 4644 a",
            "mkdir a",
            "mkdir a; chmod 700 a",
            "mkdir a b",
            "mkdir -p a/b",
            "mkdir a; touch b",
            "mkdir a; touch a/b",
            "ln -s b a",
            "ln -s c a",
            "ln -s . a",
            "mkfifo a",
            "touch \"$(printf '\\376')\"",
            "touch \"$(printf '\\377')\"",
            "touch lost+found",
            "mkdir -p a/lost+found",
        ] {
            let tree = tree(script).unwrap();
            assert_eq!(tree.is_empty(), script.is_empty());
            assert_eq!(tree.digest_without(KEY, &[]), tree.digest(KEY));
            assert_eq!(seen.insert(tree.digest(KEY), script), None, "{script}");
        }
    }

    #[test]
    fn order_times_sockets_and_lost_and_found_do_not_count() {
        let same = "touch -d 2001-01-01 c b a; mkdir lost+found; touch lost+found/1";
        let digest = |script| tree(script).unwrap().digest(KEY);
        assert_eq!(digest("touch a b c"), digest(same));
        let dir = tempfile::tempdir().unwrap();
        let _socket = std::os::unix::net::UnixListener::bind(dir.path().join("s")).unwrap();
        let with_socket = Tree::read(dir.path()).unwrap();
        assert_eq!(with_socket.digest(KEY), digest(""));
        assert_ne!(with_socket.digest(&[2; 32]), digest(""));
    }

    /// Counters hold these digests, so a change would refuse every guarded directory. Python's hashlib gave the value.
    #[test]
    fn the_encoding_is_stable() {
        let tree = tree("mkdir d; printf text >d/f; ln -s d/f l").unwrap();
        assert_eq!(
            tree.digest(KEY).to_string(),
            "0x03b5b9b6d50f798b188204587b553877724bef359d8564b6e1862d68809ee00c"
        );
    }

    #[test]
    fn the_depth_is_limited() {
        let nested = |depth| tree(&format!("mkdir -p {}", "d/".repeat(depth)));
        assert!(nested(DEPTH_MAX).is_ok());
        assert!(nested(DEPTH_MAX + 1).is_err());
    }
}
