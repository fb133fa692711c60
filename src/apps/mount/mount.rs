//! Mounting and unmounting.

use fuser::{BackgroundSession, Config, MountOption, SessionACL};
use rustix::io::Errno;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const FUSE_SUPER_MAGIC: rustix::fs::FsWord = 0x6573_5546;
const DETACH_ATTEMPTS: usize = 50;
const DETACH_PAUSE: Duration = Duration::from_millis(100);
const ADVICE: &str = "\
In a container, run guard as root, and add these lines to its service in the compose file:
    devices: [/dev/fuse]
    cap_add: [SYS_ADMIN]
    security_opt: [\"apparmor:unconfined\"]
Elsewhere, install the package fuse3, and run guard as root or as a user who may open /dev/fuse.
A local directory needs no FUSE: pass --local, and see docs/applications/one-program.md for its limits.";

pub(crate) fn mount(
    dir: &Path,
    filesystem: impl fuser::Filesystem,
) -> io::Result<BackgroundSession> {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName("synod".to_owned()),
        MountOption::DefaultPermissions,
        MountOption::NoAtime,
    ];
    // A program that starts as root often changes to another user.
    if rustix::process::geteuid().is_root() {
        config.acl = SessionACL::All;
    }
    fuser::spawn_mount(filesystem, dir, &config).map_err(|why| {
        io::Error::other(format!(
            "cannot mount {} with FUSE: {why}. {ADVICE}",
            dir.display()
        ))
    })
}

struct Empty;

impl fuser::Filesystem for Empty {}

/// Checks that a mount will work, so that a copy that cannot run does not fence one that can.
pub fn probe(dir: &Path) -> io::Result<()> {
    if is_mounted(dir)? {
        return Err(io::Error::other(format!(
            "{} is already mounted. Give each copy its own --dir",
            dir.display()
        )));
    }
    end_probe(mount(dir, Empty)?, dir)
}

/// Whether a FUSE file system is mounted at this folder.
pub fn is_mounted(dir: &Path) -> io::Result<bool> {
    Ok(rustix::fs::statfs(dir)?.f_type == FUSE_SUPER_MAGIC
        && dir.metadata()?.dev() != dir.join("..").metadata()?.dev())
}

/// A container that starts during the probe inherits its mount, and keeps it busy. That is harmless once `dir` is free.
fn end_probe(session: BackgroundSession, dir: &Path) -> io::Result<()> {
    match session.umount_and_join() {
        Err(why) if why.kind() == io::ErrorKind::ResourceBusy && !is_mounted(dir)? => Ok(()),
        result => result,
    }
}

/// Removes the mount of a killed guard. That fails while its program lives, which would then write beside a new copy.
pub fn detach_stale(dir: &Path) -> io::Result<()> {
    for _ in 0..DETACH_ATTEMPTS {
        if !matches!(
            rustix::fs::statfs(dir),
            Err(Errno::NOTCONN | Errno::CONNABORTED)
        ) {
            return Ok(());
        }
        let is_detached = match nix::mount::umount(dir) {
            Err(nix::Error::EPERM) => {
                let helper = Command::new("fusermount3")
                    .args(["-u", "--"])
                    .arg(dir)
                    .output();
                helper.is_ok_and(|it| it.status.success())
            }
            result => result.is_ok(),
        };
        if !is_detached {
            std::thread::sleep(DETACH_PAUSE);
        }
    }
    Err(io::Error::other(format!(
        "cannot unmount {}, which a killed guard left behind. Stop the processes that still use it",
        dir.display()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::{Mode, OFlags};

    #[test]
    fn a_probe_succeeds_while_its_mount_is_still_in_use() -> io::Result<()> {
        let folder = tempfile::tempdir()?;
        let dir = folder.path();
        let session = match mount(dir, Empty) {
            Err(why) if std::env::var_os("SYNOD_CI").is_none() => {
                eprintln!("SKIPPED: {why}");
                return Ok(());
            }
            session => session?,
        };
        let _user = rustix::fs::open(dir, OFlags::PATH, Mode::empty())?;
        end_probe(session, dir)?;
        assert!(!is_mounted(dir)?);
        probe(dir)
    }
}
