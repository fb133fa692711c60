//! Reads from the kernel's tables on which ports a container listens, and whether a published port leads to it.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;
use synod_compose::Port;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

const PROBE_POLL: Duration = Duration::from_millis(20);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Socket {
    port: u16,
    is_loopback: bool,
    /// The address of the other end. A listener has none.
    peer: Option<String>,
}

/// The TCP sockets in the network of a process. The columns are in the kernel's `proc_net_tcp.rst`.
fn sockets(process: impl std::fmt::Display) -> BTreeSet<Socket> {
    const LISTEN: &str = "0A";
    const IPV6_LOOPBACK: &str = "00000000000000000000000001000000";
    let socket = |line: &str| {
        let mut columns = line.split_whitespace().skip(1);
        let (address, port) = columns.next()?.split_once(':')?;
        let (peer, state) = (columns.next()?, columns.next()?);
        Some(Socket {
            port: u16::from_str_radix(port, 16).ok()?,
            // Each word of an address is little-endian. IPv6 may wrap an IPv4 address.
            is_loopback: address.ends_with("7F") || address == IPV6_LOOPBACK,
            peer: (state != LISTEN).then(|| peer.to_owned()),
        })
    };
    let table = |name| std::fs::read_to_string(format!("/proc/{process}/net/{name}"));
    let text = table("tcp").unwrap_or_default() + &table("tcp6").unwrap_or_default();
    text.lines().filter_map(socket).collect()
}

/// The ports on which the container of this process listens for other machines.
pub(super) fn listening(pid: u64) -> BTreeSet<u16> {
    let is_open = |it: &Socket| it.peer.is_none() && !it.is_loopback;
    let open = sockets(pid).into_iter().filter(is_open);
    open.map(|it| it.port).collect()
}

/// The ports on which anything listens in our own network, where the engine's proxies are.
pub(super) fn own_listeners() -> BTreeSet<u16> {
    let listeners = sockets("self").into_iter().filter(|it| it.peer.is_none());
    listeners.map(|it| it.port).collect()
}

/// Whether a connection to the private port arrives in the container of this process. That it is accepted proves
/// nothing, because the engine's proxy on loopback accepts before it connects.
pub(super) async fn reaches(host: Ipv4Addr, port: &Port, pid: u64) -> bool {
    let before = sockets(pid);
    let probe = async {
        let stream = TcpStream::connect((host, port.private)).await?;
        loop {
            sleep(PROBE_POLL).await;
            match stream.try_read(&mut [0]) {
                Ok(count) => return Ok(count > 0),
                Err(why) if why.kind() == std::io::ErrorKind::WouldBlock => {}
                Err(why) => return Err(why),
            }
            if sockets(pid)
                .difference(&before)
                .any(|it| it.port == port.target)
            {
                return Ok(true);
            }
        }
    };
    matches!(timeout(PROBE_TIMEOUT, probe).await, Ok(Ok(true)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::net::TcpListener;

    async fn listen(address: &str) -> (TcpListener, u16) {
        let listener = TcpListener::bind((address, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        (listener, port)
    }

    #[tokio::test]
    async fn only_listeners_for_other_machines_count() {
        let (open, private) = (listen("0.0.0.0").await, listen("127.0.0.11").await);
        let client = TcpStream::connect(("127.0.0.11", private.1)).await.unwrap();
        let found = listening(std::process::id().into());
        let ports = [open.1, private.1, client.local_addr().unwrap().port()];
        assert_eq!(ports.map(|it| found.contains(&it)), [true, false, false]);
    }

    #[tokio::test]
    async fn a_proxy_that_only_accepts_does_not_reach_the_service() {
        let (service, proxy) = (listen("127.0.0.1").await, listen("127.0.0.1").await);
        for (private, expected) in [(service.1, true), (proxy.1, false)] {
            let port = Port {
                service: "web".to_owned(),
                public: 80,
                private,
                target: service.1,
            };
            assert_eq!(
                reaches(Ipv4Addr::LOCALHOST, &port, std::process::id().into()).await,
                expected
            );
        }
    }
}
