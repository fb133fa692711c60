//! Writes a volume of format 1 into a plain directory. Links, permissions and modification times are kept, and so are
//! owners where the user may set them.

use super::tree::{Kind, ROOT, Tree};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, PermissionsExt, lchown, symlink};
use std::path::Path;

/// Writes a tree into an empty directory, and syncs it.
pub(crate) fn export(tree: &Tree, dir: &Path) -> io::Result<()> {
    write_tree(tree, dir).map_err(|why| {
        io::Error::other(format!(
            "the export to {} is incomplete: {why}. Empty it and try again",
            dir.display()
        ))
    })
}

fn write_tree(tree: &Tree, dir: &Path) -> io::Result<()> {
    let root = File::open(dir)?;
    root.set_permissions(Permissions::from_mode(0o700))?;
    let (mut paths, mut order, mut unwritten) = (
        BTreeMap::from([(ROOT, dir.to_owned())]),
        vec![ROOT],
        vec![ROOT],
    );
    while let Some(parent) = unwritten.pop() {
        for (name, ino) in tree.entries(parent) {
            let (path, inode) = (
                paths[&parent].join(OsStr::from_bytes(name)),
                tree.inode(ino)?,
            );
            if let Some(first) = paths.get(&ino) {
                fs::hard_link(first, path)?;
                continue;
            }
            match inode.kind {
                Kind::Directory => {
                    fs::DirBuilder::new().mode(0o700).create(&path)?;
                    unwritten.push(ino);
                }
                Kind::Symlink => symlink(OsStr::from_bytes(&tree.target(ino)), &path)?,
                Kind::File => {
                    let file = File::create_new(&path)?;
                    file.set_len(inode.size)?;
                    tree.extents(ino)
                        .try_for_each(|(offset, data)| file.write_all_at(data, offset))?;
                }
            }
            paths.insert(ino, path);
            order.push(ino);
        }
    }
    // Children come first, because a directory's permissions may shut the user out.
    for ino in order.into_iter().rev() {
        let (path, inode) = (&paths[&ino], tree.inode(ino)?);
        if rustix::process::geteuid().is_root() {
            lchown(path, Some(inode.uid), Some(inode.gid))?;
        }
        if inode.kind != Kind::Symlink {
            fs::set_permissions(path, Permissions::from_mode(inode.mode.into()))?;
        }
        let time = Timespec {
            tv_sec: inode.modified().seconds,
            tv_nsec: inode.modified().nanos.into(),
        };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(rustix::fs::syncfs(root)?)
}
