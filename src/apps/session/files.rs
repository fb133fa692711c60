//! Copies a file or a folder through a session. All functions block.
//!
//! Neither end trusts the other, and a service can change its folders meanwhile. So each step names one entry of an open
//! folder, and follows no symbolic link. A file gets its name only once it is complete.

use crate::frames::{CHUNK_BYTES, Frame, Metadata};
use crate::session::{Incoming, Outgoing};
use anyhow::{Context, Result, bail, ensure};
use rand_core::{OsRng, RngCore};
use rustix::fs::{self, AtFlags, Dir, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid};
use rustix::io::Errno;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::Path;

const DEPTH_MAX: usize = 200;
/// A write to a volume may wait for the cluster, so writes are large.
const WRITE_BYTES: usize = 4 << 20;
/// Set-user-id and the like do not travel.
const PERMISSIONS: u32 = 0o777;
const ITSELF: &str = ".";
const READ: OFlags = OFlags::RDONLY
    .union(OFlags::NOFOLLOW)
    .union(OFlags::CLOEXEC);

/// Opens a folder by its path. A copy resolves the path inside a service's root.
pub type OpenFolder<'a> = &'a dyn Fn(&Path) -> io::Result<OwnedFd>;
/// Is told the length of each chunk.
pub type OnProgress<'a> = &'a mut dyn FnMut(usize);

/// An entry of an open folder. It need not exist.
pub struct Place {
    folder: OwnedFd,
    name: OsString,
}

/// Where received files are stored.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Storage {
    /// A file that replaces another is synced before it gets its name. The others are synced together at the end.
    Disk,
    /// A volume keeps the order of writes itself. Each new entry gets the owner of its folder, so that the service can
    /// change it.
    Service,
}

pub fn open_local(path: &Path) -> io::Result<OwnedFd> {
    Ok(fs::open(
        path,
        OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?)
}

/// The name that a copy of `path` gets inside a folder. As in `docker cp`, `FOLDER/.` stands for its content.
pub fn name_of(path: &Path) -> Vec<u8> {
    let is_content = path.as_os_str().as_bytes().ends_with(b"/.");
    let name = path.file_name().filter(|_| !is_content);
    name.map_or(ITSELF.as_bytes(), OsStr::as_bytes).to_vec()
}

fn check_name(name: &[u8]) -> Result<&OsStr> {
    let is_plain = !name.contains(&b'/') && ![&b""[..], b".", b".."].contains(&name);
    ensure!(is_plain, "a name in the copy is not valid");
    Ok(OsStr::from_bytes(name))
}

impl Place {
    /// What `path` names.
    pub fn source(open: OpenFolder<'_>, path: &Path) -> Result<Self> {
        let place = Self::target(open, path, ITSELF.as_bytes())?;
        let found = fs::statat(&place.folder, &place.name, AtFlags::SYMLINK_NOFOLLOW);
        found.with_context(|| format!("cannot read {}", path.display()))?;
        Ok(place)
    }

    /// Where a copy to `path` goes: into it under `name` if it is a folder, and otherwise to `path` itself.
    pub fn target(open: OpenFolder<'_>, path: &Path, name: &[u8]) -> Result<Self> {
        if name != ITSELF.as_bytes() {
            check_name(name)?;
        }
        let failed = |path: &Path| format!("cannot open the folder {}", path.display());
        let may_be_file = |why: &io::Error| {
            [ErrorKind::NotFound, ErrorKind::NotADirectory].contains(&why.kind())
                && !path.as_os_str().as_bytes().ends_with(b"/")
        };
        let (folder, name) = match (open(path), path.parent().zip(path.file_name())) {
            (Ok(folder), _) => (folder, OsString::from_vec(name.to_vec())),
            (Err(why), Some((parent, name))) if may_be_file(&why) => {
                let folder = open(&Path::new(ITSELF).join(parent));
                (folder.with_context(|| failed(parent))?, name.to_owned())
            }
            (Err(why), _) => return Err(why).with_context(|| failed(path)),
        };
        Ok(Self { folder, name })
    }

    /// Sends this file, link or folder. Sockets, pipes and devices inside a folder are left out.
    pub fn send(&self, outgoing: &Outgoing, progress: OnProgress<'_>) -> Result<()> {
        let mut sender = Sender { outgoing, progress };
        let is_sent = sender.entry(self.folder.as_fd(), &self.name, 0)?;
        ensure!(is_sent, "{} is not a file or a folder", self.name.display());
        Ok(())
    }

    /// Receives one file, link or folder here. A folder is merged into one that exists.
    pub fn receive(
        &self,
        incoming: &mut Incoming,
        storage: Storage,
        progress: OnProgress<'_>,
    ) -> Result<()> {
        let first = incoming.blocking_next()?;
        let mut receiver = Receiver {
            incoming,
            storage,
            progress,
        };
        let is_folder = matches!(first, Frame::Folder(_));
        receiver.entry(first, self.folder.as_fd(), &self.name, 0)?;
        if is_folder && storage == Storage::Disk {
            fs::syncfs(fs::openat(&self.folder, &self.name, READ, Mode::empty())?)?;
        }
        Ok(())
    }
}

struct Sender<'a, 'b> {
    outgoing: &'a Outgoing,
    progress: OnProgress<'b>,
}

impl Sender<'_, '_> {
    /// Returns false if the entry is of another kind.
    fn entry(&mut self, folder: BorrowedFd<'_>, name: &OsStr, depth: usize) -> Result<bool> {
        ensure!(
            depth < DEPTH_MAX,
            "the folders are more than {DEPTH_MAX} deep"
        );
        let failed = || format!("cannot read {}", name.display());
        let stat = fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).with_context(failed)?;
        let metadata = Metadata {
            name: name.as_bytes().to_vec(),
            mode: stat.st_mode,
            modified_s: stat.st_mtime,
        };
        let open = |flags| fs::openat(folder, name, READ | flags, Mode::empty());
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => {
                // It may have become a pipe since then.
                let file = File::from(open(OFlags::NONBLOCK).with_context(failed)?);
                self.outgoing.blocking_send(Frame::File(metadata))?;
                self.content(&file, name)?;
            }
            FileType::Directory => {
                let inner = open(OFlags::DIRECTORY).with_context(failed)?;
                self.outgoing.blocking_send(Frame::Folder(metadata))?;
                for entry in Dir::read_from(&inner)? {
                    if let Ok(name) = check_name(entry.with_context(failed)?.file_name().to_bytes())
                    {
                        self.entry(inner.as_fd(), name, depth + 1)?;
                    }
                }
                self.outgoing.blocking_send(Frame::End)?;
            }
            FileType::Symlink => {
                let target = fs::readlinkat(folder, name, []).with_context(failed)?;
                let link = Frame::Link(metadata, target.into_bytes());
                self.outgoing.blocking_send(link)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn content(&mut self, file: &File, name: &OsStr) -> Result<()> {
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let read = file.take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
            match read.with_context(|| format!("cannot read {}", name.display()))? {
                0 => return self.outgoing.blocking_send(Frame::End),
                len => (self.progress)(len),
            }
            self.outgoing.blocking_send(Frame::Data(chunk.into()))?;
        }
    }
}

fn is_mount_point(folder: BorrowedFd<'_>, name: &OsStr) -> bool {
    let found = fs::statx(
        folder,
        name,
        AtFlags::SYMLINK_NOFOLLOW,
        fs::StatxFlags::empty(),
    );
    found.is_ok_and(|it| it.stx_attributes.contains(fs::StatxAttributes::MOUNT_ROOT))
}

struct Receiver<'a, 'b> {
    incoming: &'a mut Incoming,
    storage: Storage,
    progress: OnProgress<'b>,
}

impl Receiver<'_, '_> {
    fn entry(
        &mut self,
        frame: Frame,
        folder: BorrowedFd<'_>,
        name: &OsStr,
        depth: usize,
    ) -> Result<()> {
        ensure!(
            depth < DEPTH_MAX,
            "the folders are more than {DEPTH_MAX} deep"
        );
        let draft = OsString::from(format!(".synod-partial-{:016x}", OsRng.next_u64()));
        let written = match frame {
            Frame::Folder(metadata) => return self.folder(folder, name, &metadata, depth),
            // A rename from outside the container would remove the mount, and the service would write beside its volume.
            _ if is_mount_point(folder, name) => bail!(
                "{} is a mount, so it cannot be replaced. Change it on your machine and deploy, or use `synod app exec`",
                name.display()
            ),
            Frame::File(metadata) => self.file(folder, &draft, &metadata).and_then(|file| {
                let is_new = || fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).is_err();
                if self.storage == Storage::Disk && (depth == 0 || !is_new()) {
                    file.sync_all()?;
                }
                Ok(())
            }),
            Frame::Link(_, target) => Ok(fs::symlinkat(target, folder, &draft)?),
            _ => bail!("an unexpected message is in the copy"),
        };
        let named = written.and_then(|()| {
            self.inherit_owner(folder, &draft)?;
            Ok(fs::renameat(folder, &draft, folder, name)?)
        });
        if named.is_err() {
            // It may not exist.
            let _ = fs::unlinkat(folder, &draft, AtFlags::empty());
        }
        named.with_context(|| format!("cannot write {}", name.display()))
    }

    fn inherit_owner(&self, folder: BorrowedFd<'_>, name: &OsStr) -> Result<(), Errno> {
        let stat = fs::fstat(folder)?;
        let (user, group) = (Uid::from_raw(stat.st_uid), Gid::from_raw(stat.st_gid));
        if self.storage == Storage::Disk || user.is_root() && group.is_root() {
            return Ok(());
        }
        fs::chownat(
            folder,
            name,
            Some(user),
            Some(group),
            AtFlags::SYMLINK_NOFOLLOW,
        )
    }

    fn folder(
        &mut self,
        parent: BorrowedFd<'_>,
        name: &OsStr,
        metadata: &Metadata,
        depth: usize,
    ) -> Result<()> {
        let failed = || format!("cannot create the folder {}", name.display());
        let mode = Mode::from_raw_mode(metadata.mode & PERMISSIONS) | Mode::RWXU;
        match fs::mkdirat(parent, name, mode) {
            Err(Errno::EXIST) => {}
            made => (made.and_then(|()| self.inherit_owner(parent, name))).with_context(failed)?,
        }
        let folder = fs::openat(parent, name, READ | OFlags::DIRECTORY, Mode::empty());
        let folder = folder.with_context(failed)?;
        loop {
            let frame = self.incoming.blocking_next()?;
            let name = match &frame {
                Frame::Folder(it) | Frame::File(it) | Frame::Link(it, _) => check_name(&it.name)?,
                Frame::End => return Ok(()),
                _ => bail!("an unexpected message is in the copy"),
            };
            let name = name.to_owned();
            self.entry(frame, folder.as_fd(), &name, depth + 1)?;
        }
    }

    fn file(&mut self, folder: BorrowedFd<'_>, name: &OsStr, metadata: &Metadata) -> Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(metadata.mode & PERMISSIONS);
        let file = File::from(fs::openat(folder, name, flags, mode)?);
        let mut writer = BufWriter::with_capacity(WRITE_BYTES, &file);
        loop {
            match self.incoming.blocking_next()? {
                Frame::Data(chunk) => {
                    writer.write_all(&chunk)?;
                    (self.progress)(chunk.len());
                }
                Frame::End => break writer.flush()?,
                _ => bail!("an unexpected message is in the copy"),
            }
        }
        drop(writer);
        let time = Timespec {
            tv_sec: metadata.modified_s,
            tv_nsec: 0,
        };
        let times = Timestamps {
            last_access: time,
            last_modification: time,
        };
        fs::futimens(&file, &times)?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests;
