//! Ties the program's life to that of its mount, and takes the right to mount from it.
//!
//! The kernel's parent-death signal is not inherited, and a change of the user clears it. So a *keeper* process stands
//! between guard and the program. It forwards signals, adopts orphans, and kills all of its descendants if guard dies.

use crate::failure::{Exit, Failure};
use crate::gate::{self, Gate};
use crate::options::Options;
use crate::program::{self, Signals};
use crate::{keyboard, processes};
use anyhow::Context;
use rustix::fs::{Mode, OFlags};
use rustix::process::{self, DumpableBehavior, Pid, Signal, WaitId, WaitIdOptions};
use rustix::thread::{self, CapabilitySet};
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

const EXEC: [&str; 4] = ["/proc/self/exe", "guard", "exec", "--"];
/// The first argument of the keeper.
const KEEP: &str = "keep";
/// The death signal can arrive just before guard's end is visible, so the keeper also checks this often.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const GUARD_ENDED: &str = "guard has ended, so the program does not start";

/// Starts the program under a keeper, which exits with the program's code. After code 0, the keeper first waits for the
/// remaining processes. After another code, it waits for `stop_timeout` if the program was asked to stop.
///
/// It must be called on the main thread, since the death signal follows the parent's thread.
pub(crate) fn spawn_keeper(
    options: &Options,
    gate: Option<&Gate>,
    input: Stdio,
) -> io::Result<Pid> {
    let timeout_ms = options.commit_timeout.as_millis().to_string();
    let words = step_words(&[KEEP, &timeout_ms], &options.dir, &options.program);
    let mut command = program::command(&words);
    command.stdin(input);
    let child = keyboard::unblocked(|| match gate {
        Some(gate) => gate.spawn(command, &options.socket),
        None => command.spawn(),
    })?;
    Ok(Pid::from_child(&child))
}

/// The keeper of an application's runner. It starts before the takeover, so that the private engine is ready by then.
pub(crate) struct WaitingRunner {
    pub pid: Pid,
    input: io::PipeWriter,
}

impl WaitingRunner {
    pub(crate) fn spawn(options: &Options, gate: Option<&Gate>) -> io::Result<Self> {
        let (reader, input) = io::pipe()?;
        let pid = spawn_keeper(options, gate, reader.into())?;
        Ok(Self { pid, input })
    }

    /// Lets it start the services. The volume must be mounted.
    pub(crate) fn release(&self) {
        // If it has ended, its exit code says why.
        drop((&self.input).write_all(&[0]));
    }

    /// Returns if it ends by itself. A standby that could not run the application must not take the lease.
    pub(crate) async fn failure(&self) -> Failure {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        while matches!(process::waitid(WaitId::Pid(self.pid), options), Ok(None)) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        Exit::Failed.with("the private engine of this standby has ended")
    }
}

/// The command that runs [`exec`] in a child, because safe Rust can run no code between fork and exec.
fn step_words(step: &[&str], dir: &Path, words: &[OsString]) -> Vec<OsString> {
    let mut all = Vec::from_iter(EXEC.iter().chain(step).map(OsString::from));
    all.extend([OsString::from(std::process::id().to_string()), dir.into()]);
    all.extend_from_slice(words);
    all
}

/// `synod guard exec -- [keep STOP_TIMEOUT_MS] PARENT_PID DIR PROGRAM…`
pub fn exec(words: &[OsString]) -> Result<u8, Failure> {
    match words {
        [step, timeout_ms, guard, dir, _, ..] if step == KEEP => {
            let timeout_ms = timeout_ms.to_string_lossy().parse::<u64>();
            let stop_timeout = Duration::from_millis(timeout_ms.context("the timeout")?);
            keyboard::block();
            // The keeper of an inner guard has the credentials, which a program could otherwise read in /proc.
            process::set_dumpable_behavior(DumpableBehavior::NotDumpable)
                .map_err(io::Error::from)?;
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            runtime.block_on(keep(guard, Path::new(dir), &words[4..], stop_timeout))
        }
        [keeper, dir, _, ..] => become_program(keeper, Path::new(dir), &words[2..]),
        _ => Err(Exit::Failed.with("an argument is missing")),
    }
}

fn is_parent(pid: &OsStr) -> bool {
    *pid == *std::os::unix::process::parent_id().to_string()
}

async fn keep(
    guard: &OsStr,
    dir: &Path,
    words: &[OsString],
    stop_timeout: Duration,
) -> Result<u8, Failure> {
    let mut signals = Signals::listen()?;
    // Guard freezes the keeper with the program, and only SIGCONT wakes a stopped process.
    let mut wakeups = unix::signal(SignalKind::from_raw(Signal::CONT.as_raw()))?;
    process::set_parent_process_death_signal(Some(Signal::CONT)).map_err(io::Error::from)?;
    if !is_parent(guard) {
        return Err(Exit::Failed.with(GUARD_ENDED));
    }
    let pid = program::spawn(&step_words(&[], dir, words))?;
    let program_ended = async {
        let (code, stop) = program::wait_for_program(pid, &mut signals).await?;
        let leftovers = program::wait_for_leftovers(stop, &mut signals);
        if code == 0 {
            leftovers.await?;
        } else if stop.is_some() {
            drop(timeout(stop_timeout, leftovers).await);
        } else {
            processes::kill_all();
        }
        io::Result::Ok(code)
    };
    let is_guard_alive = || is_parent(guard) && !processes::is_parent_a_zombie();
    let guard_ended = async {
        while is_guard_alive() {
            let _ = timeout(CHECK_INTERVAL, wakeups.recv()).await;
        }
    };
    let code = tokio::select! {
        code = program_ended => code,
        () = guard_ended => Err(io::Error::other("guard has ended, so its program was killed")),
    };
    if !is_guard_alive() {
        processes::kill_all();
    }
    Ok(code?)
}

/// Replaces this process with the program. It returns only on failure.
fn become_program(keeper: &OsStr, dir: &Path, words: &[OsString]) -> Result<u8, Failure> {
    process::set_parent_process_death_signal(Some(Signal::KILL)).map_err(io::Error::from)?;
    if !is_parent(keeper) {
        return Err(Exit::Failed.with(GUARD_ENDED));
    }
    // The program's descendants inherit this. While one outlives guard, no other guard can replace the mount.
    let _busy = rustix::fs::open(dir, OFlags::PATH, Mode::empty()).map_err(io::Error::from)?;
    let mut command = program::command(words);
    gate::apply_covers(&mut command)
        .context("cannot put the guest agent behind the output gate")?;
    // A working directory from before the mount is on the disk beneath it.
    if let Some(inside) = std::env::current_dir()
        .ok()
        .filter(|it| it.starts_with(dir))
    {
        std::env::set_current_dir(&inside)
            .with_context(|| format!("cannot enter {}", inside.display()))?;
    }
    let is_runner = program::is_runner(words);
    // The program would not find its files, and start as if it had none.
    if !is_runner && dir.join(synod_compose::paths::ROOT).exists() {
        return Err(Exit::Mismatch.with(
            "this counter has the volumes of a whole application. Run `synod compose protect` without --dir, or pass \
             another --counter.",
        ));
    }
    if !is_runner && !program::mounts_volume(words) {
        drop_mount_capability().context("cannot take CAP_SYS_ADMIN from the program")?;
    }
    let why = command.exec();
    let exit = if why.kind() == ErrorKind::NotFound {
        Exit::NotFound
    } else {
        Exit::NotExecutable
    };
    Err(exit.with(format!(
        "cannot run {}: {why}. Check its path and mode.",
        words[0].display()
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
