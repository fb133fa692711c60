//! Translates the kernel's requests. The kernel itself keeps locks, pipes and sockets, and checks permissions.

use super::caller::Process;
use super::convert::{self, new};
use super::fetches::Wanted;
use super::queue::{Call, Served};
use super::reads::Reads;
use super::replies::answer;
use super::state::{Handle, SPARE_BYTES, State, Write};
use super::writes::Writes;
use bytes::Bytes;
use fuser::{
    Errno, FallocateFlags, FileHandle, FileType, FopenFlags, INodeNo, InitFlags, KernelConfig,
    LockOwner, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate, ReplyData,
    ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyWrite,
    ReplyXattr, Request, SecurityContext, SetAttr, Whence, WriteFlags, XattrFlags,
};
use rustix::fs::OFlags;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use synod_volume::files::{self, NAME_BYTES_MAX, Update};
use synod_volume::{Ino, Kind, WRITE_BYTES_MAX};

/// The unit of `statfs`.
const PAGE_BYTES: u32 = 4096;
/// Readahead and writeback requests in flight. Reads that wait for a pack keep their slots, and must not use them up.
const BACKGROUND_MAX: u16 = u16::MAX;
/// Not the writeback cache: it would report a full volume only at the sync, and reorder writes. `KILLPRIV_V2` saves a
/// request for `security.capability` before each write.
const CAPABILITIES: InitFlags = InitFlags::FUSE_ATOMIC_O_TRUNC
    .union(InitFlags::FUSE_DONT_MASK)
    .union(InitFlags::FUSE_POSIX_ACL)
    .union(InitFlags::FUSE_HANDLE_KILLPRIV_V2)
    .union(InitFlags::FUSE_PARALLEL_DIROPS)
    .union(InitFlags::FUSE_CACHE_SYMLINKS)
    .union(InitFlags::FUSE_DIRECT_IO_ALLOW_MMAP);

pub(super) struct Filesystem {
    pub served: Arc<Served>,
    pub reads: Arc<Reads>,
    pub writes: Writes,
    pub dir: PathBuf,
}

impl Filesystem {
    fn call(&self, request: &Request) -> Call<'_> {
        self.served.call(Process::of(request))
    }
}

fn bytes(name: &OsStr) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

impl fuser::Filesystem for Filesystem {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // The parts of one large direct write would arrive in any order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        let is_accepted = config.set_max_write(WRITE_BYTES_MAX).is_ok()
            && config.set_max_background(BACKGROUND_MAX).is_ok()
            && config
                .add_capabilities(CAPABILITIES & config.capabilities())
                .is_ok();
        is_accepted
            .then_some(())
            .ok_or(io::Error::other("cannot configure FUSE"))
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let name = bytes(name);
        self.call(request)
            .entry(reply, move |it| it.lookup(Ino(parent.0), &name));
    }

    fn forget(&self, request: &Request, ino: INodeNo, lookups: u64) {
        self.call(request)
            .run(move |it| it.forget(Ino(ino.0), lookups), drop);
    }

    fn getattr(&self, request: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.call(request)
            .attr(reply, move |it| it.stat(Ino(ino.0)));
    }

    fn setattr(
        &self,
        request: &Request,
        ino: INodeNo,
        changes: SetAttr,
        _: Option<FileHandle>,
        drops_set_id: bool,
        reply: ReplyAttr,
    ) {
        let update = Update {
            mode: changes.mode.map(|it| it.bits()),
            uid: changes.uid,
            gid: changes.gid,
            size: changes.size,
            accessed: changes.atime.map(convert::time),
            modified: changes.mtime.map(convert::time),
        };
        // `chown(-1, -1)` arrives as an empty request.
        let caller = (drops_set_id || update == Update::default()).then(|| Process::of(request));
        self.call(request)
            .attr(reply, move |it| it.update(Ino(ino.0), update, caller));
    }

    fn readlink(&self, request: &Request, ino: INodeNo, reply: ReplyData) {
        self.call(request).run(
            move |it| Ok(files::symlink_target(it.volume.tree(), Ino(ino.0))?),
            answer!(reply, target => reply.data(&target)),
        );
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        kind: FileType,
        mode: Mode,
        umask: Mode,
        _: u32,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let Some(kind) = convert::kind_of_type(kind) else {
            return reply.error(Errno::EPERM);
        };
        let new = new(kind, mode, umask, owner);
        self.call(request)
            .make(reply, parent, bytes(name), new, Bytes::new());
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = new(Kind::Directory, mode, umask, owner);
        self.call(request)
            .make(reply, parent, bytes(name), new, Bytes::new());
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let new = new(
            Kind::Symlink,
            Mode::from_bits_retain(0o777),
            Mode::empty(),
            owner,
        );
        self.call(request)
            .make(reply, parent, bytes(name), new, bytes(target.as_os_str()));
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (parent, name) = (Ino(parent.0), bytes(name));
        self.call(request).done(reply, move |it| {
            it.change(&[], |it| it.unlink(parent, &name))
        });
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (parent, name) = (Ino(parent.0), bytes(name));
        self.call(request).done(reply, move |it| {
            it.change(&[], |it| it.remove_directory(parent, &name))
        });
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        let from = (Ino(parent.0), bytes(name));
        let to = (Ino(new_parent.0), bytes(new_name));
        self.call(request).done(reply, move |it| {
            it.rename(&from, &to, convert::rename(flags)?)
        });
    }

    fn link(
        &self,
        request: &Request,
        ino: INodeNo,
        parent: INodeNo,
        name: &OsStr,
        reply: ReplyEntry,
    ) {
        let name = bytes(name);
        self.call(request)
            .entry(reply, move |it| it.link(Ino(ino.0), Ino(parent.0), &name));
    }

    fn open(
        &self,
        request: &Request,
        ino: INodeNo,
        flags: OpenFlags,
        drops_set_id: bool,
        reply: ReplyOpen,
    ) {
        let caller = Process::of(request);
        self.call(request).run(
            move |it| it.open(Ino(ino.0), flags.0, caller, drops_set_id),
            answer!(reply, (Handle(handle), caching) => reply.opened(FileHandle(handle), caching)),
        );
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let new = new(Kind::File, mode, umask, owner);
        self.call(request)
            .created(reply, parent, Some(bytes(name)), new, flags.0);
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: Mode,
        umask: Mode,
        flags: OpenFlags,
        _: bool,
        owner: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let new = new(Kind::File, mode, umask, owner);
        self.call(request)
            .created(reply, parent, None, new, flags.0);
    }

    fn read(
        &self,
        request: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u32,
        _: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let wanted = Wanted {
            request: request.request_id().0,
            caller: Process::of(request),
            ino: Ino(ino.0),
            offset,
            len,
            // Only a direct read names the owner of its locks.
            is_for_cache: owner.is_none(),
        };
        self.reads.read(wanted, reply);
    }

    fn write(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        how: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let drops_set_id = how.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID);
        let write = Write {
            ino: Ino(ino.0),
            handle: Handle(handle.0),
            offset,
            data: Bytes::copy_from_slice(data),
            flags: OFlags::from_bits_retain(flags.0.cast_unsigned()),
            is_mapped: how.contains(WriteFlags::FUSE_WRITE_CACHE),
            unprivileged: drops_set_id.then(|| Process::of(request)),
        };
        self.writes.write(Process::of(request), write, reply);
    }

    fn flush(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _: LockOwner,
        reply: ReplyEmpty,
    ) {
        let (ino, handle) = (Ino(ino.0), Handle(handle.0));
        let opener = self.served.state(|it| it.truncator(ino, handle));
        if opener.is_some_and(|it| it.keeps_open(Process::of(request), &self.dir, ino)) {
            return reply.ok();
        }
        self.call(request)
            .done(reply, move |it| it.flush(ino, handle));
    }

    fn release(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.call(request)
            .done(reply, move |it| it.release(Ino(ino.0), Handle(handle.0)));
    }

    fn fsync(&self, request: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.call(request)
            .done(reply, move |it| it.sync(Ino(ino.0)));
    }

    fn fsyncdir(&self, request: &Request, ino: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        self.call(request)
            .done(reply, move |it| it.sync(Ino(ino.0)));
    }

    fn opendir(&self, _: &Request, _: INodeNo, _: OpenFlags, reply: ReplyOpen) {
        let handle = self.served.state(State::open_listing);
        reply.opened(FileHandle(handle), FopenFlags::empty());
    }

    fn readdir(
        &self,
        request: &Request,
        ino: INodeNo,
        handle: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        self.call(request).run(
            move |it| Ok(it.listing(Ino(ino.0), handle.0, offset)),
            answer!(reply, listing => {
                for (at, (name, ino, kind)) in listing.iter().enumerate().skip(offset as usize) {
                    let (name, kind) = (OsStr::from_bytes(name), convert::file_type(*kind));
                    if reply.add(INodeNo(ino.0), at as u64 + 1, kind, name) {
                        break;
                    }
                }
                reply.ok();
            }),
        );
    }

    fn releasedir(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        self.served.state(|it| it.close_listing(handle.0));
        reply.ok();
    }

    fn statfs(&self, _: &Request, _: INodeNo, reply: ReplyStatfs) {
        let (usage, reserved) = self
            .served
            .state(|it| (it.volume.usage(), it.reserves.bytes()));
        let free = usage.allocatable_bytes(SPARE_BYTES + reserved) / u64::from(PAGE_BYTES);
        let all = usage.used_bytes.div_ceil(PAGE_BYTES.into()) + free;
        let (used, unused) = usage.inodes(SPARE_BYTES);
        let (page, name_max) = (PAGE_BYTES, NAME_BYTES_MAX as u32);
        reply.statfs(all, free, free, used + unused, unused, page, name_max, page);
    }

    fn setxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: XattrFlags,
        _: u32,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let (ino, name, value) = (Ino(ino.0), bytes(name), value.to_vec());
        let (condition, caller) = (convert::condition(flags.bits()), Process::of(request));
        self.call(request).done(reply, move |it| {
            it.change(&[], |it| {
                it.set_attribute(ino, (&name, &value), condition, &caller)
            })
        });
    }

    fn getxattr(
        &self,
        request: &Request,
        ino: INodeNo,
        name: &OsStr,
        room: u32,
        reply: ReplyXattr,
    ) {
        let (ino, name) = (Ino(ino.0), bytes(name));
        self.call(request).xattr(reply, room, move |it| {
            it.observe(ino);
            Ok(files::attribute(it.volume.tree(), ino, &name)?)
        });
    }

    fn listxattr(&self, request: &Request, ino: INodeNo, room: u32, reply: ReplyXattr) {
        let (ino, is_root) = (Ino(ino.0), Process::of(request).is_root());
        self.call(request).xattr(reply, room, move |it| {
            it.observe(ino);
            let names = files::attribute_names(it.volume.tree(), ino);
            let names = names.filter(|it| is_root || !it.starts_with(b"trusted."));
            Ok(names.flat_map(|it| it.iter().copied().chain([0])).collect())
        });
    }

    fn removexattr(&self, request: &Request, ino: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        let (ino, name) = (Ino(ino.0), bytes(name));
        self.call(request).done(reply, move |it| {
            it.change(&[], |it| it.remove_attribute(ino, &name))
        });
    }

    fn fallocate(
        &self,
        request: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u64,
        mode: FallocateFlags,
        reply: ReplyEmpty,
    ) {
        let (ino, caller) = (Ino(ino.0), Process::of(request));
        self.call(request).done(reply, move |it| {
            it.allocate(
                ino,
                (offset, len),
                convert::allocation(mode.bits())?,
                caller,
            )
        });
    }

    fn lseek(
        &self,
        request: &Request,
        ino: INodeNo,
        _: FileHandle,
        offset: u64,
        whence: Whence,
        reply: ReplyLseek,
    ) {
        self.call(request).run(
            move |it| it.seek(Ino(ino.0), offset, whence),
            answer!(reply, found => reply.offset(found)),
        );
    }
}
