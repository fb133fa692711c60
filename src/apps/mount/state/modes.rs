//! Which commit mode applies to an inode. Unless a mount is in fsync mode, its folders can have other modes.
//!
//! All folders share one log, so a commit for any of them also covers the earlier operations of the others.

use super::State;
use crate::commit_on::CommitOn;
use synod_volume::{Ino, ROOT};

/// Bounds the walk to the root. A deeper inode gets the strictest mode.
const DEPTH_MAX: usize = 256;

/// Sets the modes of the children of one folder. Paths are lists of names, from the root.
#[derive(Clone)]
pub struct FolderModes {
    pub parent: Vec<&'static str>,
    /// Any other child has the mount's mode.
    pub children: Vec<(String, CommitOn)>,
    /// A child is in fsync mode while this folder has an entry of its name.
    pub marks: Vec<&'static str>,
}

impl State {
    pub(super) fn mode(&self, ino: Ino) -> CommitOn {
        self.known_mode(ino)
            .unwrap_or_else(|| self.strictest_mode())
    }

    fn strictest_mode(&self) -> CommitOn {
        let children = self.folder_modes.iter().flat_map(|it| &it.children);
        children.map(|it| it.1).fold(self.commit_on, CommitOn::max)
    }

    /// The mode of an operation. It may have created some of these inodes, but then it has changed their folder too.
    pub(super) fn mode_of_all(&self, inodes: &[Ino]) -> CommitOn {
        let modes = inodes.iter().filter_map(|it| self.known_mode(*it));
        modes.max().unwrap_or_else(|| self.strictest_mode())
    }

    /// `None` unless the kernel knows the inode and the folders above it.
    fn known_mode(&self, mut ino: Ino) -> Option<CommitOn> {
        let (folders, tree) = (self.folder_modes.as_ref()?, self.volume.tree());
        let find = |path: &[&str]| {
            path.iter()
                .try_fold(ROOT, |ino, name| tree.lookup(ino, name.as_bytes()))
        };
        let parent = find(&folders.parent)?;
        for _ in 0..DEPTH_MAX {
            if ino == ROOT {
                return Some(self.commit_on);
            }
            let node = self.nodes.get(&ino)?;
            if node.parent == parent {
                if find(&folders.marks).is_some_and(|it| tree.lookup(it, &node.name).is_some()) {
                    return Some(CommitOn::Fsync);
                }
                let listed = folders
                    .children
                    .iter()
                    .find(|it| it.0.as_bytes() == node.name);
                return Some(listed.map_or(self.commit_on, |it| it.1));
            }
            ino = node.parent;
        }
        None
    }
}
