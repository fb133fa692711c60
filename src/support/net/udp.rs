//! UDP transport: one multicast group for the cluster, and one unicast port for each node.
//!
//! All datagrams leave from the unicast socket, so their source address is where the sender can be reached. Each socket
//! has a thread that runs the packet filter ([`FirstLook`]), so a flood does not occupy the driver or the API. These
//! threads have normal priority; otherwise a busy machine would suspect live members. Delivery is best effort: I/O
//! errors are counted, and a full queue drops the newest datagram.

#[cfg(feature = "demo")]
use crate::faults::{DelayedDatagrams, FAULTS};
use crate::paths::PeerPath;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use socket2::{Domain, Protocol, SockAddr, Socket, Type};
#[cfg(target_os = "linux")]
use socket2::{SockFilter, SockRef};
use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use std::{io, thread};
use synod_wire::signed::FRAME_LEN_MAX;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::TrySendError;

/// The most datagrams that wait for the driver.
pub const QUEUE_LEN_MAX: usize = 1_024;
/// Pause after a receive error.
const RETRY: Duration = Duration::from_millis(20);
/// The requested size of each socket buffer, in bytes. The kernel may grant less (`net.core.rmem_max`, `wmem_max`).
const BUFFER_LEN: usize = 1 << 20;
/// Datagrams that are read before refusals are reported.
const BATCH_LEN_MAX: usize = 1_024;
/// Pause after a batch with rejected datagrams, so that a flood does not wake the thread for each one.
const FLOOD_PAUSE: Duration = Duration::from_micros(200);
/// An idle thread checks this often whether its queue is closed.
const POLL_TIMEOUT: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 250_000_000,
};

/// Where to listen.
#[derive(Clone, Copy, Debug)]
pub struct UdpSettings {
    /// Group and port shared by all nodes.
    pub group: SocketAddrV4,
    /// The multicast interface. It is set explicitly, so no route is needed.
    pub interface: Ipv4Addr,
    /// This node's unicast address, which is bound exclusively.
    pub unicast: SocketAddrV4,
}

/// A socket could not be set up.
#[derive(Debug, thiserror::Error)]
#[error("cannot {act} UDP {address}: {why}; {remedy}")]
pub struct UdpError {
    act: &'static str,
    address: SocketAddrV4,
    why: io::Error,
    remedy: &'static str,
}

/// Which socket a datagram came through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via {
    /// The multicast socket.
    Multicast,
    /// The unicast socket.
    Unicast,
}

impl From<Via> for PeerPath {
    fn from(via: Via) -> Self {
        match via {
            Via::Multicast => Self::Multicast,
            Via::Unicast => Self::Unicast,
        }
    }
}

/// A datagram that passed the packet filter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Datagram {
    /// The bytes that the filter returned.
    pub bytes: Vec<u8>,
    /// The source address, which anybody can forge.
    pub from: SocketAddr,
    /// The socket that received it.
    pub via: Via,
}

/// The packet filter's verdict on a datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Look {
    /// Deliver these bytes.
    HandOn(Vec<u8>),
    /// Drop it, and count it under this reason.
    Refuse(&'static str),
    /// Drop it without counting, because it is this node's own.
    Forget,
}

/// Refusals by reason.
pub type Tally = BTreeMap<&'static str, u64>;

/// A packet filter. Both socket threads call it concurrently, so it must be cheap and must not block.
pub trait FirstLook: Send + Sync {
    /// Filters untrusted bytes. An oversized datagram is truncated to one byte more than the longest frame.
    fn look(&self, datagram: &[u8], from: SocketAddr, via: Via) -> Look;

    /// Reports the refusals since the last call.
    fn count(&self, refused: &Tally);

    /// Gets what [`Self::look`] has passed. Returns it for the reader's queue, or `None` after delivering it otherwise.
    fn divert(&self, frame: Vec<u8>, _via: Via) -> Option<Vec<u8>> {
        Some(frame)
    }
}

struct AcceptAll;

impl FirstLook for AcceptAll {
    fn look(&self, datagram: &[u8], _from: SocketAddr, _via: Via) -> Look {
        Look::HandOn(datagram.to_vec())
    }

    fn count(&self, _refused: &Tally) {}
}

pub(crate) struct Sockets {
    group_address: SocketAddr,
    group: Arc<UdpSocket>,
    pub unicast: Arc<UdpSocket>,
}

/// Counted since the start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UdpStats {
    /// Datagrams handed to the driver.
    pub received: u64,
    /// Dropped because the driver's queue was full.
    pub dropped: u64,
    /// Datagrams sent.
    pub sent: u64,
    /// Failed receives.
    pub receive_errors: u64,
    /// Failed sends.
    pub send_errors: u64,
}

#[derive(Default)]
struct Counters {
    received: AtomicU64,
    dropped: AtomicU64,
    sent: AtomicU64,
    receive_errors: AtomicU64,
    send_errors: AtomicU64,
}

/// The multicast and unicast sockets, or neither if only links are used. The threads end and the ports are released
/// shortly after both this value and the receiver are dropped.
pub struct Udp {
    pub(crate) sockets: Option<Sockets>,
    counters: Arc<Counters>,
    receiving: AtomicBool,
}

impl Udp {
    /// Binds both sockets.
    pub fn bind(settings: UdpSettings) -> Result<Self, UdpError> {
        let unicast = unicast_socket(&settings).map_err(|why| UdpError {
            act: "bind",
            address: settings.unicast,
            why,
            remedy: "stop the process that uses the port (possibly another copy of this node), or set --udp-port, \
                and check that --host is an address of this machine",
        })?;
        let group = group_socket(&settings).map_err(|why| UdpError {
            act: "join",
            address: settings.group,
            why,
            remedy: "set --interface to an interface of this machine, and check the multicast group address",
        })?;
        Ok(Self::over(Some(Sockets {
            group_address: settings.group.into(),
            group: Arc::new(group),
            unicast: Arc::new(unicast),
        })))
    }

    /// A transport that opens no port, and sends and receives nothing.
    pub fn unused() -> Self {
        Self::over(None)
    }

    fn over(sockets: Option<Sockets>) -> Self {
        Self {
            sockets,
            counters: Arc::default(),
            receiving: AtomicBool::new(false),
        }
    }

    /// Receives every datagram. Call it once per `Udp`, because two readers would each see only some.
    pub fn receive(&self) -> mpsc::Receiver<Datagram> {
        self.receive_what(Arc::new(AcceptAll))
    }

    /// Receives only the datagrams that pass `filter`.
    pub fn receive_what(&self, filter: Arc<dyn FirstLook>) -> mpsc::Receiver<Datagram> {
        assert!(
            !self.receiving.swap(true, Ordering::SeqCst),
            "the datagrams have one reader"
        );
        let (queue, driver) = mpsc::channel(QUEUE_LEN_MAX);
        let sockets = self.sockets.iter();
        let sockets =
            sockets.flat_map(|s| [(&s.group, Via::Multicast), (&s.unicast, Via::Unicast)]);
        for (socket, via) in sockets {
            let mut receiver = Receiver {
                #[cfg(feature = "demo")]
                delayed: DelayedDatagrams::new(&FAULTS),
                socket: Arc::clone(socket),
                via,
                filter: Arc::clone(&filter),
                queue: queue.clone(),
                counters: Arc::clone(&self.counters),
            };
            thread::Builder::new()
                .name(format!("udp {via:?}"))
                .spawn(move || receiver.listen())
                .expect("a process that starts has room for two threads");
        }
        driver
    }

    /// Makes the kernel drop this node's own multicast datagrams, so that they wake no thread. Where that is not
    /// supported, a [`FirstLook`] has to drop them.
    pub fn ignore_own(&self) {
        #[cfg(target_os = "linux")]
        {
            if let Some(sockets) = &self.sockets
                && let Ok(SocketAddr::V4(own)) = sockets.unicast.local_addr()
                && let Err(why) = SockRef::from(&*sockets.group).attach_filter(&drop_from(own))
            {
                tracing::debug!(%why, "cannot attach the socket filter; this node will receive its own multicast \
                    datagrams");
            }
        }
    }

    /// Sends to the multicast group. This node receives a copy too; see [`Self::ignore_own`].
    pub async fn send_all(&self, frame: &[u8]) {
        if let Some(sockets) = &self.sockets {
            self.send_to(sockets.group_address, frame).await;
        }
    }

    /// Sends to one address, and drops the datagram if the send buffer stays full. Datagrams for a host that is down
    /// occupy the buffer for seconds, and waiting for them would silence this node for all peers.
    pub async fn send_to(&self, to: SocketAddr, frame: &[u8]) {
        let Some(sockets) = &self.sockets else {
            return;
        };
        let mut sent = sockets.unicast.send_to(frame, to);
        if matches!(&sent, Err(why) if why.kind() == io::ErrorKind::WouldBlock) {
            tokio::task::yield_now().await;
            sent = sockets.unicast.send_to(frame, to);
        }
        match sent {
            Ok(_) => count(&self.counters.sent),
            Err(why) => {
                count(&self.counters.send_errors);
                tracing::debug!(%to, %why, "datagram not sent");
            }
        }
    }

    /// Counts since the start.
    pub fn stats(&self) -> UdpStats {
        let read = |n: &AtomicU64| n.load(Ordering::Relaxed);
        UdpStats {
            received: read(&self.counters.received),
            dropped: read(&self.counters.dropped),
            sent: read(&self.counters.sent),
            receive_errors: read(&self.counters.receive_errors),
            send_errors: read(&self.counters.send_errors),
        }
    }
}

fn count(n: &AtomicU64) {
    n.fetch_add(1, Ordering::Relaxed);
}

/// A BPF socket filter that drops only the datagrams from this address.
#[cfg(target_os = "linux")]
fn drop_from(own: SocketAddrV4) -> [SockFilter; 6] {
    const LOAD_WORD: u16 = 0x20;
    const LOAD_HALF: u16 = 0x28;
    const IS_EQUAL: u16 = 0x15;
    const PASS: u16 = 0x06;
    /// The source address in the IP header, relative to `SKF_NET_OFF`.
    const SOURCE_ADDRESS: u32 = 0xfff0_0000 + 12;
    /// The filter's input starts at the UDP header.
    const SOURCE_PORT: u32 = 0;
    let (address, port) = (u32::from(*own.ip()), u32::from(own.port()));
    [
        SockFilter::new(LOAD_WORD, 0, 0, SOURCE_ADDRESS),
        SockFilter::new(IS_EQUAL, 0, 3, address),
        SockFilter::new(LOAD_HALF, 0, 0, SOURCE_PORT),
        SockFilter::new(IS_EQUAL, 0, 1, port),
        SockFilter::new(PASS, 0, 0, 0),
        SockFilter::new(PASS, 0, 0, u32::MAX),
    ]
}

struct Receiver {
    #[cfg(feature = "demo")]
    delayed: DelayedDatagrams,
    socket: Arc<UdpSocket>,
    via: Via,
    filter: Arc<dyn FirstLook>,
    queue: mpsc::Sender<Datagram>,
    counters: Arc<Counters>,
}

impl Receiver {
    fn listen(&mut self) {
        let mut buffer = [0; FRAME_LEN_MAX + 1];
        while !self.queue.is_closed() {
            let mut wanted = [PollFd::new(&self.socket, PollFlags::IN)];
            let timeout = POLL_TIMEOUT;
            #[cfg(feature = "demo")]
            let timeout = self.delayed.poll_timeout().unwrap_or(timeout);
            // An error shows again when the socket is read.
            let _ = poll(&mut wanted, Some(&timeout));
            if let Some(refused) = self.read_batch(&mut buffer) {
                if !refused.is_empty() {
                    self.filter.count(&refused);
                }
                thread::sleep(FLOOD_PAUSE);
            }
        }
    }

    /// Returns `Some` if the filter rejected anything. Ignored datagrams count too, because anybody can send them.
    fn read_batch(&mut self, buffer: &mut [u8]) -> Option<Tally> {
        let mut rejected: Option<Tally> = None;
        for _ in 0..BATCH_LEN_MAX {
            #[cfg(not(feature = "demo"))]
            let received = self.socket.recv_from(buffer);
            #[cfg(feature = "demo")]
            let received = self
                .delayed
                .receive(buffer, |buffer| self.socket.recv_from(buffer));
            let (len, from) = match received {
                Ok(came) => came,
                Err(why) if why.kind() == io::ErrorKind::WouldBlock => break,
                Err(why) => {
                    count(&self.counters.receive_errors);
                    tracing::debug!(via = ?self.via, %why, "datagram not received");
                    thread::sleep(RETRY);
                    break;
                }
            };
            let datagram = buffer.get(..len).unwrap_or_default();
            match self.filter.look(datagram, from, self.via) {
                Look::HandOn(bytes) => match self.filter.divert(bytes, self.via) {
                    Some(bytes) => self.enqueue(bytes, from),
                    None => count(&self.counters.received),
                },
                Look::Refuse(reason) => {
                    let refused = rejected.get_or_insert_default();
                    *refused.entry(reason).or_default() += 1;
                }
                Look::Forget => {
                    rejected.get_or_insert_default();
                }
            }
        }
        rejected
    }

    fn enqueue(&self, bytes: Vec<u8>, from: SocketAddr) {
        let via = self.via;
        match self.queue.try_reserve() {
            Ok(place) => {
                // Count first, so that a reader never sees an uncounted datagram.
                count(&self.counters.received);
                place.send(Datagram { bytes, from, via });
            }
            Err(TrySendError::Full(())) => count(&self.counters.dropped),
            Err(TrySendError::Closed(())) => {}
        }
    }
}

/// Binds without `SO_REUSEADDR`, so that a second copy of this node fails here.
fn unicast_socket(settings: &UdpSettings) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_multicast_if_v4(&settings.interface)?;
    socket.set_multicast_ttl_v4(1)?;
    socket.set_multicast_loop_v4(true)?;
    socket.bind(&SockAddr::from(settings.unicast))?;
    ready(socket)
}

/// Binds the shared port on the group's address, so that unicast to that port is not received.
fn group_socket(settings: &UdpSettings) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)?;
    // Linux would also deliver the group's datagrams from an interface on which only another socket has joined.
    #[cfg(target_os = "linux")]
    socket.set_multicast_all_v4(false)?;
    socket.bind(&SockAddr::from(settings.group))?;
    socket.join_multicast_v4(settings.group.ip(), &settings.interface)?;
    ready(socket)
}

fn ready(socket: Socket) -> io::Result<UdpSocket> {
    // Linux caps the size silently. Where a system returns an error instead, its default is used.
    socket.set_recv_buffer_size(BUFFER_LEN).ok();
    socket.set_send_buffer_size(BUFFER_LEN).ok();
    socket.set_nonblocking(true)?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests;
