//! Reads and writes IPv4 packets that carry TCP or UDP (RFCs 791, 9293 and 768).

use etherparse::{
    IpHeaders, IpNumber, Ipv4Header, Ipv4Slice, PacketBuilder, PacketBuilderStep, TcpHeader,
    TcpSlice, UdpSlice,
};
use std::net::SocketAddrV4;

const HOPS: u8 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Tcp,
    Udp,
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
        let ip = Ipv4Slice::from_slice(bytes)
            .ok()
            .filter(|it| !it.is_payload_fragmented())?;
        let segment = ip.payload().payload;
        let (protocol, from, to) = match ip.payload_ip_number() {
            IpNumber::TCP => {
                let tcp = TcpSlice::from_slice(segment).ok()?;
                (Protocol::Tcp, tcp.source_port(), tcp.destination_port())
            }
            IpNumber::UDP => {
                let udp = UdpSlice::from_slice(segment).ok()?;
                (Protocol::Udp, udp.source_port(), udp.destination_port())
            }
            _ => return None,
        };
        let flow = Flow {
            from: SocketAddrV4::new(ip.header().source_addr(), from),
            to: SocketAddrV4::new(ip.header().destination_addr(), to),
        };
        Some(Self {
            protocol,
            flow,
            segment,
        })
    }

    /// The initial sequence number, if this TCP segment opens a connection.
    pub(super) fn opening(&self) -> Option<[u8; 4]> {
        let tcp = TcpSlice::from_slice(self.segment).ok()?;
        (tcp.syn() && !tcp.ack()).then(|| tcp.sequence_number().to_be_bytes())
    }

    /// The payload of a UDP packet.
    pub(super) fn datagram(&self) -> &'a [u8] {
        UdpSlice::from_slice(self.segment).map_or(&[], |it| it.payload())
    }
}

/// A packet with this segment of a parsed TCP packet, whose ports are replaced.
pub(super) fn tcp(flow: Flow, segment: &[u8]) -> Vec<u8> {
    let (mut header, payload) =
        TcpHeader::from_slice(segment).expect("the segment was parsed before");
    (header.source_port, header.destination_port) = (flow.from.port(), flow.to.port());
    let builder = ip(flow, 0).tcp_header(header);
    let mut bytes = Vec::with_capacity(builder.size(payload.len()));
    builder
        .write(&mut bytes, payload)
        .expect("the segment came in a packet with at least this header");
    bytes
}

/// `id` tells datagrams apart if the kernel fragments them for a container. `None` if the payload does not fit.
pub(super) fn udp(flow: Flow, id: u16, payload: &[u8]) -> Option<Vec<u8>> {
    let builder = ip(flow, id).udp(flow.from.port(), flow.to.port());
    let mut bytes = Vec::with_capacity(builder.size(payload.len()));
    builder.write(&mut bytes, payload).ok().map(|()| bytes)
}

fn ip(flow: Flow, identification: u16) -> PacketBuilderStep<IpHeaders> {
    let header = Ipv4Header {
        source: flow.from.ip().octets(),
        destination: flow.to.ip().octets(),
        identification,
        time_to_live: HOPS,
        dont_fragment: false,
        ..Ipv4Header::default()
    };
    PacketBuilder::ip(IpHeaders::Ipv4(header, Default::default()))
}

#[test]
fn a_datagram_is_read_back_but_no_part_or_fragment_of_it() {
    let flow = Flow {
        from: "192.0.0.2:5353".parse().unwrap(),
        to: "10.0.0.1:53".parse().unwrap(),
    };
    let mut bytes = udp(flow, 7, b"odd").unwrap();
    let packet = Packet::parse(&bytes).unwrap();
    assert_eq!((packet.flow, packet.datagram()), (flow, &b"odd"[..]));
    assert!((0..bytes.len()).all(|len| Packet::parse(&bytes[..len]).is_none()));
    bytes[6] = 0x20;
    assert!(Packet::parse(&bytes).is_none());
}
