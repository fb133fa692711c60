//! Path selection: whether frames reach a member by multicast, unicast or its link.
//!
//! A member that is not heard by multicast also gets unicast. A member that is not heard by UDP at all, or whose
//! heartbeats report that it misses this node's datagrams, also gets frames over the link. So both ends notice a
//! one-way path. Duplicates are harmless, because receivers drop repeated sequence numbers. The caller supplies the
//! time.

use std::collections::BTreeMap;
use std::str::FromStr;
use synod_wire::Token;

/// The transports that frames may use. dstack's gateway forwards TLS but not UDP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transport {
    /// Selects a working path for each member.
    #[default]
    Auto,
    /// Frames use UDP, and also the link if a member asks for it. Raft and evidence still need links.
    Udp,
    /// Frames inside the TLS links; no UDP port is opened.
    Link,
}

impl FromStr for Transport {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        match text {
            "auto" => Ok(Self::Auto),
            "udp" => Ok(Self::Udp),
            "link" => Ok(Self::Link),
            _ => Err(()),
        }
    }
}

/// The path that a frame takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PeerPath {
    /// A datagram to the group.
    Multicast,
    /// A datagram to one address.
    Unicast,
    /// The TLS link.
    Link,
}

impl PeerPath {
    /// All, in the order of their cost.
    pub const ALL: [Self; 3] = [Self::Multicast, Self::Unicast, Self::Link];

    /// The label for metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Multicast => "multicast",
            Self::Unicast => "unicast",
            Self::Link => "link",
        }
    }
}

#[derive(Clone, Copy, Default)]
struct LastReceived {
    multicast: Option<u64>,
    unicast: Option<u64>,
    /// Whether its last heartbeat asked for the link, because it misses our datagrams or wants them confirmed.
    misses_us: bool,
}

/// Tracks the paths on which each member's frames arrive.
pub struct PathSelector {
    transport: Transport,
    stale_ms: u64,
    peers: BTreeMap<Token, LastReceived>,
}

impl PathSelector {
    /// A path counts as working if a frame arrived on it within `stale_ms`.
    pub fn new(transport: Transport, stale_ms: u64) -> Self {
        Self {
            transport,
            stale_ms,
            peers: BTreeMap::new(),
        }
    }

    /// Records a verified frame from this member.
    pub fn heard(&mut self, now: u64, from: Token, path: PeerPath) {
        let peer = self.peers.entry(from).or_default();
        match path {
            PeerPath::Multicast => peer.multicast = Some(now),
            PeerPath::Unicast => peer.unicast = Some(now),
            PeerPath::Link => {}
        }
    }

    /// Records whether the member's heartbeat lists this node as `unheard`.
    pub fn told(&mut self, from: Token, misses_us: bool) {
        self.peers.entry(from).or_default().misses_us = misses_us;
    }

    /// Forgets the members for which `stays` is false, so that a new incarnation starts with no working path.
    pub fn keep(&mut self, stays: impl Fn(Token) -> bool) {
        self.peers.retain(|token, _| stays(*token));
    }

    /// Whether a broadcast must also be sent to this member by unicast.
    pub fn needs_unicast(&self, now: u64, to: Token) -> bool {
        !self.open(now, self.peer(to).multicast) || self.peer(to).misses_us
    }

    /// Whether frames for this member must be sent over the link.
    pub fn needs_link(&self, now: u64, to: Token) -> bool {
        match self.transport {
            Transport::Auto => !self.hears(now, to) || self.peer(to).misses_us,
            Transport::Udp => self.peer(to).misses_us,
            Transport::Link => true,
        }
    }

    /// Whether a datagram from this member has arrived recently.
    pub fn hears(&self, now: u64, from: Token) -> bool {
        let peer = self.peer(from);
        self.open(now, peer.multicast) || self.open(now, peer.unicast)
    }

    fn peer(&self, token: Token) -> LastReceived {
        self.peers.get(&token).copied().unwrap_or_default()
    }

    fn open(&self, now: u64, heard: Option<u64>) -> bool {
        heard.is_some_and(|at| now.saturating_sub(at) < self.stale_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: Token = Token(2);

    #[test]
    fn fixed_transport_ignores_arrivals_but_honours_link_requests() {
        for (transport, link) in [(Transport::Udp, false), (Transport::Link, true)] {
            let mut paths = PathSelector::new(transport, 300);
            assert_eq!(paths.needs_link(0, PEER), link);
            paths.heard(10, PEER, PeerPath::Multicast);
            assert_eq!(paths.needs_link(20, PEER), link);
            paths.told(PEER, true);
            assert!(paths.needs_link(20, PEER));
        }
    }

    /// (unicast needed, link needed)
    fn needs(paths: &PathSelector, now: u64) -> (bool, bool) {
        (paths.needs_unicast(now, PEER), paths.needs_link(now, PEER))
    }

    #[test]
    fn falls_back_while_the_cheaper_path_is_silent() {
        let mut paths = PathSelector::new(Transport::Auto, 300);
        assert_eq!(needs(&paths, 0), (true, true), "nobody was heard yet");
        paths.heard(1_000, PEER, PeerPath::Multicast);
        assert_eq!(needs(&paths, 1_299), (false, false));
        assert_eq!(needs(&paths, 1_300), (true, true));
        paths.heard(1_300, PEER, PeerPath::Unicast);
        assert_eq!(needs(&paths, 1_400), (true, false));
        paths.heard(1_700, PEER, PeerPath::Link);
        assert_eq!(
            needs(&paths, 1_700),
            (true, true),
            "a link proves no datagram"
        );
    }

    #[test]
    fn link_is_used_while_the_peer_reports_missing_datagrams() {
        let mut paths = PathSelector::new(Transport::Auto, 300);
        paths.heard(0, PEER, PeerPath::Multicast);
        paths.told(PEER, true);
        assert_eq!(needs(&paths, 10), (true, true));
        paths.told(PEER, false);
        assert_eq!(needs(&paths, 10), (false, false));
        paths.keep(|_| false);
        assert_eq!(needs(&paths, 10), (true, true));
    }
}
