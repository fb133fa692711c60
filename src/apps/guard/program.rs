//! Runs the program, forwards signals to it, and waits until it and all of its descendants have ended.
//!
//! Guard is a subreaper, so it inherits orphans as PID 1 does. Only this module reaps, so a pid that it has not reaped
//! cannot belong to another process.

use super::keyboard::{self, Keyboard, Sender};
use super::processes::{children, kill_all};
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions, WaitStatus};
use std::cell::Cell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};

const STOPPING: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP];
const OTHERS: [Signal; 4] = [Signal::USR1, Signal::USR2, Signal::WINCH, Signal::CHILD];
/// How long leftover processes get to end by themselves, before they receive an earlier request to stop.
const LEFTOVER_GRACE: Duration = Duration::from_secs(2);
/// How long the processes of a failed program get before they are killed. `docker stop` waits as long.
const KILL_DELAY: Duration = Duration::from_secs(10);
/// Guard's credentials. The URLs of RPC endpoints may hold keys.
const SECRET_VARIABLES: [&str; 5] = [
    synod_attest::variables::SECRET_VARIABLE,
    "SYNOD_GUARD_BUCKET_KEY_ID",
    "SYNOD_GUARD_BUCKET_SECRET",
    "SYNOD_GUARD_BUCKET_TOKEN",
    "SYNOD_GUARD_RPC",
];

/// A request to stop that the program has received.
pub(crate) type Stop = Option<(Signal, Sender)>;

/// Counts SIGTERM and SIGINT. Many programs take SIGHUP and SIGQUIT for something else.
#[derive(Clone, Default)]
pub(crate) struct StopRequests(Rc<Cell<u64>>);

impl StopRequests {
    pub(crate) fn count(&self) -> u64 {
        self.0.get()
    }
}

/// Runs `work`, which must begin with [`Signals::listen`].
pub(crate) fn serve<F: Future>(work: F) -> io::Result<F::Output> {
    keyboard::block();
    synod_command::runtime::serve(work)
}

pub(crate) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    keyboard: Keyboard,
    requests: StopRequests,
}

impl Signals {
    pub(crate) fn listen() -> io::Result<Self> {
        process::set_child_subreaper(Some(process::getpid()))?;
        let listen =
            |signal: Signal| Ok((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        let streams = STOPPING.into_iter().chain(OTHERS).map(listen);
        Ok(Self {
            streams: streams.collect::<io::Result<_>>()?,
            keyboard: Keyboard::listen()?,
            requests: StopRequests::default(),
        })
    }

    pub(crate) fn stop_requests(&self) -> StopRequests {
        self.requests.clone()
    }

    async fn next(&mut self) -> (Signal, Sender) {
        let handled = std::future::poll_fn(|context| {
            let mut streams = self.streams.iter_mut();
            let ready = streams.find_map(|(signal, stream)| {
                stream.poll_recv(context).is_ready().then_some(*signal)
            });
            ready.map_or(Poll::Pending, Poll::Ready)
        });
        let (signal, sender) = tokio::select! {
            biased;
            Some(received) = self.keyboard.next() => received,
            signal = handled => (signal, Sender::Other),
        };
        if [Signal::TERM, Signal::INT].contains(&signal) {
            self.requests.0.set(self.requests.count() + 1);
        }
        (signal, sender)
    }

    /// Waits for a request to stop, and returns the exit code of a process that it ends.
    pub(crate) async fn stop(&mut self) -> u8 {
        loop {
            let (signal, _) = self.next().await;
            if STOPPING.contains(&signal) {
                return killed_by(signal.as_raw());
            }
        }
    }
}

/// Exit codes, with 128 plus its number for a signal.
pub(crate) struct Ended {
    pub code: u8,
    /// Those of the processes that outlived the program, except 0.
    pub leftovers: BTreeSet<u8>,
}

/// Whether the program is a guard too, as when one program has two directories.
fn is_guard(words: &[OsString]) -> bool {
    let program = Path::new(&words[0]);
    (program.ends_with("synod") || program == Path::new("/proc/self/exe"))
        && words.get(1).is_some_and(|it| it == "guard")
}

/// The command lines of the guards that these words start, each up to its program. Steps that only run other programs
/// are left out.
fn inner_guards(words: &[OsString]) -> impl Iterator<Item = &[OsString]> {
    const STEPS: [&str; 3] = ["application", "as", "exec"];
    let starts = (0..words.len().saturating_sub(2)).filter(|_| is_guard(words));
    starts
        .map(|start| &words[start..])
        .filter(|it| is_guard(it) && !STEPS.iter().any(|step| it[2] == *step))
        .filter_map(|it| it.split(|word| word == "--").next())
}

/// Whether the words start a guard that mounts a volume.
pub(crate) fn mounts_volume(words: &[OsString]) -> bool {
    inner_guards(words).any(|options| options.iter().all(|it| it != "--local"))
}

/// The program that runs an application, or with the step `prepare` the one that pulls its images.
pub(crate) fn application_step(step: &str) -> Vec<OsString> {
    ["/proc/self/exe", "guard", "application", step]
        .map(OsString::from)
        .into()
}

pub(crate) fn is_runner(words: &[OsString]) -> bool {
    words == application_step("run")
}

/// Prepares a program, without guard's credentials unless it needs them.
pub(crate) fn command(words: &[OsString]) -> Command {
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    if inner_guards(words).next().is_none() {
        for name in SECRET_VARIABLES {
            command.env_remove(name);
        }
    }
    command
}

pub(crate) fn spawn(words: &[OsString]) -> io::Result<Pid> {
    let child = keyboard::unblocked(|| command(words).spawn())?;
    Ok(Pid::from_child(&child))
}

/// If the program fails unasked, its processes are told to stop, and then killed.
pub(crate) async fn wait(
    program: Pid,
    signals: &mut Signals,
    clean_exits: &[u8],
) -> io::Result<Ended> {
    let (code, mut stop) = wait_for_program(program, signals).await?;
    let has_failed = code != 0 && !clean_exits.contains(&code) && stop.is_none();
    if has_failed {
        stop = Some((Signal::TERM, Sender::Other));
    }
    let mut leftovers = std::pin::pin!(wait_for_leftovers(stop, signals));
    let leftovers = tokio::select! {
        ended = &mut leftovers => ended?,
        () = tokio::time::sleep(KILL_DELAY), if has_failed => {
            kill_all();
            leftovers.await?
        }
    };
    Ok(Ended { code, leftovers })
}

/// Returns the program's exit code.
pub(crate) async fn wait_for_program(
    program: Pid,
    signals: &mut Signals,
) -> io::Result<(u8, Stop)> {
    let mut stop = None;
    let code = 'running: loop {
        while let Some((pid, status)) = process::wait(WaitOptions::NOHANG)? {
            if pid == program {
                break 'running exit_code(status);
            }
        }
        let (signal, sender) = signals.next().await;
        if signal != Signal::CHILD {
            // It fails only if the program has changed its user.
            let _ = forward(program, signal, sender);
        }
        // Leftover processes get the first request to stop that the terminal has not already sent them.
        if [Signal::TERM, Signal::INT].contains(&signal)
            && !matches!(stop, Some((_, Sender::Other)))
        {
            stop = Some((signal, sender));
        }
    };
    Ok((code, stop))
}

fn forward(to: Pid, signal: Signal, sender: Sender) -> Result<(), Errno> {
    if sender == Sender::Terminal && shares_group(to) {
        return Ok(());
    }
    process::kill_process(to, signal)
}

/// Uses nix because a group outside the pid namespace has the id 0, which rustix cannot represent.
fn shares_group(program: Pid) -> bool {
    let program = nix::unistd::Pid::from_raw(program.as_raw_nonzero().get());
    nix::unistd::getpgid(Some(program)) == Ok(nix::unistd::getpgrp())
}

/// A process that outlives the program may still be writing, so the digest has to wait for it.
pub(crate) async fn wait_for_leftovers(
    mut stop: Stop,
    signals: &mut Signals,
) -> io::Result<BTreeSet<u8>> {
    let (mut signalled, mut codes, mut has_said) = (Vec::new(), BTreeSet::new(), false);
    loop {
        match process::wait(WaitOptions::NOHANG) {
            Err(Errno::CHILD) => return Ok(codes),
            Err(why) => return Err(why.into()),
            Ok(Some((pid, status))) => {
                codes.extend(Some(exit_code(status)).filter(|code| *code != 0));
                signalled.retain(|other| *other != pid);
                continue;
            }
            Ok(None) => {}
        }
        let targets: Vec<Pid> = match tokio::time::timeout(LEFTOVER_GRACE, signals.next()).await {
            Ok((signal, sender)) if STOPPING.contains(&signal) => {
                stop = Some((signal, sender));
                signalled.clear();
                children()
            }
            Ok(_) => continue,
            Err(_) => {
                if !std::mem::replace(&mut has_said, true) {
                    tracing::info!(
                        "the program has ended. Waiting for the processes that it left behind"
                    );
                }
                children()
                    .into_iter()
                    .filter(|pid| !signalled.contains(pid))
                    .collect()
            }
        };
        if let Some((signal, sender)) = stop {
            let reached = |pid: &Pid| forward(*pid, signal, sender).is_ok();
            signalled.extend(targets.into_iter().filter(reached));
        }
    }
}

fn exit_code(status: WaitStatus) -> u8 {
    match status.terminating_signal() {
        Some(signal) => killed_by(signal),
        None => status
            .exit_status()
            .and_then(|code| code.try_into().ok())
            .unwrap_or(u8::MAX),
    }
}

fn killed_by(signal: i32) -> u8 {
    u8::try_from(128 + signal).unwrap_or(u8::MAX)
}
