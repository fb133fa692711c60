//! The control socket: a Unix socket with mode 0600 that serves every route without credentials. Browsers cannot open
//! it, so `Host` and `Origin` are not checked. The limits on size and time still apply.

use super::connection::{self, Served};
use super::etcd::EtcdGuard;
use super::router;
use super::slots::Slots;
use crate::http::backend::Backend;
use crate::http::routes;
use crate::http::routes::events::READERS_MAX;
use crate::http::table::Route;
use crate::observe::events::LISTENERS_HERE_MAX;
use axum::Extension;
use std::fs::{DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use synod_etcd::Etcd;
use synod_log::runtime;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;

/// Connections at one time; more wait in the kernel.
const CONNECTIONS_MAX: u32 = 16;
// a command always finds a place
const _: () = assert!(READERS_MAX + LISTENERS_HERE_MAX < CONNECTIONS_MAX as usize);
/// What `sockaddr_un` holds, its end excluded.
const PATH_LEN_MAX: usize = 107;
/// Made, filled and emptied beside the socket. The path in it is not longer than one to `control.sock`.
const STAGING_DIR: &str = ".control";
/// An answer to the question whether somebody lives at the socket.
const LIVE_MAX: Duration = Duration::from_secs(1);

/// Why there is no control socket.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the fields")]
pub enum ControlError {
    /// Another process serves it.
    #[error(
        "control socket {path} is in use by another process; stop that process, or use another --data-dir"
    )]
    Live { path: PathBuf },
    /// Not ours to replace.
    #[error(
        "cannot create control socket {path}: a file that is not a socket is in the way; move that file"
    )]
    Foreign { path: PathBuf },
    /// The kernel takes no such path.
    #[error(
        "control socket path {path} is too long ({found} bytes, at most {PATH_LEN_MAX}); use a shorter --data-dir"
    )]
    TooLong { path: PathBuf, found: usize },
    /// The file system.
    #[error(
        "cannot create control socket {path}: {why}; the data directory must be local and writable"
    )]
    Io { path: PathBuf, why: io::Error },
}

/// Serves until `until` completes or the task is aborted. The socket exists when this returns, has mode 0600 from the
/// start, and is removed at the end.
pub(crate) async fn serve_node(
    path: &Path,
    backend: Arc<dyn Backend>,
    extra: Vec<Route>,
    etcd: Option<Etcd>,
    until: impl Future<Output = ()> + Send + 'static,
) -> Result<JoinHandle<()>, ControlError> {
    let (listener, file) = open(path).await?;
    let router = router::build(&backend, &[routes::all(), extra].concat(), None);
    let served = Served {
        router: router.layer(Extension(Arc::new(Semaphore::new(READERS_MAX)))),
        etcd: etcd.map(|etcd| EtcdGuard::new(etcd, None)),
        ..Served::default()
    };
    let shutdown = async move {
        let _file = file;
        until.await;
    };
    let serving = connection::run(
        listener,
        served,
        Slots::for_control_socket(CONNECTIONS_MAX),
        shutdown,
    );
    Ok(runtime::spawn(serving))
}

/// The socket's name in the file system; goes with this value, unless another process has taken the name since.
struct SocketFile {
    path: PathBuf,
    inode: (u64, u64),
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        if inode(&self.path).is_ok_and(|found| found == self.inode) {
            // it may be gone already, with its directory
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

fn inode(path: &Path) -> io::Result<(u64, u64)> {
    std::fs::symlink_metadata(path).map(|found| (found.dev(), found.ino()))
}

async fn open(path: &Path) -> Result<(UnixListener, SocketFile), ControlError> {
    let staging = path.with_file_name(STAGING_DIR);
    let staged = staging.join("s");
    let found = path.as_os_str().len().max(staged.as_os_str().len());
    if found > PATH_LEN_MAX {
        let path = path.to_owned();
        return Err(ControlError::TooLong { path, found });
    }
    check_unused(path).await?;
    let opened = bind_private(path, &staging, &staged);
    // what is left of an attempt that failed; after one that did not it is empty
    let _ = std::fs::remove_dir_all(&staging);
    opened.map_err(|why| io_error(path, why))
}

/// Between `bind` and `chmod` a socket has the mode of the umask. So it is born where only we can go, and gets its
/// name when it is private; `rename` puts it in the place of a dead one in the same step.
fn bind_private(
    path: &Path,
    staging: &Path,
    staged: &Path,
) -> io::Result<(UnixListener, SocketFile)> {
    match std::fs::remove_dir_all(staging) {
        Err(why) if why.kind() != ErrorKind::NotFound => return Err(why),
        _ => DirBuilder::new().mode(0o700).create(staging)?,
    }
    let listener = UnixListener::bind(staged)?;
    std::fs::set_permissions(staged, Permissions::from_mode(0o600))?;
    let file = SocketFile {
        path: path.to_owned(),
        inode: inode(staged)?,
    };
    std::fs::rename(staged, path)?;
    Ok((listener, file))
}

/// Nothing there, or the socket of a dead process, which refuses connections.
async fn check_unused(path: &Path) -> Result<(), ControlError> {
    match std::fs::symlink_metadata(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => return Ok(()),
        Err(why) => return Err(io_error(path, why)),
        Ok(found) if !found.file_type().is_socket() => {
            let path = path.to_owned();
            return Err(ControlError::Foreign { path });
        }
        Ok(_) => {}
    }
    match tokio::time::timeout(LIVE_MAX, UnixStream::connect(path)).await {
        Ok(Err(why))
            if [ErrorKind::ConnectionRefused, ErrorKind::NotFound].contains(&why.kind()) =>
        {
            Ok(())
        }
        // a full queue is somebody's queue
        Ok(Err(why)) if why.kind() != ErrorKind::WouldBlock => Err(io_error(path, why)),
        Ok(_) | Err(_) => Err(ControlError::Live {
            path: path.to_owned(),
        }),
    }
}

fn io_error(path: &Path, why: io::Error) -> ControlError {
    let path = path.to_owned();
    ControlError::Io { path, why }
}
