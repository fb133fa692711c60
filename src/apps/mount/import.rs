//! Fills an empty volume from a plain directory. Contents pass through in small pieces.

use super::convert;
use super::convert::permissions;
use bytes::Bytes;
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use synod_volume::{Change, Ino, Inode, Kind, ROOT, Time, Tree, WRITE_BYTES_MAX, files};

/// They belong to the disk and to guard.
const IGNORED: [&str; 2] = ["lost+found", ".synod"];
/// Linux's limit for a value, and for the list of names.
const ATTRIBUTE_BYTES_MAX: usize = 64 << 10;
const PIECE_BYTES: u64 = WRITE_BYTES_MAX as u64;

/// A volume that is being filled. Its tree starts without a top directory.
pub trait Target {
    fn tree(&mut self) -> &Tree;
    /// Applies one operation, and waits for room if need be.
    fn submit(&mut self, changes: Vec<Change>) -> io::Result<()>;
}

/// Creates an empty top directory, with the owner, permissions and attributes of `like`.
pub fn create_root(like: &Path, target: &mut dyn Target) -> io::Result<()> {
    // The dot makes every call follow a symbolic link.
    let like = like.join(".");
    add_root(target, inode_of(&like.metadata()?)?)?;
    copy_attributes(&like, ROOT, target)
}

/// Copies a plain directory, with its holes, links, owners, times and attributes.
pub fn import(plain: &Path, target: &mut dyn Target) -> io::Result<()> {
    let failed = |path: &Path, why: io::Error| {
        io::Error::new(
            why.kind(),
            format!("cannot import {}: {why}", path.display()),
        )
    };
    create_root(plain, target).map_err(|why| failed(plain, why))?;
    let mut import = Import {
        target,
        linked: BTreeMap::new(),
        unread: vec![(plain.to_owned(), ROOT)],
    };
    while let Some((path, parent)) = import.unread.pop() {
        for entry in path.read_dir().map_err(|why| failed(&path, why))? {
            let name = entry.map_err(|why| failed(&path, why))?.file_name();
            if parent != ROOT || !IGNORED.iter().any(|it| name == *it) {
                let path = path.join(&name);
                import
                    .add(&path, parent, name.as_bytes())
                    .map_err(|why| failed(&path, why))?;
            }
        }
    }
    Ok(())
}

struct Import<'a> {
    target: &'a mut dyn Target,
    /// The files with several names, by device and inode number.
    linked: BTreeMap<(u64, u64), Ino>,
    unread: Vec<(PathBuf, Ino)>,
}

impl Import<'_> {
    fn add(&mut self, path: &Path, parent: Ino, name: &[u8]) -> io::Result<()> {
        let metadata = path.symlink_metadata()?;
        let (identity, inode) = ((metadata.dev(), metadata.ino()), inode_of(&metadata)?);
        let known = self.linked.get(&identity).copied();
        let ino = add_name(self.target, (parent, name), known, inode)?;
        if known.is_some() {
            return Ok(());
        }
        if inode.kind != Kind::Directory && metadata.nlink() > 1 {
            self.linked.insert(identity, ino);
        }
        match inode.kind {
            Kind::Directory => self.unread.push((path.to_owned(), ino)),
            Kind::File => copy_contents(&File::open(path)?, inode.size, ino, self.target)?,
            Kind::Symlink => {
                let change = files::symlink_change(ino, path.read_link()?.as_os_str().as_bytes());
                self.target.submit(vec![change])?;
            }
            Kind::Socket | Kind::Pipe => {}
        }
        copy_attributes(path, ino, self.target)
    }
}

fn inode_of(metadata: &Metadata) -> io::Result<Inode> {
    let device = || io::Error::other("a device cannot be replicated. Remove it first");
    let kind = convert::kind(metadata.mode()).ok_or_else(device)?;
    let time = |seconds, nanos: i64| Time {
        seconds,
        nanos: nanos as u32,
    };
    Ok(Inode {
        kind,
        mode: permissions(metadata.mode()),
        uid: metadata.uid(),
        gid: metadata.gid(),
        links: 0,
        size: if kind == Kind::Directory {
            0
        } else {
            metadata.len()
        },
        allocated_bytes: 0,
        accessed: time(metadata.atime(), metadata.atime_nsec()),
        modified: time(metadata.mtime(), metadata.mtime_nsec()),
        changed: time(metadata.ctime(), metadata.ctime_nsec()),
    })
}

fn copy_contents(file: &File, size: u64, ino: Ino, target: &mut dyn Target) -> io::Result<()> {
    let mut offset = 0;
    while offset < size {
        offset = match rustix::fs::seek(file, SeekFrom::Data(offset)) {
            Err(Errno::NXIO) => break,
            found => found?,
        };
        let hole = rustix::fs::seek(file, SeekFrom::Hole(offset))?.min(size);
        while offset < hole {
            let end = hole.min((offset + 1).next_multiple_of(PIECE_BYTES));
            let mut data = vec![0; (end - offset) as usize];
            file.read_exact_at(&mut data, offset)?;
            target.submit(vec![Change::Write(ino, offset, data.into())])?;
            offset = end;
        }
    }
    Ok(())
}

fn copy_attributes(path: &Path, ino: Ino, target: &mut dyn Target) -> io::Result<()> {
    let mut buffer = vec![0; ATTRIBUTE_BYTES_MAX];
    let names = match rustix::fs::llistxattr(path, &mut buffer[..]) {
        Err(Errno::NOTSUP) => return Ok(()),
        len => buffer[..len?].to_vec(),
    };
    for name in names.split(|it| *it == 0) {
        if files::check_attribute_name(name).is_ok() {
            let len = rustix::fs::lgetxattr(path, name, &mut buffer[..])?;
            let [name, value] = [name, &buffer[..len]].map(Bytes::copy_from_slice);
            target.submit(vec![Change::Attribute(ino, name, Some(value))])?;
        }
    }
    Ok(())
}

/// Creates the top directory.
pub fn add_root(target: &mut dyn Target, inode: Inode) -> io::Result<()> {
    target.submit(vec![Change::Inode(ROOT, Some(Inode { links: 2, ..inode }))])
}

/// Names the inode that is `known`, or else a new one. Unlike a file operation, it leaves all times alone.
pub fn add_name(
    target: &mut dyn Target,
    (parent, name): (Ino, &[u8]),
    known: Option<Ino>,
    new: Inode,
) -> io::Result<Ino> {
    let tree = target.tree();
    let ino = known.unwrap_or(tree.unused_ino());
    let mut inode = tree.inode(ino).unwrap_or(new);
    let mut directory = tree.inode(parent).expect("it was added before its entries");
    let dots = u32::from(inode.kind == Kind::Directory);
    inode.links += 1 + dots;
    directory.links += dots;
    target.submit(vec![
        Change::Inode(ino, Some(inode)),
        Change::Inode(parent, Some(directory)),
        Change::Entry(parent, Bytes::copy_from_slice(name), Some(ino)),
    ])?;
    Ok(ino)
}
