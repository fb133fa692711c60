//! Copies a volume into a plain directory. Owners and privileged attributes are kept where the user may set them.

mod drafts;

use drafts::Drafts;
use rustix::fs::{AtFlags, CWD, FileType, Mode, Timespec, Timestamps, XattrFlags};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, lchown, symlink};
use std::path::Path;
use synod_volume::{Bucket, Ino, Inode, Kind, ROOT, Time, Tree, Volume, files};

/// Writes the files into an empty directory, and syncs them. If packs cannot be read, it saves everything else,
/// lists the gaps, and then fails with `InvalidData`.
pub fn export(volume: &Volume, bucket: &dyn Bucket, dir: &Path) -> io::Result<()> {
    // The dot makes every call follow a symbolic link.
    write_tree(volume, bucket, &dir.join(".")).map_err(|why| {
        let dir = dir.display();
        io::Error::new(
            why.kind(),
            format!("the export to {dir} is incomplete: {why}"),
        )
    })
}

fn write_tree(volume: &Volume, bucket: &dyn Bucket, dir: &Path) -> io::Result<()> {
    let failed = |path: &Path, why: io::Error| {
        io::Error::new(why.kind(), format!("{}: {why}", path.display()))
    };
    let (tree, root) = (volume.tree(), File::open(dir)?);
    root.set_permissions(Permissions::from_mode(0o700))?;
    // The files must not inherit it.
    match rustix::fs::fremovexattr(&root, files::DEFAULT_ACL) {
        Err(Errno::NODATA | Errno::NOTSUP) => {}
        removed => removed?,
    }
    let mut drafts = Drafts::create(tree, dir)?;
    let mut paths = BTreeMap::from([(ROOT, dir.to_owned())]);
    let (mut order, mut next) = (vec![ROOT], 0);
    while let Some(parent) = order.get(next).copied() {
        next += 1;
        for (name, ino) in tree.entries(parent) {
            let path = paths[&parent].join(OsStr::from_bytes(name));
            if let Some(first) = paths.get(&ino) {
                fs::hard_link(first, &path).map_err(|why| failed(&path, why))?;
                continue;
            }
            if create(volume, bucket, &mut drafts, ino, &path).map_err(|why| failed(&path, why))? {
                paths.insert(ino, path);
                order.push(ino);
            }
        }
    }
    let gaps = drafts.finish(&volume.index_gaps().packs())?;
    // Children come first, because a directory's permissions may shut the user out.
    for ino in order.into_iter().rev() {
        describe(tree, ino, &paths[&ino]).map_err(|why| failed(&paths[&ino], why))?;
    }
    rustix::fs::syncfs(root)?;
    gaps.map_or(Ok(()), |it| {
        Err(io::Error::new(io::ErrorKind::InvalidData, it))
    })
}

fn inode(tree: &Tree, ino: Ino) -> io::Result<Inode> {
    Ok(tree.inode(ino).ok_or(Errno::NOENT)?)
}

/// Returns whether `path` exists now, which it does not for a partial file.
fn create(
    volume: &Volume,
    bucket: &dyn Bucket,
    drafts: &mut Drafts,
    ino: Ino,
    path: &Path,
) -> io::Result<bool> {
    let (tree, inode) = (volume.tree(), inode(volume.tree(), ino)?);
    let node = |kind| {
        Ok(rustix::fs::mknodat(
            CWD,
            path,
            kind,
            Mode::RUSR | Mode::WUSR,
            0,
        )?)
    };
    let created = match inode.kind {
        Kind::Directory => fs::DirBuilder::new().mode(0o700).create(path),
        Kind::Socket => node(FileType::Socket),
        Kind::Pipe => node(FileType::Fifo),
        Kind::Symlink => {
            let target = files::symlink_target(tree, ino).map_err(|_| Errno::INVAL)?;
            symlink(OsStr::from_bytes(&target), path)
        }
        Kind::File => return drafts.copy(volume, bucket, (ino, inode.size), path),
    };
    created.map(|()| true)
}

/// The order matters: a new owner clears capabilities and the setuid bit, and an ACL can forbid setting `user.*`.
fn describe(tree: &Tree, ino: Ino, path: &Path) -> io::Result<()> {
    let inode = inode(tree, ino)?;
    if rustix::process::geteuid().is_root() {
        lchown(path, Some(inode.uid), Some(inode.gid))?;
    }
    let attributes = tree.attributes(ino).filter(|(name, _)| !name.is_empty());
    for (name, value) in Vec::from_iter(attributes).into_iter().rev() {
        let is_privileged = name.starts_with(b"trusted.") || name.starts_with(b"security.");
        match rustix::fs::lsetxattr(path, &name[..], value, XattrFlags::empty()) {
            Err(Errno::PERM) if is_privileged => {}
            set => set?,
        }
    }
    if inode.kind != Kind::Symlink {
        fs::set_permissions(path, Permissions::from_mode(inode.mode.into()))?;
    }
    let timespec = |time: Time| Timespec {
        tv_sec: time.seconds,
        tv_nsec: time.nanos.into(),
    };
    let times = Timestamps {
        last_access: timespec(inode.accessed),
        last_modification: timespec(inode.modified),
    };
    Ok(rustix::fs::utimensat(
        CWD,
        path,
        &times,
        AtFlags::SYMLINK_NOFOLLOW,
    )?)
}
