//! Copies between a tree and a plain directory. Links, permissions and modification times are kept, and so are owners
//! where the user may set them.

use crate::attributes::{nanoseconds, permissions};
use rustix::fs::{AtFlags, CWD, Timespec, Timestamps};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};
use synod_directory::{Attributes, BLOCK_BYTES, Ino, Kind, ROOT, Tree};

/// An import is read into memory before the quota can refuse it.
const IMPORT_BYTES_MAX: u64 = 1 << 30;
const SECOND_NS: i64 = 1_000_000_000;

type Failure = Box<dyn std::error::Error + Send + Sync>;

/// An empty tree with the owner and the permissions of this directory.
pub fn empty_like(dir: &Path) -> io::Result<Tree> {
    Ok(Tree::new(attributes(&dir.metadata()?)?))
}

/// Reads a plain directory, except a top-level `lost+found` and guard's own `.synod`.
pub fn import(dir: &Path) -> io::Result<Tree> {
    let failed = |path: &Path, why: Failure| {
        io::Error::other(format!("cannot import {}: {why}", path.display()))
    };
    let mut import = Import {
        tree: empty_like(dir).map_err(|why| failed(dir, why.into()))?,
        files: BTreeMap::new(),
        unread: vec![(dir.to_owned(), ROOT)],
        bytes: 0,
    };
    while let Some((path, ino)) = import.unread.pop() {
        for entry in path.read_dir().map_err(|why| failed(&path, why.into()))? {
            let entry = entry?;
            let name = entry.file_name();
            if ino != ROOT || (name != "lost+found" && name != ".synod") {
                import
                    .add(ino, &entry)
                    .map_err(|why| failed(&entry.path(), why))?;
            }
        }
        import
            .tree
            .set_attributes(ino, attributes(&path.metadata()?)?)
            .map_err(io::Error::other)?;
    }
    Ok(import.tree)
}

struct Import {
    tree: Tree,
    /// By device and inode number, to find hard links.
    files: BTreeMap<(u64, u64), Ino>,
    unread: Vec<(PathBuf, Ino)>,
    bytes: u64,
}

impl Import {
    fn add(&mut self, parent: Ino, entry: &fs::DirEntry) -> Result<(), Failure> {
        let (path, name, metadata) = (entry.path(), entry.file_name(), entry.metadata()?);
        let kind = match metadata.file_type() {
            it if it.is_file() => Kind::File,
            it if it.is_dir() => Kind::Directory,
            it if it.is_symlink() => Kind::Symlink,
            _ => {
                return Err(
                    "sockets, pipes and devices cannot be replicated. Remove it first".into(),
                );
            }
        };
        let (identity, attributes) = ((metadata.dev(), metadata.ino()), attributes(&metadata)?);
        if let Some(ino) = self
            .files
            .get(&identity)
            .filter(|_| kind != Kind::Directory)
        {
            return Ok(self.tree.link(*ino, parent, name.as_bytes())?);
        }
        self.bytes += metadata.len();
        if self.bytes > IMPORT_BYTES_MAX {
            return Err(
                "the directory has more than 1 GiB, which is too large to replicate".into(),
            );
        }
        let ino = self
            .tree
            .create(parent, name.as_bytes(), kind, attributes)?;
        self.files.insert(identity, ino);
        match kind {
            Kind::Directory => self.unread.push((path, ino)),
            Kind::Symlink => self
                .tree
                .write(ino, 0, path.read_link()?.as_os_str().as_bytes())?,
            Kind::File => {
                let (mut file, mut block) = (File::open(path)?, [0; BLOCK_BYTES as usize]);
                for offset in (0..metadata.len()).step_by(block.len()) {
                    let block = &mut block[..BLOCK_BYTES.min(metadata.len() - offset) as usize];
                    file.read_exact(block)?;
                    self.tree.write(ino, offset, block)?;
                }
            }
        }
        Ok(self.tree.set_attributes(ino, attributes)?)
    }
}

fn attributes(metadata: &Metadata) -> io::Result<Attributes> {
    Ok(Attributes {
        mode: permissions(metadata.mode()),
        uid: metadata.uid(),
        gid: metadata.gid(),
        modified_ns: nanoseconds(metadata.modified()?),
    })
}

/// Writes a tree into an empty directory, and syncs it.
pub fn export(tree: &Tree, dir: &Path) -> io::Result<()> {
    write_tree(tree, dir).map_err(|why| {
        io::Error::other(format!(
            "the export to {} is incomplete: {why}. Empty it and try again",
            dir.display()
        ))
    })
}

fn write_tree(tree: &Tree, dir: &Path) -> Result<(), Failure> {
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
                Kind::Symlink => {
                    symlink(OsStr::from_bytes(&tree.read(ino, 0, inode.size)?), &path)?
                }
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
        let Attributes {
            mode,
            uid,
            gid,
            modified_ns,
        } = inode.attributes;
        if rustix::process::geteuid().is_root() {
            lchown(path, Some(uid), Some(gid))?;
        }
        if inode.kind != Kind::Symlink {
            fs::set_permissions(path, Permissions::from_mode(mode.into()))?;
        }
        let time = Timespec {
            tv_sec: modified_ns.div_euclid(SECOND_NS),
            tv_nsec: modified_ns.rem_euclid(SECOND_NS),
        };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        rustix::fs::utimensat(CWD, path, &times, AtFlags::SYMLINK_NOFOLLOW)?;
    }
    Ok(rustix::fs::syncfs(root)?)
}
