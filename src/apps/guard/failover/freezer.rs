//! Stops the program and its descendants while they may not serve. It has a thread of its own and writes no message, so
//! neither the network, the mount nor a full pipe can hold it up.
//!
//! It uses SIGSTOP, because a container cannot write to its cgroup. Parents stop first and resume last, so a shell or a
//! supervisor does not find a stopped child.

use crate::copy::status::{Phase, Status};
use crate::processes::{self, Process};
use rustix::process::{Pid, Signal, kill_process};
use std::io;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// A timed wait does not count a suspension of the machine, so the clock is read this often.
const CLOCK_INTERVAL: Duration = Duration::from_millis(100);
/// While the program is frozen, a process that something has resumed is stopped again after this time.
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// How long one freeze waits for processes to stop. A thread that waits for the mount stops only when it has its answer,
/// but runs no code before that.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(250);
const SETTLE_PAUSE: Duration = Duration::from_millis(1);

/// Watches the program, which must have been spawned. Dropping it leaves the processes as they are.
pub(super) struct Freezer {
    status: Arc<Status>,
    thread: Option<JoinHandle<()>>,
}

impl Freezer {
    pub(super) fn start(status: &Arc<Status>) -> io::Result<Self> {
        status.set_phase(Phase::Running);
        let shared = Arc::clone(status);
        let thread = thread::Builder::new().name("freezer".to_owned());
        Ok(Self {
            status: Arc::clone(status),
            thread: Some(thread.spawn(move || watch(&shared))?),
        })
    }
}

impl Drop for Freezer {
    fn drop(&mut self) {
        self.status.set_phase(Phase::Stopping);
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn watch(status: &Status) {
    let mut frozen: Option<Vec<Pid>> = None;
    while status.phase() == Phase::Running {
        let may_run = status.may_run();
        if !may_run {
            if frozen.is_none() {
                status.count_freeze();
            }
            freeze(frozen.get_or_insert_default());
        } else if let Some(stopped) = frozen.take() {
            resume(&stopped);
        }
        match may_run {
            true => status.wait_while(true, CLOCK_INTERVAL),
            false => status.wait_while(false, SEARCH_INTERVAL),
        }
    }
}

/// Adds to `stopped`, but not a process that somebody else has stopped. A fork that is under way completes despite the
/// signal, so it searches again after the processes have come to rest.
fn freeze(stopped: &mut Vec<Pid>) {
    let deadline = Instant::now() + SETTLE_TIMEOUT;
    loop {
        let mut has_found = false;
        for mut generation in processes::generations() {
            generation.retain(|it| it.state != 'T');
            for process in &generation {
                // It may have ended.
                let _ = kill_process(process.pid, Signal::STOP);
            }
            generation.retain(|it| !stopped.contains(&it.pid));
            stopped.extend(generation.iter().map(|it| it.pid));
            has_found |= !generation.is_empty();
            while !generation.iter().all(Process::is_at_rest) && Instant::now() < deadline {
                thread::sleep(SETTLE_PAUSE);
            }
        }
        if !has_found {
            return;
        }
    }
}

fn resume(stopped: &[Pid]) {
    // A pid that has been reaped may belong to another process by now, so only descendants count.
    let mut left = stopped.to_vec();
    // A process moves to guard when its parent ends, and one search can miss it then.
    for _ in 0..2 {
        for process in processes::generations().into_iter().rev().flatten() {
            if let Some(index) = left.iter().position(|pid| *pid == process.pid) {
                let _ = kill_process(left.swap_remove(index), Signal::CONT);
            }
        }
    }
}
