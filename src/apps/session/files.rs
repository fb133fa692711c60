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
use std::path::{Path, PathBuf};

const DEPTH_MAX: usize = 200;
/// A write to a volume may wait for the cluster, so writes are large.
const WRITE_BYTES: usize = 4 << 20;
/// The most symbolic links that a copy follows from its destination, as in `docker cp`.
const LINKS_MAX: usize = 10;
/// A copy has another owner than its original, so it must not keep the set-user-id and set-group-id bits.
const FILE_PERMISSIONS: u32 = 0o777;
/// Includes the set-group-id and sticky bits, which on a folder grant nothing.
const FOLDER_PERMISSIONS: u32 = 0o3777;
const SPECIAL: &str =
    "is a device, a pipe or a socket. For a stream, use `synod app exec` with `cat` or `tar`";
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

/// Whether `path` can only name a folder, because it ends in `/` or `/.`.
pub fn names_folder(path: &Path) -> bool {
    let bytes = path.as_os_str().as_bytes();
    bytes.ends_with(b"/") || bytes.ends_with(b"/.")
}

/// The type of an entry, if it exists.
fn kind(folder: BorrowedFd<'_>, name: &OsStr) -> Option<FileType> {
    let stat = fs::statat(folder, name, AtFlags::SYMLINK_NOFOLLOW).ok()?;
    Some(FileType::from_raw_mode(stat.st_mode))
}

impl Place {
    /// What `path` names. It refuses a symbolic link, because the link alone would be a copy without the data.
    pub fn source(open: OpenFolder<'_>, path: &Path) -> Result<Self> {
        let place = Self::entry(open, path)?;
        if let Some(target) = place.link_target() {
            bail!(
                "{} is a symbolic link to {}. Name the file itself, or add a / after a link to a folder",
                path.display(),
                target.display()
            );
        }
        let found = fs::statat(&place.folder, &place.name, AtFlags::SYMLINK_NOFOLLOW);
        found.with_context(|| format!("cannot read {}", path.display()))?;
        Ok(place)
    }

    /// Where a copy to `path` goes: into it under `name` if it is a folder, and otherwise to `path` itself. It follows
    /// a symbolic link at `path`.
    pub fn target(open: OpenFolder<'_>, path: &Path, name: &[u8]) -> Result<Self> {
        if name != ITSELF.as_bytes() {
            check_name(name)?;
        }
        let mut path = path.to_owned();
        for _ in 0..=LINKS_MAX {
            match open(&path) {
                Ok(folder) => {
                    let name = OsString::from_vec(name.to_vec());
                    return Ok(Self { folder, name });
                }
                Err(why)
                    if matches!(why.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {}
                Err(why) => return Err(why).context(format!("cannot open {}", path.display())),
            }
            let place = Self::entry(open, &path)?;
            match place.link_target() {
                Some(target) => path.set_file_name(target),
                None => return Ok(place),
            }
        }
        bail!(
            "more than {LINKS_MAX} symbolic links lead to {}",
            path.display()
        )
    }

    /// The last part of `path`, in its folder.
    fn entry(open: OpenFolder<'_>, path: &Path) -> Result<Self> {
        let parts = path.parent().zip(path.file_name());
        let (folder, name) = parts
            .filter(|_| !names_folder(path))
            .unwrap_or((path, ITSELF.as_ref()));
        let opened = open(&Path::new(ITSELF).join(folder));
        Ok(Self {
            folder: opened
                .with_context(|| format!("cannot open the folder {}", folder.display()))?,
            name: name.to_owned(),
        })
    }

    fn link_target(&self) -> Option<PathBuf> {
        let target = fs::readlinkat(&self.folder, &self.name, []).ok()?;
        Some(OsString::from_vec(target.into_bytes()).into())
    }

    /// Sends this file or folder. As in `docker cp`, the sockets inside a folder are left out.
    pub fn send(&self, outgoing: &Outgoing, progress: OnProgress<'_>) -> Result<()> {
        Sender { outgoing, progress }.entry(self.folder.as_fd(), &self.name, 0)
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
    fn entry(&mut self, folder: BorrowedFd<'_>, name: &OsStr, depth: usize) -> Result<()> {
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
            FileType::Fifo if depth > 0 => self.outgoing.blocking_send(Frame::Pipe(metadata))?,
            FileType::Socket if depth > 0 => {}
            _ => bail!("{} {SPECIAL}", name.display()),
        }
        Ok(())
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

/// Gives a new entry the time of its original, and the permissions that the umask has taken away.
fn apply(entry: BorrowedFd<'_>, mode: Mode, metadata: &Metadata) -> Result<(), Errno> {
    if Mode::from_raw_mode(fs::fstat(entry)?.st_mode) != mode {
        match fs::fchmod(entry, mode) {
            // A file system such as FAT has no permissions.
            Err(Errno::PERM | Errno::NOTSUP) => {}
            changed => changed?,
        }
    }
    let time = Timespec {
        tv_sec: metadata.modified_s,
        tv_nsec: 0,
    };
    let times = Timestamps {
        last_access: time,
        last_modification: time,
    };
    fs::futimens(entry, &times)
}

fn create_pipe(folder: BorrowedFd<'_>, name: &OsStr, metadata: &Metadata) -> Result<()> {
    let mode = Mode::from_raw_mode(metadata.mode & FILE_PERMISSIONS);
    fs::mknodat(folder, name, FileType::Fifo, Mode::RUSR, 0)?;
    let pipe = fs::openat(folder, name, READ | OFlags::NONBLOCK, Mode::empty())?;
    // A service may have put another file in its place.
    ensure!(
        FileType::from_raw_mode(fs::fstat(&pipe)?.st_mode) == FileType::Fifo,
        "it has changed during the copy"
    );
    Ok(apply(pipe.as_fd(), mode, metadata)?)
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
        let existing = kind(folder, name);
        let is_replaceable = match existing {
            None | Some(FileType::RegularFile | FileType::Symlink | FileType::Directory) => true,
            Some(FileType::Fifo) => matches!(frame, Frame::Pipe(_)),
            Some(_) => false,
        };
        ensure!(is_replaceable, "{} {SPECIAL}", name.display());
        let written = match frame {
            Frame::Folder(metadata) => return self.folder(folder, name, &metadata, depth),
            // A rename from outside the container would remove the mount, and the service would write beside its volume.
            _ if is_mount_point(folder, name) => bail!(
                "{} is a mount, so it cannot be replaced. Change it on your machine and deploy, or use `synod app exec`",
                name.display()
            ),
            Frame::File(metadata) => self.file(folder, &draft, &metadata).and_then(|file| {
                if self.storage == Storage::Disk && (depth == 0 || existing.is_some()) {
                    file.sync_all()?;
                }
                Ok(())
            }),
            Frame::Link(_, target) => Ok(fs::symlinkat(target, folder, &draft)?),
            Frame::Pipe(metadata) => create_pipe(folder, &draft, &metadata),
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
        let mode = Mode::from_raw_mode(metadata.mode & FOLDER_PERMISSIONS);
        let made = fs::mkdirat(parent, name, mode | Mode::RWXU);
        let is_new = made != Err(Errno::EXIST);
        if is_new {
            (made.and_then(|()| self.inherit_owner(parent, name))).with_context(failed)?;
        }
        let folder = fs::openat(parent, name, READ | OFlags::DIRECTORY, Mode::empty());
        let folder = folder.with_context(failed)?;
        loop {
            let frame = self.incoming.blocking_next()?;
            let name = match &frame {
                Frame::Folder(it) | Frame::File(it) | Frame::Link(it, _) | Frame::Pipe(it) => {
                    check_name(&it.name)?
                }
                Frame::End if is_new => {
                    return apply(folder.as_fd(), mode, metadata).with_context(failed);
                }
                Frame::End => return Ok(()),
                _ => bail!("an unexpected message is in the copy"),
            };
            let name = name.to_owned();
            self.entry(frame, folder.as_fd(), &name, depth + 1)?;
        }
    }

    fn file(&mut self, folder: BorrowedFd<'_>, name: &OsStr, metadata: &Metadata) -> Result<File> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(metadata.mode & FILE_PERMISSIONS);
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
        apply(file.as_fd(), mode, metadata)?;
        Ok(file)
    }
}

#[cfg(test)]
mod tests;
