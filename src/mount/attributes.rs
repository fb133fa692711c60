//! Conversions between the directory's types and those of the operating system.

use fuser::{Errno, FileAttr, FileType, INodeNo};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use synod_directory::{Attributes, BLOCK_BYTES, Error, Ino, Kind, Tree};

pub(crate) fn nanoseconds(time: SystemTime) -> i64 {
    let clamped = |span: Duration| span.as_nanos().try_into().unwrap_or(i64::MAX);
    time.duration_since(UNIX_EPOCH)
        .map_or_else(|before| -clamped(before.duration()), clamped)
}

pub(crate) fn now_ns() -> i64 {
    nanoseconds(SystemTime::now())
}

pub(crate) fn permissions(mode: u32) -> u16 {
    (mode & 0o7777) as u16
}

pub(crate) fn file_type(kind: Kind) -> FileType {
    match kind {
        Kind::File => FileType::RegularFile,
        Kind::Directory => FileType::Directory,
        Kind::Symlink => FileType::Symlink,
    }
}

pub(crate) fn stat(tree: &Tree, ino: Ino) -> Result<FileAttr, Error> {
    let inode = tree.inode(ino)?;
    let Attributes {
        mode,
        uid,
        gid,
        modified_ns,
    } = inode.attributes;
    let span = Duration::from_nanos(modified_ns.unsigned_abs());
    let time = if modified_ns < 0 {
        UNIX_EPOCH - span
    } else {
        UNIX_EPOCH + span
    };
    Ok(FileAttr {
        ino: INodeNo(ino.0),
        size: inode.size,
        blocks: inode.size.div_ceil(512),
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind: file_type(inode.kind),
        perm: mode,
        nlink: inode.links,
        uid,
        gid,
        rdev: 0,
        blksize: BLOCK_BYTES as u32,
        flags: 0,
    })
}

pub(crate) fn errno(why: Error) -> Errno {
    match why {
        Error::NotFound => Errno::ENOENT,
        Error::Exists => Errno::EEXIST,
        Error::NotEmpty => Errno::ENOTEMPTY,
        Error::NameTooLong => Errno::ENAMETOOLONG,
        Error::TooLarge => Errno::EFBIG,
        Error::Local => Errno::EXDEV,
        Error::Full => Errno::ENOSPC,
        _ => Errno::EIO,
    }
}
