//! Serves several guest agents from one process. Each has a Unix socket, and optionally a tappd socket and a TCP port.
//!
//! Anyone who can open a socket gets the keys, so sockets have mode 0600 from the start, whatever the umask. A live
//! socket is never replaced, and sockets are removed when the agents stop.

use crate::{guest::Guest, host::Mrtd, http::Surface, spec::Traits, world::World};
use rand_core::{OsRng, RngCore as _};
use std::{
    fs, io,
    net::SocketAddr,
    os::unix::fs::{DirBuilderExt, FileTypeExt, MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream, UnixListener, UnixStream},
    sync::Semaphore,
    task::JoinSet,
};

/// Limit on concurrent connections per socket. Further ones wait in the listen backlog.
const CONNECTIONS_MAX: usize = 32;
/// How long a probe of an existing socket may take.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// One agent to serve.
pub struct InstanceConfig {
    /// Path of the agent's socket. The directory must exist.
    pub socket: PathBuf,
    /// Path of an optional tappd socket, for clients of dstack 0.3.
    pub tappd: Option<PathBuf>,
    /// Optional TCP address that serves the same API as [`Self::socket`]. Port 0 picks a free port. There is no access
    /// control, so anyone who reaches the address gets the keys.
    pub http: Option<SocketAddr>,
    /// The seed that distinguishes this instance from others of the app.
    pub seed: [u8; 32],
    /// The event log form, and injected delays and failures.
    pub traits: Traits,
}

impl InstanceConfig {
    /// An agent on this socket, with default traits.
    pub fn new(socket: PathBuf, seed: [u8; 32]) -> Self {
        Self {
            socket,
            tappd: None,
            http: None,
            seed,
            traits: Traits::default(),
        }
    }
}

/// Why agents cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// Another process is listening on the socket.
    #[error("another agent is listening on {0}; stop it or choose another path")]
    Live(PathBuf),
    /// The path exists and is not a socket.
    #[error("{0} exists and is not a socket; remove it or choose another path")]
    NotASocket(PathBuf),
    /// The socket could not be created.
    #[error(
        "cannot listen on {path}: {error}; the directory must exist and belong to this user, and the path must be \
        shorter than 108 bytes"
    )]
    Io {
        /// The socket.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The TCP port could not be bound.
    #[error(
        "cannot listen on {address}: {error}; choose a free port and an address of this machine"
    )]
    Http {
        /// The address.
        address: SocketAddr,
        /// The operating system's error.
        error: io::Error,
    },
}

/// Running agents. Dropping this stops them and removes their sockets.
pub struct Running {
    tasks: JoinSet<()>,
    agents: Vec<Agent>,
}

/// One guest and its listeners.
struct Agent {
    guest: Guest,
    socket: Socket,
    tappd: Option<Socket>,
    http: Option<SocketAddr>,
}

/// The id and addresses of a running guest.
pub struct Served<'a> {
    /// The instance id, or `None` if the compose file sets `no_instance_id`.
    pub instance_id: Option<[u8; 20]>,
    /// Its socket.
    pub socket: &'a Path,
    /// Its tappd socket.
    pub tappd: Option<&'a Path>,
    /// Its TCP address, with the port that was actually bound.
    pub http: Option<SocketAddr>,
}

impl Running {
    /// Stops all agents, removes their sockets and waits for their tasks to finish.
    pub async fn stop(mut self) {
        self.agents.clear();
        self.tasks.shutdown().await;
    }

    /// The sockets being served, in the order of their configuration.
    pub fn sockets(&self) -> impl Iterator<Item = &Path> {
        self.served().map(|served| served.socket)
    }

    /// The guests being served, in the order of their configuration.
    pub fn served(&self) -> impl Iterator<Item = Served<'_>> {
        self.agents.iter().map(|agent| Served {
            instance_id: agent.guest.instance_id(),
            socket: &agent.socket.path,
            tappd: agent.tappd.as_ref().map(|socket| socket.path.as_path()),
            http: agent.http,
        })
    }
}

/// Serves one agent per configuration until the returned value is stopped or dropped.
pub async fn serve(
    world: Arc<World>,
    instances: Vec<InstanceConfig>,
) -> Result<Running, ServeError> {
    let instances = instances
        .into_iter()
        .map(|config| (config, Mrtd::default()));
    serve_with_mrtds(world, instances.collect()).await
}

/// Like [`serve`], with a choice of MRTD for each guest. It makes no difference on dstack 0.5.
pub async fn serve_with_mrtds(
    world: Arc<World>,
    instances: Vec<(InstanceConfig, Mrtd)>,
) -> Result<Running, ServeError> {
    let mut running = Running {
        tasks: JoinSet::new(),
        agents: Vec::new(),
    };
    for (config, mrtd) in instances {
        let guest = Guest::boot_with_mrtd(world.clone(), &config.seed, config.traits, mrtd);
        let (listener, socket) = bind(&config.socket).await?;
        running
            .tasks
            .spawn(accept(listener, guest.clone(), Surface::Dstack));
        let mut agent = Agent {
            guest,
            socket,
            tappd: None,
            http: None,
        };
        if let Some(path) = &config.tappd {
            let (listener, socket) = bind(path).await?;
            let accept = accept(listener, agent.guest.clone(), Surface::Tappd);
            running.tasks.spawn(accept);
            agent.tappd = Some(socket);
        }
        if let Some(address) = config.http {
            let http = |error| ServeError::Http { address, error };
            let listener = TcpListener::bind(address).await.map_err(http)?;
            agent.http = Some(listener.local_addr().map_err(http)?);
            let accept = accept(listener, agent.guest.clone(), Surface::Dstack);
            running.tasks.spawn(accept);
        }
        running.agents.push(agent);
    }
    Ok(running)
}

/// A Unix or TCP listener.
trait Listener: Send + 'static {
    type Connection: AsyncRead + AsyncWrite + Unpin + Send + 'static;
    fn next(&self) -> impl Future<Output = io::Result<Self::Connection>> + Send;
}

impl Listener for UnixListener {
    type Connection = UnixStream;

    async fn next(&self) -> io::Result<UnixStream> {
        Ok(self.accept().await?.0)
    }
}

impl Listener for TcpListener {
    type Connection = TcpStream;

    async fn next(&self) -> io::Result<TcpStream> {
        let (stream, _) = self.accept().await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }
}

async fn accept(listener: impl Listener, guest: Guest, surface: Surface) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut connections = JoinSet::new(); // dropped with this task, so no connection survives its agent
    loop {
        while connections.try_join_next().is_some() {}
        let Ok(permit) = permits.clone().acquire_owned().await else {
            return;
        };
        match listener.next().await {
            Ok(stream) => {
                let guest = guest.clone();
                connections.spawn(async move {
                    guest.converse(stream, surface).await;
                    drop(permit);
                });
            }
            // The process is probably out of file descriptors. Wait for connections to close.
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// A socket file that we created. It is removed on drop, unless another file has replaced it.
struct Socket {
    path: PathBuf,
    identity: (u64, u64),
}

impl Drop for Socket {
    fn drop(&mut self) {
        if fs::symlink_metadata(&self.path)
            .is_ok_and(|found| (found.dev(), found.ino()) == self.identity)
        {
            let _ = fs::remove_file(&self.path); // nothing to be done if the directory is gone
        }
    }
}

async fn bind(path: &Path) -> Result<(UnixListener, Socket), ServeError> {
    let io = |error| ServeError::Io {
        path: path.to_owned(),
        error,
    };
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(io(error)),
        Ok(found) if !found.file_type().is_socket() => {
            return Err(ServeError::NotASocket(path.to_owned()));
        }
        Ok(_) => replace_stale(path).await?,
    }
    bind_unseen(path).map_err(io)
}

/// Binds in a private directory, sets the mode, and then hard-links the socket to `path`. Unlike a rename, a link never
/// replaces an existing file.
fn bind_unseen(path: &Path) -> io::Result<(UnixListener, Socket)> {
    let cell = Cell::beside(path)?;
    let hidden = cell.socket();
    let listener = UnixListener::bind(&hidden)?;
    fs::set_permissions(&hidden, fs::Permissions::from_mode(0o600))?;
    let found = fs::symlink_metadata(&hidden)?;
    fs::hard_link(&hidden, path)?;
    let socket = Socket {
        path: path.to_owned(),
        identity: (found.dev(), found.ino()),
    };
    Ok((listener, socket))
}

/// A private temporary directory for creating one socket. It is removed on drop.
struct Cell(PathBuf);

impl Cell {
    /// Creates the directory next to `path`. Names are short (`.abc/s`), because socket paths have at most 107 bytes.
    fn beside(path: &Path) -> io::Result<Self> {
        const ATTEMPTS: usize = 64;
        let mut made = Err(io::ErrorKind::AlreadyExists.into());
        for _ in 0..ATTEMPTS {
            let cell = path.with_file_name(format!(".{:03x}", OsRng.next_u32() & 0xFFF));
            made = fs::DirBuilder::new().mode(0o700).create(&cell);
            match &made {
                Ok(()) => return Ok(Self(cell)),
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(_) => break,
            }
        }
        Err(made.expect_err("the one that was made was returned"))
    }

    fn socket(&self) -> PathBuf {
        self.0.join("s")
    }
}

impl Drop for Cell {
    fn drop(&mut self) {
        let _ = fs::remove_file(self.socket()); // absent if binding failed
        let _ = fs::remove_dir(&self.0);
    }
}

/// Removes a socket file if no process is listening on it.
async fn replace_stale(path: &Path) -> Result<(), ServeError> {
    match tokio::time::timeout(PROBE_TIMEOUT, UnixStream::connect(path)).await {
        Ok(Err(error)) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path)
            .map_err(|error| ServeError::Io {
                path: path.to_owned(),
                error,
            }),
        Ok(Err(error)) => Err(ServeError::Io {
            path: path.to_owned(),
            error,
        }),
        Ok(Ok(_)) | Err(_) => Err(ServeError::Live(path.to_owned())),
    }
}
