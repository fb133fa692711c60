//! The few requests of rtnetlink(7) that set up the program's network.

use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use std::io;
use std::net::Ipv4Addr;

const RTM_NEWLINK: u16 = 16;
const RTM_NEWADDR: u16 = 20;
const RTM_NEWROUTE: u16 = 24;
const REQUEST_ACK_CREATE: u16 = 0x405;
const HEADER_BYTES: usize = 16;
const AF_INET: u8 = 2;
const IFF_UP: u32 = 0x1;
const IFF_NOARP: u32 = 0x80;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_MTU: u16 = 4;
const IFLA_LINKINFO: u16 = 18;
const IFLA_GSO_MAX_SEGS: u16 = 40;
const IFLA_INFO_KIND: u16 = 1;
const IFLA_INFO_DATA: u16 = 2;
const VETH_INFO_PEER: u16 = 1;
const IFA_LOCAL: u16 = 2;
const RTA_DST: u16 = 1;
const RTA_OIF: u16 = 4;
const RTA_GATEWAY: u16 = 5;
const RT_TABLE_MAIN: u8 = 254;
const RT_TABLE_LOCAL: u8 = 255;
const RT_SCOPE_UNIVERSE: u8 = 0;
const RT_SCOPE_HOST: u8 = 254;
const RTPROT_BOOT: u8 = 3;
const RTN_UNICAST: u8 = 1;
const RTN_LOCAL: u8 = 2;

/// One end of a pair of virtual Ethernet devices.
pub(super) struct Device {
    pub index: u32,
    pub name: &'static str,
    pub address: [u8; 6],
}

/// Creates a pair without ARP. Each end sends single segments, because a merged one could not be forwarded later.
pub(super) fn add_pair(one: &Device, other: &Device, mtu: u32) -> io::Result<()> {
    let describe = |it: &Device| {
        [
            link(it.index, IFF_NOARP),
            attribute(IFLA_IFNAME, format!("{}\0", it.name).as_bytes()),
            attribute(IFLA_ADDRESS, &it.address),
            attribute(IFLA_MTU, &mtu.to_ne_bytes()),
            attribute(IFLA_GSO_MAX_SEGS, &1_u32.to_ne_bytes()),
        ]
        .concat()
    };
    let peer = attribute(IFLA_INFO_DATA, &attribute(VETH_INFO_PEER, &describe(other)));
    let kind = attribute(
        IFLA_LINKINFO,
        &[attribute(IFLA_INFO_KIND, b"veth"), peer].concat(),
    );
    request(RTM_NEWLINK, &[describe(one), kind].concat())
}

pub(super) fn set_up(index: u32) -> io::Result<()> {
    request(RTM_NEWLINK, &link(index, IFF_UP))
}

pub(super) fn add_address(index: u32, address: Ipv4Addr, prefix_bits: u8) -> io::Result<()> {
    let (header, local) = (
        [AF_INET, prefix_bits, 0, 0],
        attribute(IFA_LOCAL, &address.octets()),
    );
    request(
        RTM_NEWADDR,
        &[&header[..], &index.to_ne_bytes(), &local].concat(),
    )
}

pub(super) fn add_default_route(gateway: Ipv4Addr) -> io::Result<()> {
    let header = route(0, RT_TABLE_MAIN, RT_SCOPE_UNIVERSE, RTN_UNICAST);
    let gateway = attribute(RTA_GATEWAY, &gateway.octets());
    request(RTM_NEWROUTE, &[header, gateway].concat())
}

/// Lets sockets use this address, although no device lists it.
pub(super) fn add_local_route(index: u32, address: Ipv4Addr) -> io::Result<()> {
    let header = route(32, RT_TABLE_LOCAL, RT_SCOPE_HOST, RTN_LOCAL);
    let (to, device) = (
        attribute(RTA_DST, &address.octets()),
        attribute(RTA_OIF, &index.to_ne_bytes()),
    );
    request(RTM_NEWROUTE, &[header, to, device].concat())
}

/// An `rtmsg` without flags.
fn route(prefix_bits: u8, table: u8, scope: u8, kind: u8) -> Vec<u8> {
    [
        [AF_INET, prefix_bits, 0, 0],
        [table, RTPROT_BOOT, scope, kind],
        [0; 4],
    ]
    .concat()
}

/// An `ifinfomsg` that sets these flags.
fn link(index: u32, flags: u32) -> Vec<u8> {
    [0, index, flags, flags].map(u32::to_ne_bytes).concat()
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let len = 4 + value.len() as u16;
    let mut bytes = [&len.to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

fn request(kind: u16, body: &[u8]) -> io::Result<()> {
    let socket = net::socket_with(
        AddressFamily::NETLINK,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        None,
    )?;
    let len = ((HEADER_BYTES + body.len()) as u32).to_ne_bytes();
    let (kind, flags) = (kind.to_ne_bytes(), REQUEST_ACK_CREATE.to_ne_bytes());
    net::send(
        &socket,
        &[&len[..], &kind, &flags, &[0; 8], body].concat(),
        SendFlags::empty(),
    )?;
    let mut answer = [0; HEADER_BYTES + 4];
    net::recv(&socket, &mut answer, RecvFlags::empty())?;
    let [.., a, b, c, d] = answer;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(()),
        error => Err(io::Error::from_raw_os_error(-error)),
    }
}
