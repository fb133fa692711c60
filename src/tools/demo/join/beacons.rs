//! Finds simulated nodes on other machines. Each node announces itself twice a second, to the multicast group and to
//! its `--peers`. It answers an announcement that was sent to it directly, so one side's `--peers` is enough.
//!
//! A beacon has the node number and, once the node is in a class, a proof that it knows the class code. The proof is
//! bound to the sender's address, and reveals nothing about the code. A beacon never makes a node join anything.

use crate::class::ClassCode;
use anyhow::Context;
use serde::{Deserialize, Serialize};
use socket2::{Domain, Socket, Type};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use synod_node::Config;
use tokio::net::UdpSocket;
use tokio::task::JoinSet;
use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(500);
/// A node is forgotten after this much silence.
const EXPIRY: Duration = Duration::from_secs(3);
const NEIGHBOURS_MAX: usize = 1_024;
const BEACON_LEN_MAX: usize = 256;
/// A node's beacons (UDP) and its copy of the chain (TCP) use its UDP port plus this.
const PORT_OFFSET: u16 = 100;

/// Where a node sends and receives beacons.
#[derive(Clone)]
pub(super) struct Addresses {
    pub own: SocketAddrV4,
    interface: Ipv4Addr,
    group: SocketAddrV4,
    peers: Vec<SocketAddrV4>,
}

impl Addresses {
    /// The addresses of a node with this configuration, on the network of `host`.
    pub(super) fn new(host: Ipv4Addr, config: &Config) -> anyhow::Result<Self> {
        let above = |address: &SocketAddrV4, offset| {
            let port = address.port().checked_add(offset);
            let port = port.with_context(|| {
                format!("Port {} is too high. Choose a lower one.", address.port())
            })?;
            anyhow::Ok(SocketAddrV4::new(*address.ip(), port))
        };
        let peers = config.peers.values().map(|peer| above(peer, PORT_OFFSET));
        Ok(Self {
            own: above(&SocketAddrV4::new(host, config.udp.port()), PORT_OFFSET)?,
            interface: Some(config.interface)
                .filter(|it| !it.is_loopback())
                .unwrap_or(host),
            group: above(&config.group, 1)?,
            peers: peers.collect::<Result<_, _>>()?,
        })
    }
}

#[derive(Clone, Serialize, Deserialize)]
struct Beacon {
    synod_node: u64,
    proof: Option<String>,
    is_reply: bool,
}

struct Shared {
    own: Beacon,
    neighbours: BTreeMap<SocketAddrV4, (Beacon, Instant)>,
}

/// Sends and receives beacons until it, and all its clones, are dropped.
#[derive(Clone)]
pub(super) struct Beacons {
    pub address: SocketAddrV4,
    pub interface: Ipv4Addr,
    shared: Arc<Mutex<Shared>>,
    _task: Arc<JoinSet<()>>,
}

impl Beacons {
    pub(super) fn start(node: u64, addresses: &Addresses) -> anyhow::Result<Self> {
        let (address, interface) = (addresses.own, addresses.interface);
        let sockets = bind(addresses).with_context(|| {
            format!(
                "cannot look for other machines from {address} (--host must be an address of this machine, and node \
                 {node} must not run here already)"
            )
        })?;
        let own = Beacon {
            synod_node: node,
            proof: None,
            is_reply: false,
        };
        let shared = Arc::new(Mutex::new(Shared {
            own,
            neighbours: BTreeMap::new(),
        }));
        let mut task = JoinSet::new();
        task.spawn(exchange(sockets, addresses.clone(), Arc::clone(&shared)));
        Ok(Self {
            address,
            interface,
            shared,
            _task: Arc::new(task),
        })
    }

    /// Sets the class that this node announces.
    pub(super) fn announce(&self, class: Option<&ClassCode>) {
        lock(&self.shared).own.proof = class.map(|class| class.proof(self.address));
    }

    /// The number and address of a node that this one could form a cluster with, other than the local cluster's.
    pub(super) fn stranger(&self) -> Option<(u64, Ipv4Addr)> {
        let shared = lock(&self.shared);
        let mut all = shared.neighbours.iter();
        let found = all
            .find(|(from, (beacon, _))| from.ip() != self.address.ip() || beacon.proof.is_some());
        found.map(|(from, (beacon, _))| (beacon.synod_node, *from.ip()))
    }

    /// The addresses of the nodes that have proved that they know this code.
    pub(super) fn classmates(&self, class: &ClassCode) -> Vec<SocketAddrV4> {
        let shared = lock(&self.shared);
        let all = shared.neighbours.iter();
        let proven = all.filter(|(from, (beacon, _))| beacon.proof == Some(class.proof(**from)));
        proven.map(|(from, _)| *from).collect()
    }
}

/// Returns the node's own socket, and the group's.
fn bind(addresses: &Addresses) -> io::Result<[UdpSocket; 2]> {
    let own = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    own.bind(&addresses.own.into())?;
    own.set_multicast_if_v4(&addresses.interface)?;
    own.set_multicast_ttl_v4(1)?;
    let group = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    group.set_reuse_address(true)?;
    group.bind(&addresses.group.into())?;
    group.join_multicast_v4(addresses.group.ip(), &addresses.interface)?;
    let register = |socket: Socket| {
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket.into())
    };
    Ok([register(own)?, register(group)?])
}

async fn exchange([own, group]: [UdpSocket; 2], addresses: Addresses, shared: Arc<Mutex<Shared>>) {
    let send = async |to: SocketAddrV4, is_reply: bool| {
        let beacon = Beacon {
            is_reply,
            ..lock(&shared).own.clone()
        };
        // A failure counts as a lost datagram. The network may be down, or block multicast.
        let _ = own
            .send_to(&serde_json::to_vec(&beacon).unwrap_or_default(), to)
            .await;
    };
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let (received, is_direct) = tokio::select! {
            received = receive(&own) => (received, true),
            received = receive(&group) => (received, false),
            _ = ticks.tick() => {
                lock(&shared).neighbours.retain(|_, (_, at)| at.elapsed() < EXPIRY);
                for to in addresses.peers.iter().chain([&addresses.group]) {
                    send(*to, false).await;
                }
                continue;
            }
        };
        let Some((from, beacon)) = received.filter(|(from, _)| *from != addresses.own) else {
            continue;
        };
        if is_direct && !beacon.is_reply {
            send(from, true).await;
        }
        let neighbours = &mut lock(&shared).neighbours;
        if neighbours.len() < NEIGHBOURS_MAX || neighbours.contains_key(&from) {
            neighbours.insert(from, (beacon, Instant::now()));
        }
    }
}

/// Returns `None` for a datagram that is not a beacon.
async fn receive(socket: &UdpSocket) -> Option<(SocketAddrV4, Beacon)> {
    let mut buffer = [0; BEACON_LEN_MAX];
    let (len, SocketAddr::V4(from)) = socket.recv_from(&mut buffer).await.ok()? else {
        return None;
    };
    Some((from, serde_json::from_slice(&buffer[..len]).ok()?))
}

fn lock(shared: &Mutex<Shared>) -> MutexGuard<'_, Shared> {
    shared.lock().unwrap_or_else(PoisonError::into_inner)
}
