//! Conversions between the volume's types and those of the operating system.

use fuser::{Errno, FileAttr, FileType, INodeNo, Mode, Owner, RenameFlags, TimeOrNow};
use rustix::fs::{FallocateFlags, XattrFlags};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use synod_volume::files::{self, Allocation, Condition, Rename};
use synod_volume::{BLOCK_BYTES, Ino, Inode, Kind, Time};

const SECOND_NS: i128 = 1_000_000_000;

pub(super) fn permissions(mode: u32) -> u16 {
    (mode & 0o7777) as u16
}

pub(super) fn new(
    kind: Kind,
    mode: Mode,
    umask: Mode,
    Owner { uid, gid, .. }: Owner,
) -> files::New {
    let (mode, umask) = (mode.bits(), umask.bits());
    files::New {
        kind,
        mode,
        umask,
        uid,
        gid,
    }
}

pub(super) fn now() -> Time {
    time(TimeOrNow::Now)
}

pub(super) fn time(time: TimeOrNow) -> Time {
    let time = match time {
        TimeOrNow::SpecificTime(time) => time,
        TimeOrNow::Now => SystemTime::now(),
    };
    from_nanoseconds(match time.duration_since(UNIX_EPOCH) {
        Ok(after) => after.as_nanos() as i128,
        Err(before) => -(before.duration().as_nanos() as i128),
    })
}

pub(super) fn from_nanoseconds(nanoseconds: i128) -> Time {
    Time {
        seconds: nanoseconds.div_euclid(SECOND_NS) as i64,
        nanos: nanoseconds.rem_euclid(SECOND_NS) as u32,
    }
}

fn system_time(time: Time) -> SystemTime {
    let seconds = Duration::from_secs(time.seconds.unsigned_abs());
    let whole = match time.seconds {
        ..0 => UNIX_EPOCH.checked_sub(seconds),
        _ => UNIX_EPOCH.checked_add(seconds),
    };
    let exact = whole.and_then(|it| it.checked_add(Duration::from_nanos(time.nanos.into())));
    exact.unwrap_or(UNIX_EPOCH)
}

/// `None` for a device.
pub(super) fn kind(mode: u32) -> Option<Kind> {
    use rustix::fs::FileType;
    match FileType::from_raw_mode(mode) {
        FileType::RegularFile => Some(Kind::File),
        FileType::Directory => Some(Kind::Directory),
        FileType::Symlink => Some(Kind::Symlink),
        FileType::Socket => Some(Kind::Socket),
        FileType::Fifo => Some(Kind::Pipe),
        _ => None,
    }
}

pub(super) fn kind_of_type(kind: FileType) -> Option<Kind> {
    let kinds = [
        Kind::File,
        Kind::Directory,
        Kind::Symlink,
        Kind::Socket,
        Kind::Pipe,
    ];
    kinds.into_iter().find(|it| file_type(*it) == kind)
}

pub(super) fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::File => FileType::RegularFile,
        Kind::Directory => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
        Kind::Socket => FileType::Socket,
        Kind::Pipe => FileType::NamedPipe,
    }
}

pub(super) fn stat(ino: Ino, inode: &Inode) -> FileAttr {
    FileAttr {
        ino: INodeNo(ino.0),
        size: inode.size,
        blocks: inode.allocated_bytes.div_ceil(512),
        atime: system_time(inode.accessed),
        mtime: system_time(inode.modified),
        ctime: system_time(inode.changed),
        crtime: UNIX_EPOCH,
        kind: file_type(inode.kind),
        perm: inode.mode,
        nlink: inode.links,
        uid: inode.uid,
        gid: inode.gid,
        rdev: 0,
        blksize: BLOCK_BYTES as u32,
        flags: 0,
    }
}

pub(super) fn rename(flags: RenameFlags) -> Result<Rename, files::Errno> {
    match flags {
        RenameFlags::RENAME_NOREPLACE => Ok(Rename::NoReplace),
        RenameFlags::RENAME_EXCHANGE => Ok(Rename::Exchange),
        _ if flags.is_empty() => Ok(Rename::Replace),
        _ => Err(files::Errno::Invalid),
    }
}

pub(super) fn allocation(mode: i32) -> Result<Allocation, files::Errno> {
    let flags = FallocateFlags::from_bits_retain(mode.cast_unsigned());
    let keeps_size = flags.contains(FallocateFlags::KEEP_SIZE);
    match flags.difference(FallocateFlags::KEEP_SIZE) {
        FallocateFlags::PUNCH_HOLE => Ok(Allocation::PunchHole),
        FallocateFlags::ZERO_RANGE => Ok(Allocation::Zero { keeps_size }),
        rest if rest.is_empty() => Ok(Allocation::Reserve { keeps_size }),
        _ => Err(files::Errno::Unsupported),
    }
}

pub(super) fn condition(flags: i32) -> Condition {
    match XattrFlags::from_bits_retain(flags.cast_unsigned()) {
        XattrFlags::CREATE => Condition::Absent,
        XattrFlags::REPLACE => Condition::Present,
        _ => Condition::None,
    }
}

pub(super) fn errno(why: files::Errno) -> Errno {
    match why {
        files::Errno::NotFound => Errno::ENOENT,
        files::Errno::Exists => Errno::EEXIST,
        files::Errno::NotEmpty => Errno::ENOTEMPTY,
        files::Errno::NotDirectory => Errno::ENOTDIR,
        files::Errno::IsDirectory => Errno::EISDIR,
        files::Errno::NameTooLong => Errno::ENAMETOOLONG,
        files::Errno::TooLarge => Errno::EFBIG,
        files::Errno::Invalid => Errno::EINVAL,
        files::Errno::NotPermitted => Errno::EPERM,
        files::Errno::Unsupported => Errno::EOPNOTSUPP,
        files::Errno::NoAttribute => Errno::ENODATA,
        files::Errno::NoSpace => Errno::ENOSPC,
        files::Errno::PastEnd => Errno::ENXIO,
    }
}
