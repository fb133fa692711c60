//! Ties the program's life to that of its mount.

use crate::failure::{Exit, Failure};
use crate::program;
use anyhow::Context;
use rustix::fs::{Mode, OFlags};
use rustix::process::{self, Pid, Signal};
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
    let mut words = words.iter();
    let mut next = || words.next().context("an argument is missing");
    let (guard, dir, program) = (next()?, Path::new(next()?), next()?);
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
    let why = std::process::Command::new(program).args(words).exec();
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

/// Kills the program and its descendants. Orphans move to guard, so it searches until it finds no new process.
pub(crate) fn kill_all() {
    let mut known = vec![process::getpid()];
    loop {
        let children = known
            .iter()
            .flat_map(|parent| program::children_of(*parent));
        let new: Vec<_> = children.filter(|pid| !known.contains(pid)).collect();
        if new.is_empty() {
            return;
        }
        for pid in new {
            // It may have ended.
            let _ = process::kill_process(pid, Signal::KILL);
            known.push(pid);
        }
    }
}
