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
use tokio::time::{Instant, sleep, timeout};

const DIRECTORY: &str = "local";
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

/// Joins the local cluster, or creates it. From now on this process serves the chain whenever no other does.
pub(super) async fn join(node: u64, progress: Progress) -> anyhow::Result<Cluster> {
    let dir = datadir::data_home()
        .ok()
        .context("A local cluster needs a place for its data. Set HOME or XDG_DATA_HOME.")?;
    let dir = dir.join(DIRECTORY);
    datadir::private_dir(&dir)?;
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
        let port = port(&dir.join("rpc-port"), &running)?;
        running.lock_shared()?;
        tokio::spawn(serve_chain(dir.clone(), port, [number, running]));
        let deadline = Instant::now() + CHAIN_TIMEOUT;
        loop {
            match open(&dir, port, node, &progress).await {
                Err(why) if is_transient(&why) && Instant::now() < deadline => {
                    sleep(RETRY_INTERVAL).await
                }
                opened => return opened,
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
        "cluster     on this machine only; add nodes with `synod node N` (for several machines: synod devnet --lan)\n\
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
    })
}

/// The port that the running nodes use, or a free one if there are none.
fn port(path: &Path, running: &File) -> anyhow::Result<u16> {
    if !try_lock(running)? {
        return Ok(std::fs::read_to_string(path)?.trim().parse()?);
    }
    running.unlock()?;
    let is_free = |port: &u16| TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
    let port = RPC_PORTS
        .into_iter()
        .find(is_free)
        .context("no port is free for its chain")?;
    std::fs::write(path, port.to_string())?;
    Ok(port)
}

/// Runs, and holds `_locks`, until the process ends.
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
