//! The TCP sockets under the links: connecting, socket options, and probing a peer's port.

use super::{HANDSHAKE_MAX, LinkPeer, PeerResolver, is_registered};
use crate::endpoint::Endpoint;
use std::io;
use std::time::Duration;
use synod_wire::Token;
use tokio::net::TcpStream;

/// Data that stays unacknowledged this long ends a link. Frames get no response, so a dead path would otherwise swallow
/// them for `IDLE_MAX`, twice as long as a member is trusted without a heartbeat over its link.
#[cfg(target_os = "linux")]
pub(super) const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(10);
/// A process that is exiting may close its links just before its port, so the port is probed twice.
const PROBES: usize = 2;
const PROBE_PAUSE: Duration = Duration::from_millis(25);

#[cfg_attr(not(feature = "demo"), expect(unused_variables))]
pub(super) async fn connect(to: Token, endpoint: &Endpoint) -> io::Result<TcpStream> {
    #[cfg(feature = "demo")]
    // In a partition, not even a refusal comes back.
    crate::faults::FAULTS.transit(to).await;
    let tcp = match endpoint {
        Endpoint::At(address) => TcpStream::connect(address).await?,
        Endpoint::Named { host, port } => TcpStream::connect((host.as_str(), *port)).await?,
    };
    configure(&tcp)?;
    Ok(tcp)
}

/// Disables Nagle's algorithm and exponential retransmission backoff, with which 20% loss stalls a link for seconds.
pub(super) fn configure(tcp: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        let socket = socket2::SockRef::from(tcp);
        let linear = socket.set_tcp_thin_linear_timeouts(true);
        let limited = socket.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX));
        if let Err(why) = linear.and(limited) {
            tracing::debug!(%why, "cannot set TCP retransmission options; using the kernel's defaults");
        }
    }
    tcp.set_nodelay(true)
}

/// Whether the peer's host refuses connections to its port. A gateway is not probed: it accepts for dead hosts too.
pub(super) async fn is_port_closed(peers: &dyn PeerResolver, peer: LinkPeer) -> bool {
    let endpoint = peers.endpoint(peer.token);
    let Some(endpoint @ Endpoint::At(_)) = endpoint.filter(|_| is_registered(peers, peer)) else {
        return false;
    };
    for _ in 0..PROBES {
        match tokio::time::timeout(HANDSHAKE_MAX, connect(peer.token, &endpoint)).await {
            Ok(Ok(_)) => tokio::time::sleep(PROBE_PAUSE).await,
            Ok(Err(why)) => return why.kind() == io::ErrorKind::ConnectionRefused,
            Err(_) => return false,
        }
    }
    false
}
