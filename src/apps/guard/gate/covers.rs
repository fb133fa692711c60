//! The files that the program sees in place of the real ones: a socket that leads to the guest agent through the gate,
//! a `resolv.conf` whose name server it can reach, and its own descriptors in place of guard's.
//!
//! Guard prepares them in a folder, each with a link to its target. The program's last step mounts them.

use super::barrier::Barrier;
use super::link::NAME_SERVER;
use super::namespace::unshare;
use crate::relay;
use nix::mount::{MsFlags, mount};
use rand_core::{OsRng, RngCore};
use rustix::thread::UnshareFlags;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use synod_command::runtime::spawn;
use tokio::net::{UnixListener, UnixStream};

/// Names the folder to the steps between guard and the program.
const VARIABLE: &str = "SYNOD_GUARD_COVERS";
/// How the folder's path begins. Every container has /dev/shm, even one whose image is empty or read-only.
pub(super) const FOLDERS: &str = "/dev/shm/synod-gate-";
const RESOLV_CONF: &str = "/etc/resolv.conf";
const AGENT: &str = "agent";
const RESOLVER: &str = "resolver";
const GUARD: &str = "guard";
/// The extension of the link to a cover's target.
const TARGET: &str = "target";

pub(super) struct Covers {
    folder: PathBuf,
    resolver: String,
    /// The first name server on guard's loopback.
    pub name_server: Option<Ipv4Addr>,
}

impl Covers {
    pub(super) fn new() -> Self {
        let (resolver, name_server) =
            resolver(&fs::read_to_string(RESOLV_CONF).unwrap_or_default());
        if has_only_ipv6_servers(&resolver) {
            tracing::warn!(
                "the program cannot resolve names, because /etc/resolv.conf has no IPv4 name server"
            );
        }
        Self {
            folder: PathBuf::from(format!("{FOLDERS}{:016x}", OsRng.next_u64())),
            resolver,
            name_server,
        }
    }

    /// Creates the covers, starts to serve the agent's, and tells the command where they are.
    pub(super) fn prepare(
        &self,
        command: &mut Command,
        agent: &Path,
        barrier: &Arc<Barrier>,
    ) -> io::Result<()> {
        DirBuilder::new().mode(0o700).create(&self.folder)?;
        if self.name_server.is_some() {
            let path = self.add(RESOLVER, Path::new(RESOLV_CONF))?;
            fs::write(&path, &self.resolver)?;
            fs::set_permissions(path, Permissions::from_mode(0o644))?;
        }
        let (real, path) = (
            fs::metadata(agent)?,
            self.add(AGENT, &agent.canonicalize()?)?,
        );
        let listener = UnixListener::bind(&path)?;
        fs::set_permissions(&path, real.permissions())?;
        // If this fails, only guard's own user can reach a socket that is not public.
        drop(chown(&path, Some(real.uid()), Some(real.gid())));
        spawn(serve_agent(listener, agent.to_owned(), Arc::clone(barrier)));
        self.add(
            GUARD,
            Path::new(&format!("/proc/{}/fd", std::process::id())),
        )?;
        command.env(VARIABLE, &self.folder);
        Ok(())
    }

    /// Returns the path for the cover.
    fn add(&self, name: &str, target: &Path) -> io::Result<PathBuf> {
        let path = self.folder.join(name);
        symlink(target, path.with_extension(TARGET)).map(|()| path)
    }

    pub(super) fn remove(&self) {
        drop(fs::remove_dir_all(&self.folder));
    }
}

/// Replaces the first name server on loopback, and returns the new text and that server.
fn resolver(text: &str) -> (String, Option<Ipv4Addr>) {
    let (mut replaced, mut found) = (String::new(), None);
    for line in text.lines() {
        let words = line.strip_prefix("nameserver").map(str::split_whitespace);
        let server = words.and_then(|mut it| it.next()?.parse::<Ipv4Addr>().ok());
        match server.filter(|it| it.is_loopback() && found.is_none()) {
            Some(server) => {
                (found, replaced) = (
                    Some(server),
                    format!("{replaced}nameserver {NAME_SERVER}\n"),
                )
            }
            None => replaced.extend([line, "\n"]),
        }
    }
    (replaced, found)
}

fn has_only_ipv6_servers(text: &str) -> bool {
    let lines = text.lines().filter_map(|it| it.strip_prefix("nameserver"));
    let servers = Vec::from_iter(lines.filter_map(|it| it.split_whitespace().next()));
    !servers.is_empty() && servers.iter().all(|it| it.contains(':'))
}

async fn serve_agent(listener: UnixListener, agent: PathBuf, barrier: Arc<Barrier>) {
    let serve = |program| {
        let (agent, barrier) = (agent.clone(), Arc::clone(&barrier));
        async move {
            barrier.settle().await?;
            let agent = UnixStream::connect(agent).await?;
            barrier.both_ways(agent, program, &|| true).await
        }
    };
    relay::accept_all(listener, serve).await;
}

/// If this thread is about to run a program behind a gate, gives it a mount namespace with the covers.
pub(crate) fn apply(program: &mut Command) -> io::Result<()> {
    const NONE: Option<&str> = None;
    let Some(folder) = std::env::var_os(VARIABLE).map(PathBuf::from) else {
        return Ok(());
    };
    program.env_remove(VARIABLE);
    unshare(UnshareFlags::NEWNS)?;
    // Guard must keep seeing the real files.
    mount(NONE, "/", NONE, MsFlags::MS_REC | MsFlags::MS_SLAVE, NONE)?;
    for name in [AGENT, RESOLVER] {
        let cover = folder.join(name);
        if name == AGENT || cover.exists() {
            let target = fs::read_link(cover.with_extension(TARGET))?;
            mount(Some(&cover), &target, NONE, MsFlags::MS_BIND, NONE)?;
        }
    }
    // Programs in a container write to /proc/1/fd/1, which is the container's log.
    let guards = fs::read_link(folder.join(GUARD).with_extension(TARGET))?;
    for target in [&guards, Path::new("/proc/1/fd")] {
        mount(Some("/proc/self/fd"), target, NONE, MsFlags::MS_BIND, NONE)?;
    }
    Ok(())
}

#[test]
fn only_the_first_name_server_on_loopback_is_replaced() {
    let text = |second| {
        format!(
            "# nameserver 127.0.0.9\nnameserver 10.0.0.1\nnameserver {second}\nnameserver 127.0.0.1\n"
        )
    };
    let expected = (text("192.0.0.3"), Some(Ipv4Addr::new(127, 0, 0, 11)));
    assert_eq!(resolver(&text("\t127.0.0.11 # Docker\r")), expected);
    assert_eq!(resolver("nameserver 10.0.0.1\n").1, None);
    assert!(has_only_ipv6_servers("nameserver ::1\n"));
    assert!(!has_only_ipv6_servers(&text("::1")) && !has_only_ipv6_servers(""));
}
