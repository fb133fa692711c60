//! Keeps other containers from writing to the disk beneath the mount while there is no mount.
//!
//! They can see the directory only if mounts on it propagate. A guard in a container then mounts an empty, read-only
//! file system there, beneath its own, and leaves it when it ends.

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const SOURCE: &str = "synod-cover";
/// `PROC_PID_INIT_INO` in the kernel's `proc_ns.h`.
const HOST_PID_NAMESPACE: u64 = 0xEFFF_FFFC;

/// Does nothing if it is not needed, or already there.
pub(super) fn place(dir: &Path) -> io::Result<()> {
    let namespace = std::fs::metadata("/proc/self/ns/pid");
    let is_needed = rustix::process::geteuid().is_root()
        && namespace.is_ok_and(|it| it.ino() != HOST_PID_NAMESPACE)
        && Mount::of(dir).is_some_and(|it| it.is_shared && !it.is_cover);
    if !is_needed {
        return Ok(());
    }
    // A new directory takes these from its mount point.
    let found = dir.metadata()?;
    let (mode, uid, gid) = (found.mode() & 0o7777, found.uid(), found.gid());
    let options = format!("mode={mode:o},uid={uid},gid={gid}");
    let flags = MsFlags::MS_RDONLY;
    mount(Some(SOURCE), dir, Some("tmpfs"), flags, Some(&*options)).map_err(|why| {
        io::Error::other(format!(
            "cannot protect the disk beneath {}: {why}. Mount it without shared propagation",
            dir.display()
        ))
    })
}

/// Removes the cover of an earlier run.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    if Mount::of(dir).is_some_and(|it| it.is_cover) {
        umount2(dir, MntFlags::MNT_DETACH).map_err(|why| {
            let dir = dir.display();
            io::Error::other(format!("cannot unmount {dir}: {why}. Run guard as root"))
        })?;
    }
    Ok(())
}

struct Mount {
    is_shared: bool,
    is_cover: bool,
}

impl Mount {
    /// The mount that holds a directory. See proc_pid_mountinfo(5).
    fn of(dir: &Path) -> Option<Self> {
        use rustix::fs::{Mode, OFlags, open};
        use std::os::fd::AsRawFd;

        let opened = open(dir, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).ok()?;
        let info = format!("/proc/self/fdinfo/{}", opened.as_raw_fd());
        let info = std::fs::read_to_string(info).ok()?;
        let id = info.lines().find_map(|it| it.strip_prefix("mnt_id:"))?;
        let all = std::fs::read("/proc/self/mountinfo").ok()?;
        let all = String::from_utf8_lossy(&all);
        let is_wanted = |line: &&str| line.split(' ').next() == Some(id.trim());
        let (mount, filesystem) = all.lines().find(is_wanted)?.split_once(" - ")?;
        Some(Self {
            is_shared: mount.split(' ').any(|it| it.starts_with("shared:")),
            is_cover: filesystem.split(' ').nth(1) == Some(SOURCE),
        })
    }
}
