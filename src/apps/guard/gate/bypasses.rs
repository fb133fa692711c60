//! Finds the ways out that the gate cannot hold. While there is one, the program's calls wait for their commits.

use super::Subject;
use super::barrier::Barrier;
use super::namespace::Namespace;
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use synod_compose::{Application, paths};
use tokio::runtime::Handle;

const POLL: Duration = Duration::from_millis(20);
/// A container's own file systems. Nothing outside sees their files.
const PRIVATE: [&str; 8] = [
    "cgroup", "cgroup2", "devpts", "mqueue", "overlay", "proc", "sysfs", "tmpfs",
];
/// An engine mounts these into each container.
const ENGINE_FILES: [&str; 3] = ["/etc/hostname", "/etc/hosts", "/etc/resolv.conf"];

/// Checks the mounts now, and a single program's Unix sockets for as long as guard runs.
pub(super) fn watch(
    subject: Subject<'_>,
    namespace: &Namespace,
    barrier: &Arc<Barrier>,
    runtime: &Handle,
) -> io::Result<()> {
    let mounted = match subject {
        Subject::Application(application, _) => special_guest_file(application)?,
        Subject::Program(dir) => {
            let table = fs::read("/proc/self/mountinfo")?;
            let is_socket = |it: &Path| fs::metadata(it).is_ok_and(|it| is_socket(&it));
            shared_mount(&String::from_utf8_lossy(&table), |it| {
                it.starts_with(dir) || is_socket(it)
            })
        }
    };
    if let Some(path) = mounted {
        barrier.set_bypassed(true);
        announce(&path);
    } else if matches!(subject, Subject::Program(_)) {
        let table = namespace.within(|| File::open("/proc/thread-self/net/unix"))?;
        runtime.spawn(watch_sockets(table, Arc::clone(barrier)));
    }
    Ok(())
}

fn is_socket(found: &fs::Metadata) -> bool {
    std::os::unix::fs::FileTypeExt::is_socket(&found.file_type())
}

fn announce(path: &Path) {
    tracing::info!(
        "guard cannot hold output through {path:?}, so each change waits for the cluster"
    );
}

/// A socket, pipe or device among the guest's paths. It takes output even on a read-only mount.
fn special_guest_file(application: &Application) -> io::Result<Option<PathBuf>> {
    for (index, guest) in application.guest_paths.iter().enumerate() {
        let mut paths = vec![PathBuf::from(paths::guest(index))];
        while let Some(path) = paths.pop() {
            let kind = match path.symlink_metadata() {
                Err(why) if why.kind() == io::ErrorKind::NotFound => continue,
                found => found?.file_type(),
            };
            if kind.is_dir() {
                for entry in path.read_dir()? {
                    paths.push(entry?.path());
                }
            } else if !kind.is_file() && !kind.is_symlink() {
                return Ok(Some(PathBuf::from(&guest.path)));
            }
        }
    }
    Ok(None)
}

/// A writable mount that guard's container shares with others. The table is that of proc_pid_mountinfo(5).
fn shared_mount(table: &str, is_covered: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    let mounts = table.lines().filter_map(|line| {
        let (mount, filesystem) = line.split_once(" - ")?;
        let mut columns = mount.split(' ').skip(3);
        let (root, path, options) = (columns.next()?, columns.next()?, columns.next()?);
        Some((root, path, options, filesystem.split(' ').next()?))
    });
    let mounts = Vec::from_iter(mounts);
    mounts
        .iter()
        .find(|&&(_, path, _, kind)| path == "/" && kind == "overlay")?;
    let shared = mounts.iter().find(|&&(root, path, options, kind)| {
        // A bind mount of a folder has that folder as its root.
        let is_private = PRIVATE.contains(&kind) && (root == "/" || path.starts_with("/proc/"));
        options.starts_with("rw")
            && !is_private
            && !ENGINE_FILES.contains(&path)
            && !is_covered(Path::new(path))
    });
    shared.map(|it| PathBuf::from(it.1))
}

async fn watch_sockets(mut table: File, barrier: Arc<Barrier>) {
    loop {
        let mut bytes = Vec::new();
        if table
            .rewind()
            .and_then(|()| table.read_to_end(&mut bytes))
            .is_ok()
        {
            let text = String::from_utf8_lossy(&bytes);
            let found = named_socket(&text);
            if barrier.set_bypassed(found.is_some())
                && let Some(path) = found
            {
                announce(path);
            }
        }
        tokio::time::sleep(POLL).await;
    }
}

/// The path of a Unix socket on which the program listens, or to which it is connected. The table is that of proc_net(5).
/// An abstract name begins with `@`, and is private to the network namespace.
fn named_socket(table: &str) -> Option<&Path> {
    let paths = table
        .lines()
        .skip(1)
        .filter_map(|it| it.split_whitespace().nth(7));
    let is_open = |it: &&str| !it.starts_with('@') && !it.starts_with(super::covers::FOLDERS);
    paths.filter(is_open).map(Path::new).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_writable_mount_from_outside_the_container_is_shared() {
        let own = "1 0 0:1 / / rw - overlay overlay rw\n2 1 0:2 / /tmp rw - tmpfs none rw\n\
            3 1 8:1 /c/hosts /etc/hosts rw - ext4 /dev/a rw\n4 1 8:1 /v/data /data rw - ext4 /dev/a rw\n\
            5 1 8:1 /v/bin /synod ro - ext4 /dev/a rw\n";
        let find =
            |more: &str| shared_mount(&format!("{own}{more}"), |it| it == Path::new("/data"));
        assert_eq!(find(""), None);
        for row in ["8:1 /v/out /out rw - ext4", "0:9 /out /out rw - tmpfs"] {
            assert_eq!(find(&format!("6 1 {row} none rw")), Some("/out".into()));
        }
    }

    #[test]
    fn only_a_socket_with_a_path_is_open_to_others() {
        let table =
            |path: &str| format!("Num RefCount\n0: 2 0 10000 1 01  77 {path}\n0: 2 0 0 1 03 78\n");
        assert_eq!(
            named_socket(&table("server.sock")),
            Some(Path::new("server.sock"))
        );
        for private in ["@name", "/dev/shm/synod-gate-1/agent"] {
            assert_eq!(named_socket(&table(private)), None);
        }
    }
}
