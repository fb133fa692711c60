//! The program's default route. It leads to a device that drops every packet, and on which guard listens.

use super::netlink::{self, Device};
use nix::sys::socket::bind;
use rustix::net::{self, AddressFamily, RecvFlags, SocketFlags, SocketType, eth, sockopt};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsRawFd, OwnedFd};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The program's gateway, at which it reaches guard's own loopback. RFC 7335 reserves these addresses for such links.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 1);
pub(crate) const PROGRAM: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 2);
/// Stands for a name server on guard's loopback, such as Docker's.
pub(super) const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 3);
/// The source of the connections that are turned back to guard's listeners.
pub(super) const TRANSLATOR: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 4);
const PREFIX_BITS: u8 = 29;
/// The source of remote clients' connections (RFC 7600). Programs trust their own addresses and subnets, so it is in
/// none of them, and no device has it.
pub(super) const CLIENTS: Ipv4Addr = Ipv4Addr::new(192, 0, 0, 8);

/// A single program's datagrams then need no fragments, which the gate drops.
const MTU: usize = u16::MAX as usize;
/// For the networks of a private engine. Guard handles each outbound packet, so few large ones are much faster.
pub(crate) const ENGINE_MTU: usize = MTU - 15;
const ETHERNET_BYTES: usize = 14;
pub(super) const FRAME_BYTES_MAX: usize = ETHERNET_BYTES + MTU;
const QUEUE_BYTES: usize = 8 << 20;
const LOOPBACK_INDEX: u32 = 1;
const NEAR: Device = Device {
    index: 100,
    name: "eth0",
    address: [2, 0, 0, 0, 0, 2],
};
const FAR: Device = Device {
    index: 101,
    name: "synod-gate",
    address: [2, 0, 0, 0, 0, 1],
};

pub(super) struct Link {
    socket: AsyncFd<OwnedFd>,
    /// The address that [`NAME_SERVER`] stands for.
    name_server: Option<Ipv4Addr>,
}

impl Link {
    /// Sets up the current namespace, which must be new.
    ///
    /// Without ARP, a device addresses its frames to itself. So the far end takes them for another host's.
    #[expect(
        deprecated,
        reason = "the socket owns its descriptor, and the replacement is `unsafe`"
    )]
    pub(super) fn create(name_server: Option<Ipv4Addr>) -> io::Result<Self> {
        netlink::add_pair(&NEAR, &FAR, MTU as u32)?;
        [LOOPBACK_INDEX, FAR.index, NEAR.index]
            .into_iter()
            .try_for_each(netlink::set_up)?;
        netlink::add_address(NEAR.index, PROGRAM, PREFIX_BITS)?;
        netlink::add_default_route(GATEWAY)?;
        netlink::add_local_route(LOOPBACK_INDEX, CLIENTS)?;
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket =
            net::socket_with(AddressFamily::PACKET, SocketType::RAW, flags, Some(eth::IP))?;
        let mut far = nix::ifaddrs::getifaddrs()?.filter(|it| it.interface_name == FAR.name);
        let address = far.find_map(|it| it.address?.as_link_addr().copied());
        bind(socket.as_raw_fd(), &address.ok_or(io::ErrorKind::NotFound)?)?;
        sockopt::set_socket_recv_buffer_size_force(&socket, QUEUE_BYTES)
            .or_else(|_| sockopt::set_socket_recv_buffer_size(&socket, QUEUE_BYTES))?;
        Ok(Self {
            socket: AsyncFd::new(socket)?,
            name_server,
        })
    }

    /// The address in guard's network that the program means.
    pub(super) fn outside(&self, address: SocketAddrV4) -> SocketAddrV4 {
        match (*address.ip(), self.name_server) {
            (GATEWAY, _) => SocketAddrV4::new(Ipv4Addr::LOCALHOST, address.port()),
            (NAME_SERVER, Some(server)) => SocketAddrV4::new(server, address.port()),
            _ => address,
        }
    }

    /// Returns the next IP packet of the program.
    pub(super) async fn receive<'a>(&self, buffer: &'a mut [u8]) -> io::Result<&'a [u8]> {
        let read = |it: &OwnedFd| Ok(net::recv(it, &mut *buffer, RecvFlags::empty())?.0);
        let len = self.socket.async_io(Interest::READABLE, read).await?;
        Ok(buffer.get(ETHERNET_BYTES..len).unwrap_or_default())
    }

    /// Sends an IP packet to the program. Like any link, it may lose it.
    pub(super) fn send(&self, packet: &[u8]) {
        const IPV4: [u8; 2] = [8, 0];
        let frame = [&NEAR.address[..], &FAR.address, &IPV4, packet].map(io::IoSlice::new);
        let _ = rustix::io::writev(self.socket.get_ref(), &frame);
    }
}
