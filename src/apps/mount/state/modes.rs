//! Which commit mode applies to an inode. A mount in write mode can have folders in fsync mode.
//!
//! All folders share one log, so a commit for any of them also covers the earlier operations of the others.

use super::State;
use crate::commit_on::CommitOn;
use synod_volume::{Ino, ROOT};

/// Bounds the walk to the root. A deeper inode gets the mount's own mode.
const DEPTH_MAX: usize = 256;

/// Selects the folders in fsync mode among the children of one folder. Paths are lists of names, from the root.
#[derive(Clone)]
pub struct FsyncFolders {
    pub parent: Vec<&'static str>,
    /// The children that are always in fsync mode.
    pub names: Vec<String>,
    /// A child is also in fsync mode while this folder has an entry of its name.
    pub marks: Vec<&'static str>,
}

impl State {
    pub(super) fn mode(&self, ino: Ino) -> CommitOn {
        self.known_mode(ino).unwrap_or(self.commit_on)
    }

    /// The mode of an operation. It may have created some of these inodes, but then it has changed their folder too.
    pub(super) fn mode_of_all(&self, inodes: &[Ino]) -> CommitOn {
        let modes = inodes.iter().filter_map(|it| self.known_mode(*it));
        let strictest = modes.max_by_key(|it| *it == CommitOn::Write);
        strictest.unwrap_or(self.commit_on)
    }

    /// `None` unless the kernel knows the inode and the folders above it.
    fn known_mode(&self, mut ino: Ino) -> Option<CommitOn> {
        let (folders, tree) = (self.fsync_folders.as_ref()?, self.volume.tree());
        let find = |path: &[&str]| {
            path.iter()
                .try_fold(ROOT, |ino, name| tree.lookup(ino, name.as_bytes()))
        };
        let parent = find(&folders.parent)?;
        for _ in 0..DEPTH_MAX {
            if ino == ROOT {
                break;
            }
            let node = self.nodes.get(&ino)?;
            if node.parent == parent {
                let is_listed = folders.names.iter().any(|it| it.as_bytes() == node.name);
                let is_marked =
                    || find(&folders.marks).is_some_and(|it| tree.lookup(it, &node.name).is_some());
                return Some(if is_listed || is_marked() {
                    CommitOn::Fsync
                } else {
                    self.commit_on
                });
            }
            ino = node.parent;
        }
        Some(self.commit_on)
    }
}
