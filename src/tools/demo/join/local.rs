//! The cluster that plain `synod node N` commands form on one machine when no devnet runs.
//!
//! The nodes share a directory with the simulator's seed and the chain's journal. One of them serves the chain. When its
//! process ends, another replays the journal and serves it on the same port, so no process outlives the last node.
//! File locks coordinate them, because the kernel releases those however a process ends:
//!
//! - `start.lock` is held while a node starts, so that only one creates the files and deploys the contracts.
//! - `running.lock` is shared by all running nodes. The chain's port may change only while there is none.
//! - `chain.lock` is held by the node that serves the chain.

use super::cluster::Cluster;
use crate::simulation::{self, Deployment, OWNERS, Simulated, datadir, variables};
use anyhow::Context;
use std::fs::{File, TryLockError};
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_command::progress::Progress;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

const DIRECTORY: &str = "local";
const PORT_FILE: &str = "rpc-port";
/// The first one is the default of the owners' commands.
const RPC_PORTS: Range<u16> = 8545..8645;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(2);
const EXIT_TIMEOUT: Duration = Duration::from_secs(30);
const CHAIN_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) fn is_running() -> bool {
    let file = datadir::data_home()
        .and_then(|home| Ok(File::open(home.join(DIRECTORY).join("chain.lock"))?));
    file.is_ok_and(|file| matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)))
}

/// Joins the local cluster, or creates it. While the result lives, this process serves the chain if no other does.
pub(super) async fn join(node: u64, progress: Progress) -> anyhow::Result<Cluster> {
    let dir = directory()?;
    let number = datadir::lock_file(&dir, &format!("node{node}.lock"))?;
    anyhow::ensure!(
        try_lock(&number)?,
        "Node {node} is already running on this machine. Use another number from 1 to {OWNERS}."
    );
    // After its terminal is closed, a node takes a moment to stop. If the lock stays taken, the new node reports that.
    progress.say("waiting for the node's last run to end");
    drop(timeout(EXIT_TIMEOUT, lock(&dir, &format!("node{node}/lock"))).await);
    progress.say("waiting for another node to start");
    let _starting = lock(&dir, "start.lock").await?;
    progress.say("starting the chain");
    let opened = async {
        let running = datadir::lock_file(&dir, "running.lock")?;
        let port = port(&dir, &running)?;
        running.lock_shared()?;
        let mut tasks = JoinSet::new();
        tasks.spawn(serve_chain(dir.clone(), port, [number, running]));
        let deadline = Instant::now() + CHAIN_TIMEOUT;
        loop {
            match open(&dir, port, node, &progress).await {
                Err(why) if is_transient(&why) && Instant::now() < deadline => {
                    sleep(RETRY_INTERVAL).await
                }
                opened => return anyhow::Ok(Cluster { tasks, ..opened? }),
            }
        }
    };
    opened.await.with_context(|| {
        format!(
            "cannot open the local cluster (to start a new one, stop its nodes and delete {})",
            dir.display()
        )
    })
}

fn directory() -> anyhow::Result<PathBuf> {
    let home = datadir::data_home().ok();
    let dir =
        home.context("A simulated cluster needs a place for its data. Set HOME or XDG_DATA_HOME.")?;
    let dir = dir.join(DIRECTORY);
    datadir::private_dir(&dir)?;
    Ok(dir)
}

/// A free port for another chain, and a lock to hold until it is bound. The local cluster's port is free while its chain
/// moves, but its nodes would take any chain there for their own.
pub(super) async fn reserve_other_port() -> anyhow::Result<(u16, File)> {
    let dir = directory()?;
    let starting = lock(&dir, "start.lock").await?;
    let in_use = port_in_use(&dir, &datadir::lock_file(&dir, "running.lock")?)?;
    Ok((free_port(in_use)?, starting))
}

/// True while the chain starts, or moves to another node.
fn is_transient(why: &anyhow::Error) -> bool {
    let kind = why.downcast_ref().map(std::io::Error::kind);
    kind == Some(std::io::ErrorKind::ConnectionRefused) || simulation::is_chain_away(why)
}

async fn open(dir: &Path, port: u16, node: u64, progress: &Progress) -> anyhow::Result<Cluster> {
    TcpStream::connect((Ipv4Addr::LOCALHOST, port))
        .await
        .context("its chain is not running")?;
    let seed_file = dir.join("simulator.seed");
    let host = datadir::host_version(&seed_file, None)?;
    let seed = datadir::secret(&seed_file)?;
    let simulated = Simulated::new(&seed, host)?;
    let wanted = Deployment {
        authority: simulated.authority,
        founders: 1,
        option: "--founders",
        tokens: OWNERS,
    };
    let rpc = format!("http://127.0.0.1:{port}");
    let chain = simulation::contract(&dir.join("contract"), &rpc, &wanted, progress).await?;
    let anchor = simulation::anchor_contract(dir, &chain).await?;
    let banner = format!(
        "cluster     on this machine only; add nodes with `synod node N` (for several machines, enter: join new)\n\
         kept in     {} (to start over, stop all nodes and delete it)\n{}\ncontract    {}",
        dir.display(),
        simulation::chain_shown(&rpc, None),
        chain.domain().contract
    );
    Ok(Cluster {
        seed,
        simulated,
        chain,
        flags: vec![("rpc", rpc), ("anchor-contract", anchor.to_string())],
        dir: dir.join(format!("node{node}")),
        banner,
        tasks: JoinSet::new(),
    })
}

/// The port that the running nodes use, or a free one if there are none.
fn port(dir: &Path, running: &File) -> anyhow::Result<u16> {
    if let Some(port) = port_in_use(dir, running)? {
        return Ok(port);
    }
    let port = free_port(None)?;
    std::fs::write(dir.join(PORT_FILE), port.to_string())?;
    Ok(port)
}

fn port_in_use(dir: &Path, running: &File) -> anyhow::Result<Option<u16>> {
    if try_lock(running)? {
        running.unlock()?;
        return Ok(None);
    }
    Ok(Some(
        std::fs::read_to_string(dir.join(PORT_FILE))?
            .trim()
            .parse()?,
    ))
}

fn free_port(except: Option<u16>) -> anyhow::Result<u16> {
    let is_free = |port: &u16| {
        Some(*port) != except && TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok()
    };
    RPC_PORTS
        .into_iter()
        .find(is_free)
        .context("no port is free for the chain")
}

/// Runs, and holds `_locks`, until it is aborted.
async fn serve_chain(dir: PathBuf, port: u16, _locks: [File; 2]) {
    let mut pause = RETRY_INTERVAL;
    loop {
        let serve = async {
            let lock = lock(&dir, "chain.lock").await?;
            anyhow::Ok((lock, simulation::chain(&dir, port, None).await?))
        };
        let why = match serve.await {
            Ok(_serving) => return std::future::pending().await,
            Err(why) => why,
        };
        // A process that exits can release the lock just before the port, so only a lasting failure is reported.
        if pause < RETRY_INTERVAL_MAX && 2 * pause >= RETRY_INTERVAL_MAX {
            variables::warn(&format!("cannot serve the chain, still trying: {why:#}"));
        }
        sleep(pause).await;
        pause = RETRY_INTERVAL_MAX.min(2 * pause);
    }
}

/// It polls, because Ctrl-C could not cancel a blocking call.
async fn lock(dir: &Path, name: &str) -> anyhow::Result<File> {
    let file = datadir::lock_file(dir, name)?;
    while !try_lock(&file)? {
        sleep(RETRY_INTERVAL).await;
    }
    Ok(file)
}

fn try_lock(file: &File) -> anyhow::Result<bool> {
    match file.try_lock() {
        Ok(()) => Ok(true),
        Err(TryLockError::WouldBlock) => Ok(false),
        Err(TryLockError::Error(why)) => {
            Err(why).context("cannot lock a file of the local cluster")
        }
    }
}
