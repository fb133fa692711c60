//! Reads and writes IPv4 packets that carry TCP or UDP (RFCs 791, 9293 and 768).

use std::net::{Ipv4Addr, SocketAddrV4};

const IP_BYTES: usize = 20;
const TCP_BYTES: usize = 20;
const UDP_BYTES: usize = 8;
const SYN: u8 = 0x02;
const ACK: u8 = 0x10;
/// The flag "more fragments", and a fragment's offset.
const FRAGMENT: u16 = 0x3fff;
const HOPS: u8 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp = 6,
    Udp = 17,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Flow {
    pub from: SocketAddrV4,
    pub to: SocketAddrV4,
}

impl Flow {
    pub(super) fn reversed(self) -> Self {
        Self {
            from: self.to,
            to: self.from,
        }
    }
}

pub(super) struct Packet<'a> {
    pub protocol: Protocol,
    pub flow: Flow,
    /// The header of TCP or UDP, and the payload.
    pub segment: &'a [u8],
}

impl<'a> Packet<'a> {
    /// Returns `None` for another protocol, a fragment or a malformed packet. The link leaves checksums out.
    pub(super) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let header: &[u8; IP_BYTES] = bytes.first_chunk()?;
        let (protocol, header_bytes) = match header[9] {
            6 => (Protocol::Tcp, TCP_BYTES),
            17 => (Protocol::Udp, UDP_BYTES),
            _ => return None,
        };
        let start = usize::from(header[0] & 0xf) * 4;
        let segment = bytes.get(start..usize::from(number(header, 2)))?;
        let is_whole = number(header, 6) & FRAGMENT == 0 && segment.len() >= header_bytes;
        let address = |ip: usize, port| {
            let ip = Ipv4Addr::new(header[ip], header[ip + 1], header[ip + 2], header[ip + 3]);
            SocketAddrV4::new(ip, number(segment, port))
        };
        (header[0] >> 4 == 4 && start >= IP_BYTES && is_whole).then(|| Self {
            protocol,
            flow: Flow {
                from: address(12, 0),
                to: address(16, 2),
            },
            segment,
        })
    }

    /// The initial sequence number, if this TCP segment opens a connection.
    pub(super) fn opening(&self) -> Option<[u8; 4]> {
        let sequence = self.segment[4..].first_chunk().copied();
        sequence.filter(|_| self.segment[13] & (SYN | ACK) == SYN)
    }

    /// The payload of a UDP packet.
    pub(super) fn datagram(&self) -> &'a [u8] {
        &self.segment[UDP_BYTES..]
    }
}

/// A packet with this TCP segment, whose ports are replaced.
pub(super) fn tcp(flow: Flow, segment: &[u8]) -> Vec<u8> {
    build(Protocol::Tcp, flow, 0, segment)
}

/// `id` tells datagrams apart if the kernel fragments them for a container.
pub(super) fn udp(flow: Flow, id: u16, payload: &[u8]) -> Vec<u8> {
    let len = (UDP_BYTES + payload.len()) as u16;
    let header = [0, 0, len, 0].map(u16::to_be_bytes).concat();
    build(Protocol::Udp, flow, id, &[&header[..], payload].concat())
}

fn build(protocol: Protocol, flow: Flow, id: u16, segment: &[u8]) -> Vec<u8> {
    let addresses = [flow.from.ip().octets(), flow.to.ip().octets()].concat();
    let len = segment.len() as u16;
    let start = [0x4500, IP_BYTES as u16 + len, id, 0]
        .map(u16::to_be_bytes)
        .concat();
    let mut bytes = [
        &start[..],
        &[HOPS, protocol as u8, 0, 0],
        &addresses,
        segment,
    ]
    .concat();
    let (header, segment) = bytes.split_at_mut(IP_BYTES);
    let sum = checksum(&[header]);
    set_number(header, 10, sum);
    let sum_at = match protocol {
        Protocol::Tcp => 16,
        Protocol::Udp => 6,
    };
    for (at, value) in [(0, flow.from.port()), (2, flow.to.port()), (sum_at, 0)] {
        set_number(segment, at, value);
    }
    let sum = checksum(&[
        &addresses,
        &[0, protocol as u8],
        &len.to_be_bytes(),
        segment,
    ]);
    // For UDP, zero would mean that there is no checksum.
    set_number(segment, sum_at, if sum == 0 { u16::MAX } else { sum });
    bytes
}

/// RFC 1071. Only the last part may have an odd length.
fn checksum(parts: &[&[u8]]) -> u16 {
    let mut sum = 0_u64;
    for part in parts {
        let (pairs, rest) = part.as_chunks();
        sum += pairs
            .iter()
            .map(|it| u64::from(u16::from_be_bytes(*it)))
            .sum::<u64>();
        sum += rest.first().map_or(0, |it| u64::from(*it) << 8);
    }
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }
    !(sum as u16)
}

fn number(bytes: &[u8], at: usize) -> u16 {
    u16::from_be_bytes([bytes[at], bytes[at + 1]])
}

fn set_number(bytes: &mut [u8], at: usize, value: u16) {
    bytes[at..at + 2].copy_from_slice(&value.to_be_bytes());
}

#[test]
fn a_datagram_is_read_back_but_no_part_or_fragment_of_it() {
    let flow = Flow {
        from: "192.0.0.2:5353".parse().unwrap(),
        to: "10.0.0.1:53".parse().unwrap(),
    };
    let mut bytes = udp(flow, 7, b"odd");
    let packet = Packet::parse(&bytes).unwrap();
    assert_eq!((packet.flow, packet.datagram()), (flow, &b"odd"[..]));
    assert_eq!(checksum(&[&bytes[..IP_BYTES]]), 0);
    assert_eq!(checksum(&[&[0, 17, 0, 11], &bytes[12..]]), 0);
    assert!((0..bytes.len()).all(|len| Packet::parse(&bytes[..len]).is_none()));
    bytes[6] = 0x20;
    assert!(Packet::parse(&bytes).is_none());
}
