//! Checks this machine's ports, multicast, disk and memory.

use crate::operate::findings::Finding;
use std::net::{SocketAddr, SocketAddrV4, TcpListener, UdpSocket};
use std::time::Duration;
use synod_net::paths::Transport;
use synod_net::udp::{Udp, UdpSettings};
use synod_node::clock::wall_seconds;
use synod_node::sizing::{self, Quotas};
use synod_node::{Config, datadir};

const PORTS: &str = "ports";
const MULTICAST: &str = "multicast";
const DISK: &str = "disk";
const MEMORY: &str = "memory";
/// A datagram to oneself takes microseconds.
const ECHO_MAX: Duration = Duration::from_secs(1);

pub(super) fn ports(config: &Config, running: bool) -> Finding {
    if running {
        return Finding::good(PORTS, "in use by this node");
    }
    let (link, frames) = (SocketAddr::from(config.link), SocketAddr::from(config.udp));
    // all at the same time, as a start takes them
    let (http, links) = (TcpListener::bind(config.http), TcpListener::bind(link));
    let udp = match config.transport {
        Transport::Auto | Transport::Udp => UdpSocket::bind(frames).err(),
        Transport::Link => None,
    };
    let taken = [
        ("--http-port", config.http, http.err()),
        ("--link-port", link, links.err()),
        ("--udp-port", frames, udp),
    ];
    let taken = taken.into_iter().filter_map(|(option, address, why)| {
        let why = why?;
        Some(format!("{option}: cannot bind {address}: {why}"))
    });
    let taken: Vec<String> = taken.collect();
    if taken.is_empty() {
        return Finding::good(
            PORTS,
            format!("{}, {link} and {frames} are free", config.http),
        );
    }
    let remedy =
        "Stop the process that uses the port (`ss -lntup` shows it), or choose another port.";
    Finding::bad(PORTS, taken.join("; "), remedy)
}

/// What goes to the group comes back to this machine too, if it goes anywhere.
pub(super) async fn multicast(config: &Config) -> Finding {
    if config.transport == Transport::Link {
        return Finding::unseen(MULTICAST, "skipped: not used with --transport link");
    }
    let settings = UdpSettings {
        group: config.group,
        interface: config.interface,
        // the node's own port may be in use, by itself
        unicast: SocketAddrV4::new(*config.udp.ip(), 0),
    };
    // no frame: members count and forget it
    let probe = format!("synod doctor {} {}", std::process::id(), wall_seconds());
    let echo = async {
        let udp = Udp::bind(settings).map_err(|why| why.to_string())?;
        let mut heard = udp.receive();
        udp.send_all(probe.as_bytes()).await;
        while let Some(datagram) = heard.recv().await {
            if datagram.bytes == probe.as_bytes() {
                return Ok(());
            }
        }
        Err("the sockets were closed".to_owned())
    };
    let (group, interface) = (config.group, config.interface);
    let found = match tokio::time::timeout(ECHO_MAX, echo).await {
        Ok(Ok(())) => {
            let detail = format!("a test datagram to {group} on {interface} was received");
            return Finding::good(MULTICAST, detail);
        }
        Ok(Err(why)) => why,
        Err(_) => format!("timed out after {ECHO_MAX:?}"),
    };
    let detail = format!("a test datagram to {group} on {interface} was not received: {found}");
    let remedy = "Set --interface to a local interface that supports multicast. On a network without multicast, list \
                  the members with --peers, or use --transport link.";
    Finding::bad(MULTICAST, detail, remedy)
}

/// Too little memory is a warning, because the node starts and refuses puts in time.
pub(super) fn memory(quotas: Quotas) -> Finding {
    let bytes = sizing::memory_bytes();
    match quotas.check_memory(bytes) {
        Ok(()) => Finding::good(
            MEMORY,
            format!("{} MiB is enough for {quotas}", bytes >> 20),
        ),
        Err(why) => {
            let (remedy, mib) = (why.remedy(), sizing::capacity_bytes(bytes) >> 20);
            let remedy = format!("{remedy}. Until then, the cluster stores at most {mib} MiB.");
            Finding::warning(MEMORY, why.problem(), &remedy)
        }
    }
}

pub(super) fn disk(config: &Config, quotas: Quotas) -> Finding {
    match datadir::examine(&config.data_dir, config.cluster(), config.token) {
        Ok(()) => {
            if let Some(Err(why)) =
                sizing::disk_bytes(&config.data_dir).map(|bytes| quotas.check_disk(bytes))
            {
                return Finding::warning(DISK, why.problem(), &format!("{}.", why.remedy()));
            }
            let dir = config.data_dir.display();
            Finding::good(DISK, format!("{dir} is writable"))
        }
        Err(why) if why.is_full() => {
            let remedy = "Free some disk space. A running node then resumes by itself (docs/cluster/operate.md).";
            Finding::bad(DISK, why, remedy)
        }
        Err(why) => {
            let remedy = "Set --data-dir to a writable directory that no other node uses.";
            Finding::bad(DISK, why, remedy)
        }
    }
}
