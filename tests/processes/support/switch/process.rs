//! The switch process. Each port p1 … pn of its network namespace has a packet socket and a receiving thread, and one
//! more thread sends frames when they are due. Commands arrive as lines on stdin, and each is acknowledged on stderr
//! once it is in effect. The switch exits at the end of stdin. It also exits on any error, because unintended frame
//! loss would be blamed on the program under test.

use super::paths::{ETHERNET, Paths, UDP};
use anyhow::{Context, Result, ensure};
use nix::ifaddrs::getifaddrs;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, bind, recvfrom, send,
    setsockopt, socket, sockopt,
};
use std::io::Write as _;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Type of a packet that this machine sent out of the port: not from the host (`PACKET_OUTGOING`).
const OUTGOING: u8 = 4;
const FRAME_MAX: usize = 65_550;
const QUEUE_BYTES: usize = 4 << 20;
const IDLE: Duration = Duration::from_secs(1);

const IPV4: [u8; 2] = [8, 0];
const TCP: u8 = 6;

/// Frames and orders meet here.
struct Shared {
    paths: Mutex<Paths>,
    news: Condvar,
}

struct Port {
    number: u8,
    socket: OwnedFd,
    interface: usize,
}

/// Forwards between the ports until its input ends.
pub fn serve(ports: u8) -> Result<()> {
    let desk: &Shared = Box::leak(Box::new(Shared {
        paths: Mutex::new(Paths::new(ports)),
        news: Condvar::new(),
    }));
    let open: Result<Vec<Port>> = (1..=ports).map(Port::open).collect();
    let open: &[Port] = open?.leak();
    for port in open {
        std::thread::spawn(|| end(port.listen(desk)));
    }
    std::thread::spawn(|| end(desk.deliver(open)));
    say("ready")?;
    for line in std::io::stdin().lines() {
        let answer = desk.paths().obey(&line?)?;
        say(&answer)?;
    }
    Ok(())
}

fn say(line: &str) -> Result<()> {
    // past the test runner's capture
    Ok(writeln!(std::io::stderr(), "{line}")?)
}

/// Threads of the switch end with it, or end it.
fn end(how: Result<()>) {
    if let Err(why) = how {
        // whoever reads it has gone if this fails
        let _ = say(&format!("{why:#}"));
    }
    std::process::exit(1);
}

impl Shared {
    fn paths(&self) -> MutexGuard<'_, Paths> {
        self.paths.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn deliver(&self, ports: &[Port]) -> Result<()> {
        let mut paths = self.paths();
        loop {
            let now = Instant::now();
            if let Some((to, frame)) = paths.leave(now) {
                drop(paths);
                ports[usize::from(to) - 1].send(&frame)?;
                paths = self.paths();
                continue;
            }
            let rest = paths.next().map_or(IDLE, |due| due - now);
            let woken = self.news.wait_timeout(paths, rest);
            paths = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

impl Port {
    fn open(number: u8) -> Result<Self> {
        let name = format!("p{number}");
        // the system's own list is where a link address comes from without unsafe code
        let address = getifaddrs()?
            .filter(|interface| interface.interface_name == name)
            .find_map(|interface| interface.address?.as_link_addr().copied())
            .with_context(|| format!("no port {name} here"))?;
        let (family, all) = (AddressFamily::Packet, SockProtocol::EthAll);
        let socket = socket(family, SockType::Raw, SockFlag::SOCK_CLOEXEC, all)
            .context("packet sockets need root of the network namespace")?;
        bind(socket.as_raw_fd(), &address)?;
        // best effort: the kernel caps it
        let _ = setsockopt(&socket, sockopt::RcvBuf, &QUEUE_BYTES);
        Ok(Self {
            number,
            socket,
            interface: address.ifindex(),
        })
    }

    fn listen(&self, desk: &Shared) -> Result<()> {
        let mut frame = vec![0; FRAME_MAX];
        loop {
            let (length, from) = recvfrom::<LinkAddr>(self.socket.as_raw_fd(), &mut frame)
                .with_context(|| format!("listening on p{}", self.number))?;
            let from = from.context("a packet without an address")?;
            // before it was bound, the socket heard every port
            if from.ifindex() != self.interface || from.pkttype() == OUTGOING {
                continue;
            }
            let frame = &mut frame[..length];
            finish_checksum(frame);
            desk.paths().arrive(Instant::now(), self.number, frame)?;
            desk.news.notify_one();
        }
    }

    fn send(&self, frame: &[u8]) -> Result<()> {
        let sent = send(self.socket.as_raw_fd(), frame, MsgFlags::empty())
            .with_context(|| format!("{} bytes to p{}", frame.len(), self.number))?;
        ensure!(sent == frame.len(), "half a frame to p{}", self.number);
        Ok(())
    }
}

/// A host leaves the checksums of UDP and TCP to its network card, which is a cable to us: so we are the card.
fn finish_checksum(frame: &mut [u8]) {
    let Some((head, packet)) = frame.split_at_mut_checked(ETHERNET) else {
        return;
    };
    if head[12..] != IPV4 || packet.len() < 20 {
        return;
    }
    let words = usize::from(packet[0] & 15) * 4;
    let length = usize::from(u16::from_be_bytes([packet[2], packet[3]]));
    let fragment = u16::from_be_bytes([packet[6], packet[7]]) & 0x3fff != 0;
    let at = match packet[9] {
        TCP => 16,
        UDP => 6,
        _ => return,
    };
    // fragments are finished by the host; they have no header to write to
    if fragment || length > packet.len() || words + at + 2 > length {
        return;
    }
    packet[words + at..words + at + 2].fill(0);
    let pseudo = u32::from(packet[9]) + u32::try_from(length - words).expect("a packet's length");
    let sum = sum(&packet[12..20]) + sum(&packet[words..length]) + pseudo;
    let folded = (sum & 0xffff) + (sum >> 16);
    let folded = !u16::try_from((folded & 0xffff) + (folded >> 16)).expect("folded twice");
    // 0 would say that there is none
    let written = if folded == 0 { u16::MAX } else { folded };
    packet[words + at..words + at + 2].copy_from_slice(&written.to_be_bytes());
}

/// At most 32,768 words, so it fits.
fn sum(bytes: &[u8]) -> u32 {
    let word = |two: &[u8]| u32::from(two[0]) << 8 | u32::from(*two.get(1).unwrap_or(&0));
    bytes.chunks(2).map(word).sum()
}
