//! Answers the kernel's requests, one at a time, so no reader sees a change that is being committed.
//!
//! The kernel keeps the locks. It turns requests without a method here, such as extended attributes and `fallocate`,
//! into `EOPNOTSUPP`.

use crate::attributes::{errno, file_type, nanoseconds, now_ns, permissions, stat};
use crate::volume::Volume;
use fuser::{
    BsdFileFlags, Errno, FileHandle, FopenFlags, Generation, INodeNo, InitFlags, KernelConfig,
    LockOwner, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, TimeOrNow, WriteFlags,
};
use rustix::fs::{FileType, OFlags};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};
use synod_directory::{
    Attributes, BLOCK_BYTES, Error, Ino, Kind, NAME_BYTES_MAX, Tree, WRITE_BYTES_MAX,
};

/// How long the kernel may cache names and attributes.
const TTL: Duration = Duration::from_secs(1);
/// The cluster does not tell an application its quota, so `statfs` reports 1 GiB as free.
const FREE_BLOCKS: u64 = (1 << 30) / BLOCK_BYTES;

pub(crate) struct Filesystem(pub Arc<Mutex<Volume>>);

impl Filesystem {
    fn run<T>(&self, work: impl FnOnce(&mut Volume) -> Result<T, Error>) -> Result<T, Errno> {
        let mut volume = self.0.lock().map_err(|_| Errno::EIO)?;
        let result = work(&mut volume);
        if matches!(result, Err(Error::Full)) {
            volume.warn_once("the application's quota is full, so writes fail with ENOSPC. Delete files, or have the quota raised");
        }
        result.map_err(errno)
    }

    fn warn(&self, message: &'static str) {
        if let Ok(mut volume) = self.0.lock() {
            volume.warn_once(message);
        }
    }

    fn done(&self, reply: ReplyEmpty, work: impl FnOnce(&mut Volume) -> Result<(), Error>) {
        match self.run(work) {
            Ok(()) => reply.ok(),
            Err(why) => reply.error(why),
        }
    }

    fn data(&self, reply: ReplyData, ino: INodeNo, offset: u64, len: u64) {
        match self.run(|it| it.directory.tree()?.read(Ino(ino.0), offset, len)) {
            Ok(data) => reply.data(&data),
            Err(why) => reply.error(why),
        }
    }

    /// Runs an operation that adds a name.
    fn add<T>(
        &self,
        reply: ReplyEntry,
        parent: INodeNo,
        name: &OsStr,
        work: impl FnOnce(&mut Tree, Ino, &[u8]) -> Result<T, Error>,
    ) {
        let (parent, name) = (Ino(parent.0), name.as_bytes());
        let added = self.run(|it| {
            it.change(|tree| work(tree, parent, name).map(drop))?;
            it.lookup(parent, name)
        });
        match added {
            Ok(found) => reply.entry(&TTL, &found, Generation(0)),
            Err(why) => reply.error(why),
        }
    }
}

fn attributes(mode: u32, Owner { uid, gid }: Owner) -> Attributes {
    Attributes {
        mode: permissions(mode),
        uid,
        gid,
        modified_ns: now_ns(),
    }
}

fn open_flags(flags: i32) -> OFlags {
    OFlags::from_bits_retain(flags.cast_unsigned())
}

/// Later requests lack `O_TRUNC`, so the handle keeps the flags.
fn handle(flags: i32) -> FileHandle {
    FileHandle(flags.cast_unsigned().into())
}

/// With direct I/O the kernel refuses shared mappings, whose writes would bypass the commit.
fn caching(volume: &mut Volume, ino: INodeNo, flags: i32) -> Result<FopenFlags, Error> {
    let is_local = volume.open(Ino(ino.0), open_flags(flags))?;
    Ok(if is_local {
        FopenFlags::FOPEN_KEEP_CACHE
    } else {
        FopenFlags::FOPEN_DIRECT_IO
    })
}

impl fuser::Filesystem for Filesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // `open` then gets `O_TRUNC`, instead of a separate request that looks like `truncate`.
        config
            .add_capabilities(InitFlags::FUSE_ATOMIC_O_TRUNC)
            .map_err(|_| io::Error::other("the kernel lacks FUSE_ATOMIC_O_TRUNC"))?;
        let limited = config.set_max_write(WRITE_BYTES_MAX);
        limited
            .map(drop)
            .map_err(|_| io::Error::other("cannot limit the size of writes"))
    }

    fn lookup(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let found = self.run(|it| match it.lookup(Ino(parent.0), name.as_bytes()) {
            // Inode 0 lets the kernel cache the absence. SQLite looks for its journals before each transaction.
            Err(Error::NotFound) => Ok(fuser::FileAttr {
                ino: INodeNo(0),
                ..stat(it.directory.tree()?, Ino(parent.0))?
            }),
            other => other,
        });
        match found {
            Ok(found) => reply.entry(&TTL, &found, Generation(0)),
            Err(why) => reply.error(why),
        }
    }

    fn forget(&self, _: &Request, ino: INodeNo, count: u64) {
        if let Ok(mut volume) = self.0.lock() {
            volume.forget(Ino(ino.0), count);
        }
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        match self.run(|it| stat(it.directory.tree()?, Ino(ino.0))) {
            Ok(found) => reply.attr(&TTL, &found),
            Err(why) => reply.error(why),
        }
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        _: Option<TimeOrNow>,
        modified: Option<TimeOrNow>,
        _: Option<SystemTime>,
        _: Option<FileHandle>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<BsdFileFlags>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let edit = |old: Attributes| Attributes {
            mode: mode.map_or(old.mode, permissions),
            uid: uid.unwrap_or(old.uid),
            gid: gid.unwrap_or(old.gid),
            modified_ns: match modified {
                Some(TimeOrNow::SpecificTime(time)) => nanoseconds(time),
                Some(TimeOrNow::Now) => now_ns(),
                None => old.modified_ns,
            },
        };
        match self.run(|it| it.set_attributes(Ino(ino.0), size, edit)) {
            Ok(()) => self.getattr(request, ino, None, reply),
            Err(why) => reply.error(why),
        }
    }

    fn readlink(&self, _: &Request, ino: INodeNo, reply: ReplyData) {
        self.data(reply, ino, 0, u64::MAX);
    }

    fn mknod(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _: u32,
        _: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        if FileType::from_raw_mode(mode) != FileType::RegularFile {
            self.warn("sockets, pipes and devices cannot be replicated. Have the program create them outside --dir");
            return reply.error(Errno::EOPNOTSUPP);
        }
        self.add(reply, parent, name, |tree, parent, name| {
            tree.create(parent, name, Kind::File, attributes(mode, owner))
        });
    }

    fn mkdir(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        self.add(reply, parent, name, |tree, parent, name| {
            tree.create(parent, name, Kind::Directory, attributes(mode, owner))
        });
    }

    fn unlink(&self, _: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.done(reply, |it| {
            it.change(|tree| tree.remove(Ino(parent.0), name.as_bytes()))
        });
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        self.unlink(request, parent, name, reply);
    }

    fn symlink(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        self.add(reply, parent, name, |tree, parent, name| {
            let ino = tree.create(parent, name, Kind::Symlink, attributes(0o777, owner))?;
            tree.write(ino, 0, target.as_os_str().as_bytes())
        });
    }

    fn rename(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        // The kernel enforces RENAME_NOREPLACE.
        if !RenameFlags::RENAME_NOREPLACE.contains(flags) {
            self.warn("RENAME_EXCHANGE and RENAME_WHITEOUT are not supported in --dir");
            return reply.error(Errno::EINVAL);
        }
        self.done(reply, |it| {
            it.rename(
                (Ino(parent.0), name.as_bytes()),
                (Ino(new_parent.0), new_name.as_bytes()),
            )
        });
    }

    fn link(&self, _: &Request, ino: INodeNo, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.add(reply, parent, name, |tree, parent, name| {
            tree.link(Ino(ino.0), parent, name)
        });
    }

    fn open(&self, _: &Request, ino: INodeNo, flags: OpenFlags, _: bool, reply: ReplyOpen) {
        let opened = self.run(|it| {
            if open_flags(flags.0).contains(OFlags::TRUNC) {
                it.truncate(Ino(ino.0))?;
            }
            caching(it, ino, flags.0)
        });
        match opened {
            Ok(caching) => reply.opened(handle(flags.0), caching),
            Err(why) => reply.error(why),
        }
    }

    fn create(
        &self,
        _: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        _: u32,
        flags: i32,
        _: bool,
        owner: Owner,
        reply: ReplyCreate,
    ) {
        let (parent, name) = (Ino(parent.0), name.as_bytes());
        let handle = handle(flags);
        let created = self.run(|it| {
            it.create(parent, name, attributes(mode, owner), open_flags(flags))?;
            let found = it.lookup(parent, name)?;
            Ok((found, caching(it, found.ino, flags)?))
        });
        match created {
            Ok((found, caching)) => reply.created(&TTL, &found, Generation(0), handle, caching),
            Err(why) => reply.error(why),
        }
    }

    fn read(
        &self,
        _: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        self.data(reply, ino, offset, len.into());
    }

    fn write(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.run(|it| {
            it.write(
                Ino(ino.0),
                offset,
                data,
                open_flags(flags.0 | handle.0 as i32),
            )
        }) {
            Ok(()) => reply.written(data.len() as u32),
            Err(why) => reply.error(why),
        }
    }

    fn flush(&self, _: &Request, _: INodeNo, handle: FileHandle, _: LockOwner, reply: ReplyEmpty) {
        // A reader must not commit another handle's truncation.
        match open_flags(handle.0 as i32).intersects(OFlags::WRONLY | OFlags::RDWR | OFlags::TRUNC)
        {
            true => self.done(reply, Volume::close),
            false => reply.ok(),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.done(reply, Volume::sync);
    }

    fn fsyncdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.done(reply, Volume::sync);
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        match self.run(|it| Ok(it.open_listing())) {
            Ok(handle) => reply.opened(FileHandle(handle), FopenFlags::empty()),
            Err(why) => reply.error(why),
        }
    }

    fn readdir(
        &self,
        _: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        let filled = self.run(|it| {
            for ((name, child, kind), next) in it
                .listing(Ino(ino.0), handle.0, offset)?
                .iter()
                .zip(offset + 1..)
            {
                if reply.add(
                    INodeNo(child.0),
                    next,
                    file_type(*kind),
                    OsStr::from_bytes(name),
                ) {
                    break;
                }
            }
            Ok(())
        });
        match filled {
            Ok(()) => reply.ok(),
            Err(why) => reply.error(why),
        }
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.done(reply, |it| {
            it.close_listing(handle.0);
            Ok(())
        });
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let (free, block) = (FREE_BLOCKS, BLOCK_BYTES as u32);
        match self.run(|it| Ok(it.directory.used_bytes().div_ceil(BLOCK_BYTES))) {
            Ok(used) => reply.statfs(
                used + free,
                free,
                free,
                0,
                0,
                block,
                NAME_BYTES_MAX as u32,
                block,
            ),
            Err(why) => reply.error(why),
        }
    }
}
