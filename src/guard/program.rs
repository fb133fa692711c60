//! Runs the program, forwards signals to it, and waits until it and all of its descendants have ended.
//!
//! Guard is a subreaper, so it inherits orphans as PID 1 does. Only this module reaps, so a pid that it has not reaped
//! cannot belong to another process.

use super::failure::say;
use super::keyboard::{self, Keyboard, Sender};
use rustix::io::Errno;
use rustix::process::{self, Pid, Signal, WaitOptions, WaitStatus};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::task::Poll;
use std::time::Duration;
use tokio::signal::unix::{self, SignalKind};

const STOPPING: [Signal; 4] = [Signal::TERM, Signal::INT, Signal::QUIT, Signal::HUP];
const OTHERS: [Signal; 4] = [Signal::USR1, Signal::USR2, Signal::WINCH, Signal::CHILD];
/// How long leftover processes get to end by themselves, before they receive an earlier request to stop.
const LEFTOVER_GRACE: Duration = Duration::from_secs(2);

/// Runs `work`, which must begin with [`Signals::listen`].
pub(crate) fn serve<F: Future>(work: F) -> io::Result<F::Output> {
    keyboard::block();
    synod_command::runtime::serve(work)
}

pub(crate) struct Signals {
    streams: Vec<(Signal, unix::Signal)>,
    keyboard: Keyboard,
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
        })
    }

    async fn next(&mut self) -> (Signal, Sender) {
        let handled = std::future::poll_fn(|context| {
            let mut streams = self.streams.iter_mut();
            let ready = streams.find_map(|(signal, stream)| {
                stream.poll_recv(context).is_ready().then_some(*signal)
            });
            ready.map_or(Poll::Pending, Poll::Ready)
        });
        tokio::select! {
            biased;
            Some(received) = self.keyboard.next() => received,
            signal = handled => (signal, Sender::Other),
        }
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

pub(crate) fn spawn(words: &[OsString]) -> io::Result<Pid> {
    let mut command = std::process::Command::new(&words[0]);
    let child = keyboard::unblocked(|| command.args(&words[1..]).spawn())?;
    Ok(Pid::from_child(&child))
}

pub(crate) async fn wait(program: Pid, signals: &mut Signals) -> io::Result<Ended> {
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
    let leftovers = wait_for_leftovers(stop, signals).await?;
    Ok(Ended { code, leftovers })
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
async fn wait_for_leftovers(
    mut stop: Option<(Signal, Sender)>,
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
                    say("the program has ended. Waiting for the processes that it left behind");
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

fn children() -> Vec<Pid> {
    children_of(process::getpid())
}

/// Empty if `/proc` is missing, or belongs to another pid namespace.
pub(crate) fn children_of(parent: Pid) -> Vec<Pid> {
    let wanted = parent.as_raw_nonzero().to_string();
    let own = std::process::id().to_string();
    if !std::fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own.as_str()) {
        return Vec::new();
    }
    let child = |entry: std::fs::DirEntry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        let stat = std::fs::read(entry.path().join("stat")).ok()?;
        // The state and the parent follow the name, which is in parentheses and may contain any byte.
        let stat = String::from_utf8_lossy(&stat);
        let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?;
        (parent == wanted).then_some(pid)
    };
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(child).collect()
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
