//! Ties the program's life to that of its mount, and takes the right to mount from it.

use crate::failure::{Exit, Failure};
use crate::program;
use anyhow::Context;
use rustix::fs::{Mode, OFlags};
use rustix::process::{self, Pid, Signal};
use rustix::thread::{self, CapabilitySet};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::process::CommandExt;
use std::path::Path;

/// Starts the program through [`exec`], because safe Rust can run no code between fork and exec. It must be called on
/// the main thread, since the death signal follows the parent's thread.
pub(crate) fn spawn(dir: &Path, words: &[OsString]) -> io::Result<Pid> {
    let pid = std::process::id().to_string();
    let step = ["/proc/self/exe", "guard", "exec", "--", &pid].map(OsString::from);
    program::spawn(&[&step[..], &[dir.into()], words].concat())
}

/// `synod guard exec`, with guard's pid, the directory and the program. It returns only on failure.
pub fn exec(words: &[OsString]) -> Result<u8, Failure> {
    let [guard, dir, program, ..] = words else {
        return Err(Exit::Failed.with("an argument is missing"));
    };
    let (dir, words) = (Path::new(dir), &words[2..]);
    process::set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from)?;
    if *guard != *std::os::unix::process::parent_id().to_string() {
        return Err(Exit::Failed.with("guard has ended, so the program does not start"));
    }
    // The program's descendants inherit this. While one outlives guard, no other guard can replace the mount.
    let _busy = rustix::fs::open(dir, OFlags::PATH, Mode::empty()).map_err(io::Error::from)?;
    // A working directory from before the mount is on the disk beneath it.
    if let Some(inside) = std::env::current_dir()
        .ok()
        .filter(|it| it.starts_with(dir))
    {
        std::env::set_current_dir(&inside)
            .with_context(|| format!("cannot enter {}", inside.display()))?;
    }
    if !(program::is_guard(words) && words.iter().any(|it| it == "--replicate")) {
        drop_mount_capability().context("cannot take CAP_SYS_ADMIN from the program")?;
    }
    let why = program::command(words).exec();
    let exit = if why.kind() == ErrorKind::NotFound {
        Exit::NotFound
    } else {
        Exit::NotExecutable
    };
    Err(exit.with(format!(
        "cannot run {}: {why}. Check its path.",
        program.display()
    )))
}

/// With it, the program could unmount its directory, or leave its container. It keeps every other capability, so an
/// entrypoint can still change owners and its user.
fn drop_mount_capability() -> rustix::io::Result<()> {
    let (admin, mut sets) = (CapabilitySet::SYS_ADMIN, thread::capabilities(None)?);
    if !sets.permitted.contains(admin) {
        return Ok(());
    }
    // Root regains its bounding set at each `exec`. Changing that set needs CAP_SETPCAP.
    if thread::remove_capability_from_bounding_set(admin).is_err() {
        thread::set_no_new_privs(true)?;
    }
    // The kernel then removes it from the ambient set.
    sets.effective.remove(admin);
    sets.permitted.remove(admin);
    sets.inheritable.remove(admin);
    thread::set_capabilities(None, sets)
}
