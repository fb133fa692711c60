//! Where an application's files are, inside guard's container. Measured files and stored volumes depend on these paths.

/// The guest agent's socket.
pub const SOCKET: &str = "/var/run/dstack.sock";
/// The guest agent's socket for clients of dstack 0.3. It reaches a service as any other path of the guest does.
pub const TAPPD_SOCKET: &str = "/var/run/tappd.sock";
/// Guard's `--dir`.
pub const DIR: &str = "/synod/data";
/// The only entry of an application's volume. A volume without it holds one program's files.
pub const ROOT: &str = "synod-application";
/// In [`ROOT`]: one folder for each protected volume.
pub const VOLUMES: &str = "volumes";
/// In [`ROOT`]: an empty file for each volume that no client can have seen yet.
pub const UNFINISHED: &str = "unfinished";
/// In [`ROOT`]: the record of the jobs that have started or succeeded.
pub const JOBS: &str = "jobs.json";
/// The outer volume for the private engine. Docker's dind image has a VOLUME there.
pub const ENGINE: &str = "/var/lib/docker";
/// The volumes that the file declares local.
pub const LOCAL: &str = "/var/lib/docker/synod/local";

/// The runner's socket for the owner's sessions.
pub const SESSIONS: &str = "/run/synod/sessions.sock";
/// An empty file for each job that the owner has asked the runner to repeat.
pub const RETRIES: &str = "/run/synod/retries";
/// Guard's socket for the services' output, in the format of RFC 5424.
pub const SYSLOG: &str = "/run/synod/syslog.sock";

/// Where guard's container has the guest path with this index.
pub fn guest(index: usize) -> String {
    format!("/synod/guest/{index}")
}

pub fn is_agent_socket(path: &str) -> bool {
    [SOCKET, "/run/dstack.sock"].contains(&path)
}

/// Whether this path of the guest has the name of a socket.
pub fn is_socket(path: &str) -> bool {
    path.ends_with(".sock") || path.ends_with(".socket")
}
