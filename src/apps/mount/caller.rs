//! Facts about the calling process that FUSE does not pass on. They come from `/proc`, and default to the cautious answer.

use fuser::Request;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, test_kill_process};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;
use synod_volume::Ino;
use synod_volume::files::Caller;

/// The descriptors that a POSIX shell can redirect.
const REDIRECTABLE: u32 = 10;
const INSPECTION_TIMEOUT: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Process {
    uid: Option<u32>,
    gid: Option<u32>,
    pid: u32,
}

impl Process {
    pub(super) fn of(request: &Request) -> Self {
        Self {
            uid: request.uid(),
            gid: request.gid(),
            pid: request.pid(),
        }
    }

    /// The id of the calling thread, or 0 if it is outside this pid namespace.
    pub(super) fn thread(self) -> u32 {
        self.pid
    }

    pub(super) fn is_root(self) -> bool {
        self.uid == Some(0)
    }

    /// Whether the calling thread will never run again. The kernel marks each thread with SIGKILL when any signal
    /// terminates its process. A caller outside this pid namespace has the pid 0, and counts as alive.
    pub(super) fn is_killed_or_gone(self) -> bool {
        let Some(pid) = Pid::from_raw(self.pid.cast_signed()) else {
            return false;
        };
        if test_kill_process(pid) == Err(Errno::SRCH) {
            return true;
        }
        let own = std::process::id().to_string();
        if !fs::read_link("/proc/self").is_ok_and(|it| it == Path::new(&own)) {
            return false;
        }
        let status = fs::read(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let has_kill = |mask: u64| mask & (1 << (Signal::KILL.as_raw() - 1)) != 0;
        String::from_utf8_lossy(&status)
            .lines()
            .any(|line| match line.split_once(":\t") {
                Some(("State", state)) => state.starts_with('Z'),
                Some(("SigPnd" | "ShdPnd", mask)) => {
                    u64::from_str_radix(mask, 16).is_ok_and(has_kill)
                }
                _ => false,
            })
    }

    /// Whether a file that it has opened stays open, although `closer` closes a descriptor. Children inherit descriptors,
    /// and close them when they start their program.
    pub(super) fn keeps_open(self, closer: Self, mount: &Path, ino: Ino) -> bool {
        let has_thread = |id: u32| Path::new(&format!("/proc/{}/task/{id}", self.pid)).exists();
        (has_thread(self.pid) && !has_thread(closer.pid)) || closer.has_redirected(mount, ino)
    }

    /// Whether one of its first descriptors is this file. For `> file`, a shell opens the file, duplicates the descriptor
    /// and closes the original, all before the first write.
    fn has_redirected(self, mount: &Path, ino: Ino) -> bool {
        let (process, mount) = (
            PathBuf::from(format!("/proc/{}", self.pid)),
            mount.to_owned(),
        );
        let is_file = move |fd| {
            let info = fs::read_to_string(process.join(format!("fdinfo/{fd}")));
            let info = info.unwrap_or_default();
            let has_path = || {
                fs::read_link(process.join(format!("fd/{fd}")))
                    .is_ok_and(|it| it.starts_with(&mount))
            };
            info.contains(&format!("\nino:\t{}\n", ino.0))
                && (has_path() || is_on_device(&process, &info, &mount))
        };
        // A process that closes files in `execve` holds a lock that `/proc` may need, and waits for our answer.
        let (sender, receiver) = mpsc::channel();
        let inspect = move || sender.send((0..REDIRECTABLE).any(is_file));
        std::thread::Builder::new().spawn(inspect).is_ok()
            && receiver.recv_timeout(INSPECTION_TIMEOUT) == Ok(true)
    }
}

/// Whether the descriptor with this `fdinfo` is on the device of our mount. In a container, its path is another.
fn is_on_device(process: &Path, info: &str, mount: &Path) -> bool {
    // The columns are in proc_pid_mountinfo(5). Of several mounts at one path, the last is on top.
    let device = |process: &Path, column: usize, wanted: &str| {
        let table = fs::read(process.join("mountinfo")).ok()?;
        let table = String::from_utf8_lossy(&table);
        let row = table
            .lines()
            .rfind(|it| it.split(' ').nth(column) == Some(wanted))?;
        row.split(' ').nth(2).map(str::to_owned)
    };
    let id = info.lines().find_map(|it| it.strip_prefix("mnt_id:\t"));
    let found = id.and_then(|id| device(process, 0, id));
    found.is_some() && found == device(Path::new("/proc/self"), 4, &mount.to_string_lossy())
}

impl Caller for Process {
    fn acts_for_group(&self, gid: u32) -> bool {
        if self.is_root() || self.gid == Some(gid) {
            return true;
        }
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid)).unwrap_or_default();
        let groups = status.lines().find_map(|it| it.strip_prefix("Groups:"));
        groups.is_some_and(|it| it.split_whitespace().any(|it| it.parse() == Ok(gid)))
    }
}
