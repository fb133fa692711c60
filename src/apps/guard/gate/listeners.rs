//! Opens each TCP port on which a single program listens, at the same address in guard's network.

use super::barrier::Barrier;
use super::link::{CLIENTS, PROGRAM};
use super::namespace::Namespace;
use crate::relay::{ACCEPT_PAUSE, CONNECTIONS_MAX};
use nix::sys::socket::{setsockopt, sockopt::IpBindAddressNoPort};
use rustix::net::{self, AddressFamily, SocketFlags, SocketType, sockopt};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Seek};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Once};
use std::time::Duration;
use synod_command::runtime::spawn;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(100);
const LISTENING: &str = "0A";
/// The kernel lowers it to its own limit.
const BACKLOG: i32 = 4096;

/// The kernel's lists of TCP sockets. An open file keeps showing the namespace in which it was opened.
pub(super) struct Tables(Vec<File>);

impl Tables {
    pub(super) fn open() -> io::Result<Self> {
        let mut files = vec![File::open("/proc/thread-self/net/tcp")?];
        // A kernel may lack IPv6.
        files.extend(File::open("/proc/thread-self/net/tcp6"));
        Ok(Self(files))
    }

    /// The program's listeners on all addresses or on loopback. Guard's own are on neither.
    fn listeners(&self) -> io::Result<BTreeSet<SocketAddr>> {
        let mut found = BTreeSet::new();
        for mut file in &self.0 {
            file.rewind()?;
            // Listeners come first.
            let rows = BufReader::new(file).lines().skip(1);
            found.extend(rows.map_while(|row| listener(&row.ok()?)));
        }
        found.retain(|it| it.ip().is_unspecified() || it.ip().is_loopback());
        Ok(found)
    }
}

/// Reads a row of proc_net(5). An address has words of 32 bits, in the processor's byte order.
fn listener(row: &str) -> Option<SocketAddr> {
    let mut columns = row.split_whitespace();
    let (ip, port) = columns.nth(1)?.split_once(':')?;
    columns.nth(1).filter(|state| *state == LISTENING)?;
    let bytes = hex::decode(ip).ok()?;
    let words = bytes.as_chunks().0.iter();
    let bytes = Vec::from_iter(words.flat_map(|it| u32::from_be_bytes(*it).to_ne_bytes()));
    let ip = match <[u8; 4]>::try_from(&bytes[..]) {
        Ok(short) => IpAddr::from(short),
        Err(_) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

pub(super) async fn mirror(tables: Tables, namespace: Arc<Namespace>, barrier: Arc<Barrier>) {
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    // Dropping a task closes its port. The connections go on.
    let (mut open, mut failed) = (BTreeMap::<SocketAddr, JoinSet<()>>::new(), BTreeSet::new());
    loop {
        sleep(POLL).await;
        let Ok(wanted) = tables.listeners() else {
            continue;
        };
        // That a port opens or closes is output too.
        if wanted.iter().eq(open.keys()) || barrier.settle().await.is_err() {
            continue;
        }
        open.retain(|address, _| wanted.contains(address));
        failed.retain(|address| wanted.contains(address));
        for address in wanted.iter().copied() {
            if open.contains_key(&address) {
                continue;
            }
            let has_own_ipv4 = wanted.contains(&(Ipv4Addr::UNSPECIFIED, address.port()).into());
            match listen(address, has_own_ipv4) {
                Ok(listener) => {
                    let (namespace, barrier) = (Arc::clone(&namespace), Arc::clone(&barrier));
                    let task = accept(
                        listener,
                        inside(address),
                        namespace,
                        barrier,
                        Arc::clone(&slots),
                    );
                    open.entry(address).or_default().spawn(task);
                }
                Err(why) if failed.insert(address) => tracing::warn!(
                    "the program listens on {address}, but guard cannot: {why}. Retrying"
                ),
                Err(_) => {}
            }
        }
    }
}

fn listen(address: SocketAddr, has_own_ipv4: bool) -> io::Result<TcpListener> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = net::socket_with(family, SocketType::STREAM, flags, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    if address.ip() == Ipv6Addr::UNSPECIFIED {
        sockopt::set_ipv6_v6only(&socket, has_own_ipv4)?;
    }
    net::bind(&socket, &address)?;
    net::listen(&socket, BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// Where guard reaches a listener. Programs trust clients on loopback, so a public port's clients do not come from there.
fn inside(address: SocketAddr) -> SocketAddr {
    match address.ip().is_unspecified() {
        true => (PROGRAM, address.port()).into(),
        false => address,
    }
}

async fn accept(
    listener: TcpListener,
    inside: SocketAddr,
    namespace: Arc<Namespace>,
    barrier: Arc<Barrier>,
    slots: Arc<Semaphore>,
) {
    // The kernel's list does not show IPV6_V6ONLY, so only a refusal reveals it.
    let is_ipv6 = (listener.local_addr()).is_ok_and(|it| it.ip() == Ipv6Addr::UNSPECIFIED);
    let warning = Arc::new(Once::new());
    loop {
        let Ok((client, address)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
            return;
        };
        let inside = match inside.ip() == PROGRAM && address.ip().to_canonical().is_loopback() {
            true => (Ipv4Addr::LOCALHOST, inside.port()).into(),
            false => inside,
        };
        let (namespace, barrier) = (Arc::clone(&namespace), Arc::clone(&barrier));
        let warning = Arc::clone(&warning);
        spawn(async move {
            match connect(&namespace, &barrier, inside).await {
                Ok(program) => drop(barrier.join(client, program).await),
                Err(why) if is_ipv6 && why.kind() == io::ErrorKind::ConnectionRefused => {
                    warning.call_once(|| warn_of_ipv6(inside.port()));
                }
                Err(_) => {}
            }
            drop(slot);
        });
    }
}

fn warn_of_ipv6(port: u16) {
    tracing::warn!(
        "the program refuses IPv4 on port {port}, and guard passes clients on only over IPv4. Let it listen \
         on 0.0.0.0 too"
    );
}

/// Connects to the program. A refusal is output too, so it is held.
pub(super) async fn connect(
    namespace: &Namespace,
    barrier: &Barrier,
    address: SocketAddr,
) -> io::Result<TcpStream> {
    let socket = namespace.within(match address {
        SocketAddr::V4(_) => TcpSocket::new_v4,
        SocketAddr::V6(_) => TcpSocket::new_v6,
    })?;
    if address.ip() == PROGRAM {
        // The port is then chosen for each destination, as without a bind.
        setsockopt(&socket, IpBindAddressNoPort, &true)?;
        socket.bind((CLIENTS, 0).into())?;
    }
    let connected = socket.connect(address).await;
    if connected.is_err() {
        barrier.settle().await?;
    }
    connected
}

#[test]
#[cfg(target_endian = "little")]
fn only_the_rows_of_listeners_have_an_address() {
    for (local, state, expected) in [
        ("0100007F:1F90", "0A", Some("127.0.0.1:8080")),
        (
            "00000000000000000000000001000000:0050",
            "0A",
            Some("[::1]:80"),
        ),
        (
            "0000000000000000FFFF00000100007F:0050",
            "0A",
            Some("127.0.0.1:80"),
        ),
        ("0100007F:1F90", "01", None),
    ] {
        let row = format!("   0: {local} 00000000:0000 {state} 00000000:00000000");
        assert_eq!(listener(&row).map(|it| it.to_string()).as_deref(), expected);
    }
}
