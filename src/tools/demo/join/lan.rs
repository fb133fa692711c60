//! The cluster that `synod node N` commands form on several machines, once people have given them one class code.
//!
//! The node at which somebody creates the code deploys the contracts. Every node keeps a replica of the development
//! chain, and serves it on loopback. Each class has its own directory, so joining one never changes another's data.

use super::beacons::Beacons;
use super::cluster::{self, Cluster};
use super::endpoint::Endpoint;
use super::local;
use crate::class::ClassCode;
use crate::prompt::say;
use crate::simulation::description::Description;
use crate::simulation::{self, Deployment, OWNERS, Simulated, datadir};
use anyhow::{Context, bail};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use synod_chain::Chain;
use synod_command::progress::Progress;
use synod_devchain::{Door, JoinError, Replica, ReplicaSettings, door_path};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const DIRECTORY: &str = "classes";
/// The file with the chain's contracts and simulator, as `GET /world` returns them.
const DESCRIPTION: &str = "world.json";
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Several beacons arrive within this time, so a longer wait needs an explanation.
const DISCOVERY_TIME: Duration = Duration::from_secs(3);

/// The class that a node is about to run in.
pub(super) enum Class {
    New(Arc<ClassCode>),
    Existing(Arc<ClassCode>),
}

/// The code of the class in which this node last ran, unless it has left that class.
pub(super) fn remembered(node: u64) -> anyhow::Result<Option<ClassCode>> {
    match memo(node) {
        Ok(path) if path.exists() => datadir::class(&path, None).map(Some),
        _ => Ok(None),
    }
}

/// Makes this node start in the local cluster again. The class's data stays, and so does its code.
pub(super) fn forget(node: u64) -> anyhow::Result<()> {
    let path = memo(node)?;
    match path.exists() {
        true => {
            std::fs::remove_file(&path).with_context(|| format!("cannot delete {}", path.display()))
        }
        false => Ok(()),
    }
}

fn memo(node: u64) -> anyhow::Result<PathBuf> {
    Ok(datadir::data_home()?
        .join(DIRECTORY)
        .join(format!("node{node}")))
}

/// The directories of the node's data and of its replica of the chain.
fn directories(class: &ClassCode, node: u64) -> anyhow::Result<[PathBuf; 2]> {
    let dir = datadir::data_home()?.join(DIRECTORY).join(class.name());
    Ok(["node", "chain"].map(|name| dir.join(format!("{name}{node}"))))
}

/// Fails unless this node has run in the class, or hears one of its nodes. A mistyped code then changes nothing.
pub(super) async fn check_code(
    class: &ClassCode,
    node: u64,
    beacons: &Beacons,
) -> anyhow::Result<()> {
    let [_, chain_dir] = directories(class, node)?;
    let started = Instant::now();
    while !chain_dir.join(DESCRIPTION).exists() && beacons.classmates(class).is_empty() {
        anyhow::ensure!(
            started.elapsed() < DISCOVERY_TIME,
            "No node with this class code was found. Check the code. If the network blocks multicast, restart with \
             --peers, such as --peers 1:192.168.1.10."
        );
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Creates or joins the class's cluster. It waits until a majority of the class's nodes runs.
pub(super) async fn join(
    node: u64,
    class: &Class,
    beacons: &Beacons,
    progress: Progress,
) -> anyhow::Result<Cluster> {
    let (Class::New(code) | Class::Existing(code)) = class;
    let [dir, chain_dir] = directories(code, node)?;
    progress.say("looking for the other machines");
    let known = match class {
        Class::New(_) => None,
        Class::Existing(_) => Some(description(&chain_dir, code, beacons).await?),
    };
    datadir::private_dir(&chain_dir)?;
    let lock = datadir::lock(&chain_dir, "lock")?;
    datadir::write(&chain_dir.join("class"), code.words().as_bytes())?;
    let settings = ReplicaSettings {
        dir: chain_dir.clone(),
        node,
        address: beacons.address.into(),
        key_path: door_path(&code.door_key()),
    };
    let (port, reservation) = local::reserve_other_port().await?;
    let served = synod_devchain::serve_replica((Ipv4Addr::LOCALHOST, port).into(), settings).await;
    let (mut server, replica) =
        served.with_context(|| format!("cannot open the chain in {}", chain_dir.display()))?;
    drop(reservation);
    let rpc = format!("http://{}", server.address());
    let info = match known {
        Some(info) => info,
        None => deploy(&chain_dir, code, &replica, &rpc, &progress).await?,
    };
    let simulated = cluster::simulator(&info, code)?;
    let world = info.to_json();
    datadir::write(&chain_dir.join(DESCRIPTION), world.as_bytes())?;
    server
        .open(
            Door::new(code.door_key(), world),
            Some(beacons.address.into()),
        )
        .await?;
    beacons.announce(Some(code));
    let mut tasks = JoinSet::new();
    let discovery = pass_on_classmates(beacons.clone(), Arc::clone(code), Arc::clone(&replica));
    tasks.spawn(async move {
        let _held = (server, lock);
        discovery.await;
    });
    let chain = become_member(node, &replica, &rpc, &info).await?;
    datadir::write(&memo(node)?, code.words().as_bytes())?;
    let banner = format!(
        "cluster     on this network (not encrypted), with the class code {}\n{}\ncontract    {}",
        code.words(),
        simulation::chain_banner(&rpc, "embedded revm, copied to each machine"),
        info.contract
    );
    let anchor = info
        .anchor_contract
        .map(|it| ("anchor-contract", it.to_string()));
    Ok(Cluster {
        seed: code.world_seed(),
        simulated,
        chain,
        flags: [("rpc", rpc)].into_iter().chain(anchor).collect(),
        dir,
        banner,
        tasks,
    })
}

async fn deploy(
    dir: &Path,
    code: &ClassCode,
    replica: &Arc<Replica>,
    rpc: &str,
    progress: &Progress,
) -> anyhow::Result<Description> {
    replica
        .bootstrap()
        .await
        .context("cannot create the chain")?;
    let host = datadir::host_version(&dir.join(DESCRIPTION), None)?;
    let authority = Simulated::new(&code.world_seed(), host)?.authority;
    let wanted = Deployment {
        authority,
        founders: 1,
        option: "--founders",
        tokens: OWNERS,
    };
    let chain = simulation::contract(&dir.join("contract"), rpc, &wanted, progress).await?;
    Ok(Description {
        contract: chain.domain().contract,
        anchor_contract: Some(simulation::anchor_contract(dir, &chain).await?),
        kms_root: authority.kms_root,
        founders: wanted.founders,
        host,
    })
}

/// Reads the class's description from this machine, or waits for a node that serves it.
async fn description(
    dir: &Path,
    code: &ClassCode,
    beacons: &Beacons,
) -> anyhow::Result<Description> {
    let path = dir.join(DESCRIPTION);
    if path.exists() {
        let read = || Description::from_json(&serde_json::from_slice(&std::fs::read(&path)?)?);
        return read().with_context(|| format!("{} is damaged. Delete it", path.display()));
    }
    let mut wait = Wait::start();
    loop {
        let mut why = "Waiting for a node with this class code. Check the code, or pass --peers if the network blocks \
                       multicast."
            .to_owned();
        for address in beacons.classmates(code) {
            match Endpoint::at(address).info(&code.door_key()).await {
                Ok(info) => return Ok(info),
                Err(_) => {
                    why = format!("Waiting for TCP port {address}. Check that machine's firewall.")
                }
            }
        }
        wait.pause(&why).await;
    }
}

async fn pass_on_classmates(beacons: Beacons, code: Arc<ClassCode>, replica: Arc<Replica>) {
    loop {
        let classmates = beacons.classmates(&code).into_iter().map(SocketAddr::V4);
        replica.set_discovered(classmates.collect());
        sleep(RETRY_INTERVAL).await;
    }
}

async fn become_member(
    node: u64,
    replica: &Arc<Replica>,
    rpc: &str,
    info: &Description,
) -> anyhow::Result<Chain> {
    let mut wait = Wait::start();
    loop {
        match replica.join().await {
            Ok(()) => match simulation::connect(rpc, info.contract).await {
                Err(why) if simulation::is_chain_away(&why) => {}
                connected => return connected,
            },
            Err(JoinError::NumberInUse(address)) => bail!(
                "Node {node} of this class is already running on {}. Use another number from 1 to {OWNERS}.",
                address.ip()
            ),
            Err(JoinError::Unavailable(why)) => tracing::debug!("{why}"),
        }
        let why = format!(
            "Waiting for a majority of this class's nodes. Start them, and check that no firewall blocks them. To run \
             on this machine only, press Ctrl-C and run: synod node {node} --class none"
        );
        wait.pause(&why).await;
    }
}

/// Pauses between attempts, and says once why the wait is long.
struct Wait {
    explain_at: Option<Instant>,
}

impl Wait {
    fn start() -> Self {
        Self {
            explain_at: Some(Instant::now() + DISCOVERY_TIME),
        }
    }

    async fn pause(&mut self, why: &str) {
        if self
            .explain_at
            .take_if(|at| *at <= Instant::now())
            .is_some()
        {
            say(why);
        }
        sleep(RETRY_INTERVAL).await;
    }
}
