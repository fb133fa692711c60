//! Finds guard's descendants in `/proc`.
//!
//! It reads `status`, because `stat` waits for a process that is in `exec`, which may in turn wait for guard's mount.

use rustix::process::{self, Pid, Signal};
use std::path::Path;

#[derive(Clone, Copy)]
pub(crate) struct Process {
    pub pid: Pid,
    parent: Option<Pid>,
    /// The letter for its first thread, as in `ps`.
    pub state: char,
}

impl Process {
    fn read(entry: &Path) -> Option<Self> {
        let pid = Pid::from_raw(entry.file_name()?.to_str()?.parse().ok()?)?;
        let status = std::fs::read(entry.join("status")).ok()?;
        let status = String::from_utf8_lossy(&status);
        let field = |name| Some(status.split_once(name)?.1.lines().next()?.trim());
        Some(Self {
            pid,
            parent: Pid::from_raw(field("\nPPid:")?.parse().ok()?),
            state: field("\nState:")?.chars().next()?,
        })
    }

    /// Whether each of its threads has stopped or ended, so that none is in the middle of a fork.
    pub(crate) fn is_at_rest(&self) -> bool {
        let threads = read_all(&format!("/proc/{}/task", self.pid.as_raw_nonzero()));
        threads.iter().all(|it| "TtZX".contains(it.state))
    }
}

fn read_all(dir: &str) -> Vec<Process> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|it| Process::read(&it.path())).collect()
}

/// Whether `/proc` exists, and belongs to guard's pid namespace. Otherwise guard finds no process.
pub(crate) fn are_visible() -> bool {
    let own = std::process::id().to_string();
    std::fs::read_link("/proc/self").is_ok_and(|link| link.as_os_str() == own.as_str())
}

/// Whether the main thread of this process's parent has ended. Its other threads may be stuck in the kernel.
pub(crate) fn is_parent_a_zombie() -> bool {
    let entry = format!("/proc/{}", std::os::unix::process::parent_id());
    are_visible() && Process::read(Path::new(&entry)).is_some_and(|it| it.state == 'Z')
}

/// Guard's children, then their children, and so on.
pub(crate) fn generations() -> Vec<Vec<Process>> {
    let mut others = match are_visible() {
        true => read_all("/proc"),
        false => Vec::new(),
    };
    let (mut generations, mut parents) = (Vec::new(), vec![process::getpid()]);
    loop {
        let is_child = |it: &mut Process| it.parent.is_some_and(|pid| parents.contains(&pid));
        let children: Vec<_> = others.extract_if(.., is_child).collect();
        if children.is_empty() {
            return generations;
        }
        parents = children.iter().map(|it| it.pid).collect();
        generations.push(children);
    }
}

/// Whether this thread belongs to one of guard's descendants.
pub(crate) fn is_descendant(thread: u32) -> bool {
    const DEPTH_MAX: usize = 256;
    let parent_of = |id: u32| {
        let process = Process::read(Path::new(&format!("/proc/{id}")))?;
        Some(process.parent?.as_raw_nonzero().get().cast_unsigned())
    };
    let ancestors = std::iter::successors(parent_of(thread), |it| parent_of(*it));
    are_visible() && ancestors.take(DEPTH_MAX).any(|it| it == std::process::id())
}

pub(crate) fn children() -> Vec<Pid> {
    let first = generations().into_iter().take(1).flatten();
    first.map(|it| it.pid).collect()
}

/// Kills the program and its descendants. Orphans move to guard, so it searches until it finds no new process.
pub(crate) fn kill_all() {
    let mut killed = Vec::new();
    loop {
        let all = generations().into_iter().flatten().map(|it| it.pid);
        let new: Vec<_> = all.filter(|pid| !killed.contains(pid)).collect();
        if new.is_empty() {
            return;
        }
        for pid in new {
            // It may have ended.
            let _ = process::kill_process(pid, Signal::KILL);
            killed.push(pid);
        }
    }
}
