//! A development chain: revm behind JSON-RPC on a loopback port. For a class on several machines, it can also listen on
//! one LAN address that requires a key (see `door`).
//!
//! The EVM is real, but there is NO CONSENSUS among distrusting parties. One process controls the chain, or several
//! that trust each other (see `replica`). The ten funded keys are public, and only a journal is persisted. Use it for
//! development, classrooms and tests, never with real money.
//!
//! Each transaction gets its own block. A request for the latest block mines an empty one if the latest is from an
//! earlier second. There is no mining interval, mempool, tracing or subscription support.

mod accounts;
mod ask;
mod block;
mod client;
mod door;
mod evm;
mod http;
mod journal;
mod ledger;
mod replica;
mod rpc;
mod state;

pub use accounts::{DEV_ADDRESSES, DEV_KEYS};
pub use door::{Door, door_path};
pub use journal::JournalError;
pub use replica::{JoinError, Replica, ReplicaSettings};

use http::{Behind, Reach, Shared};
use ledger::Ledger;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::net::TcpListener;
use tokio::task::{JoinHandle, spawn_blocking};

/// The chain id that development tools expect.
pub const DEV_CHAIN_ID: u64 = 31_337;

/// Configuration of the chain.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The loopback address to listen on. Port 0 picks a free port.
    pub bind: SocketAddr,
    /// Path of the journal. With `None`, the chain exists only in memory.
    pub journal: Option<PathBuf>,
    /// CHAINID, usually [`DEV_CHAIN_ID`].
    pub chain_id: u64,
}

/// Why the chain cannot be served.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The address is not a loopback address, which is unsafe because the account keys are public.
    #[error(
        "the development chain cannot use {found}: its keys are public, so it needs a loopback address; use 127.0.0.1"
    )]
    NotLoopback {
        /// The requested address.
        found: SocketAddr,
    },
    /// The LAN address is unspecified, multicast or localhost.
    #[error(
        "cannot open the development chain to the LAN on {found}; give the address at which other machines reach this one"
    )]
    NotNamed {
        /// The requested address.
        found: SocketAddr,
    },
    /// `Running::open` has already been called.
    #[error("the LAN listener is already open; this is a bug, please report it")]
    OpenAlready,
    /// The address could not be bound, usually because the port is in use.
    #[error("cannot listen on {address}: {why}; stop the program that has port {port} or choose another port", port = address.port())]
    Listen {
        /// The requested address.
        address: SocketAddr,
        /// The operating system's error.
        why: io::Error,
    },
    /// The journal could not be opened or replayed.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// A replica's files could not be opened.
    #[error(transparent)]
    Replica(io::Error),
    /// Replaying the journal panicked.
    #[error("development chain: replaying the journal panicked; this is a bug, please report it")]
    Replay,
}

/// A running chain. Dropping it stops it at once. [`Running::stop`] also waits until the journal is released.
pub struct Running {
    address: SocketAddr,
    shared: Arc<Shared>,
    accepting: JoinHandle<()>,
    admitting: Option<JoinHandle<()>>,
}

/// Starts the chain. It accepts requests once this returns.
pub async fn serve(settings: Settings) -> Result<Running, ServeError> {
    let Settings {
        bind,
        journal,
        chain_id,
    } = settings;
    if !bind.ip().is_loopback() {
        return Err(ServeError::NotLoopback { found: bind });
    }
    let (listener, address) = listen(bind).await?;
    let ledger = spawn_blocking(move || Ledger::open(chain_id, journal.as_deref(), ledger::now()))
        .await
        .map_err(|_| ServeError::Replay)??;
    tracing::info!(
        "development chain on {address}: chain id {chain_id}, block {}; for development only (NO CONSENSUS, well-known keys)",
        ledger.head().number
    );
    Ok(run(
        listener,
        address,
        Behind::Own(Box::new(Mutex::new(ledger))),
    ))
}

/// Starts one replica of a chain that several machines keep. The others reach it once [`Running::open`] has been called
/// with the address in `settings`.
pub async fn serve_replica(
    bind: SocketAddr,
    settings: ReplicaSettings,
) -> Result<(Running, Arc<Replica>), ServeError> {
    if !bind.ip().is_loopback() {
        return Err(ServeError::NotLoopback { found: bind });
    }
    let (listener, address) = listen(bind).await?;
    let opened = spawn_blocking(|| Replica::open(settings)).await;
    let replica = Arc::new(
        opened
            .map_err(|_| ServeError::Replay)?
            .map_err(ServeError::Replica)?,
    );
    let running = run(listener, address, Behind::Replica(Arc::clone(&replica)));
    Ok((running, replica))
}

/// Starts a proxy with the same access control in front of another local development chain, such as anvil. That chain
/// handles execution and persistence.
pub async fn stand_before(chain: SocketAddr, bind: SocketAddr) -> Result<Running, ServeError> {
    for address in [chain, bind] {
        if !address.ip().is_loopback() {
            return Err(ServeError::NotLoopback { found: address });
        }
    }
    let (listener, address) = listen(bind).await?;
    tracing::info!("forwarding {address} to the development chain at {chain}");
    Ok(run(listener, address, Behind::Another(chain)))
}

fn run(listener: TcpListener, address: SocketAddr, behind: Behind) -> Running {
    let shared = Arc::new(Shared::new(behind));
    let accepting = tokio::spawn(http::accept(listener, Arc::clone(&shared), Reach::Loopback));
    Running {
        address,
        shared,
        accepting,
        admitting: None,
    }
}

async fn listen(bind: SocketAddr) -> Result<(TcpListener, SocketAddr), ServeError> {
    let failed = |why| ServeError::Listen { address: bind, why };
    let listener = TcpListener::bind(bind).await.map_err(failed)?;
    let address = listener.local_addr().map_err(failed)?;
    Ok((listener, address))
}

impl Running {
    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Starts serving `GET /world` on loopback. If `lan` is given, also listens there for requests that carry the key.
    /// See `door` for the threat model. A second call fails.
    pub async fn open(&mut self, door: Door, lan: Option<SocketAddr>) -> Result<(), ServeError> {
        let listener = match lan {
            Some(bind) => {
                let ip = bind.ip();
                // Other loopback addresses, such as 127.0.0.2, are allowed so that tests can simulate a LAN.
                let everywhere =
                    ip == IpAddr::V4(Ipv4Addr::LOCALHOST) || ip == IpAddr::V6(Ipv6Addr::LOCALHOST);
                if ip.is_unspecified() || ip.is_multicast() || everywhere {
                    return Err(ServeError::NotNamed { found: bind });
                }
                Some(listen(bind).await?)
            }
            None => None,
        };
        self.shared
            .door
            .set(door)
            .map_err(|_| ServeError::OpenAlready)?;
        if let Some((listener, address)) = listener {
            tracing::info!("development chain on {address}: open to clients with the class code");
            let shared = Arc::clone(&self.shared);
            self.admitting = Some(tokio::spawn(http::accept(listener, shared, Reach::Lan)));
        }
        Ok(())
    }

    /// Closes all connections, finishes the block in progress, and releases the port and the journal.
    pub async fn stop(mut self) {
        self.accepting.abort();
        let _ = (&mut self.accepting).await;
        if let Some(mut admitting) = self.admitting.take() {
            admitting.abort();
            let _ = (&mut admitting).await;
        }
        let shared = Arc::clone(&self.shared);
        let closed = spawn_blocking(move || match &shared.behind {
            Behind::Own(ledger) => ledger
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .close(),
            Behind::Replica(replica) => replica.close(),
            Behind::Another(_) => {}
        })
        .await;
        if closed.is_err() {
            tracing::error!("development chain: closing the journal panicked; this is a bug");
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.accepting.abort();
        if let Some(admitting) = &self.admitting {
            admitting.abort();
        }
    }
}
