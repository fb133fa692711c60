//! TLS links between members, which carry requests, responses and frames.
//!
//! A connection starts with mutual TLS and one signed hello in each direction, and nothing else is read before both
//! verify. So [`LinkService`] hears only from admitted members in their current incarnation, on this TLS session.
//! Evidence and rejection notices use connections of their own, which any registered member may open.
//!
//! ```text
//! dialler                                acceptor
//!    | ---- TLS 1.3, both certificates ---- |   each side holds its key, and it is the pinned one
//!    | -- hello {me, you, key, session} --> |   a refusal is two bytes: 0 and the reason
//!    | -- 1 link, 2 or 3 evidence --------> |   a link is refused unless the dialler is admitted
//!    |    or 4 and a rejection notice       |   a node that does not know notices refuses the hello
//!    | <-- hello {me, you, key, session} -- |   for evidence: then {length u32, document}, and the end
//!    | -- request 1, request 2, frame --->  |   {length u32, id u64, kind u8, body}
//!    | <---------- answer 2, answer 1 ----- |
//! ```
//! Each pair has one link in each direction, dialled on demand. It ends with the incarnation of either side.

mod accept;
mod connection;
mod dial;
mod error;
mod handshake;
mod mismatch;
mod pending;
mod refusal;
mod rejections;
mod socket;
mod stats;

pub use accept::LinkListener;
pub use error::LinkError;
pub use rejections::Notice;
pub use stats::LinkStats;

use crate::endpoint::Endpoint;
use crate::lock;
use crate::quota::Quota;
use crate::tls::TlsIdentity;
use connection::Connection;
use futures_util::future::BoxFuture;
use rejections::Rejections;
use stats::Counters;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use synod_wire::{ClusterId, Hash, Incarnation, SessionKey, Token};
use tokio::sync::watch;

/// Deadline for a TCP connection, and again for TLS and both hellos. The dialler adds the round trips that it measured.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(2);
/// Deadline for fetching evidence, including the handshake. Taking a quote is slow on some hardware.
pub const EVIDENCE_WITHIN: Duration = Duration::from_secs(15);
/// Concurrent evidence transfers.
const EVIDENCE_AT_ONCE: usize = 16;
/// Concurrent evidence transfers to one member, which may redial after a disconnect that only it noticed.
const EVIDENCE_PER_MEMBER: usize = 2;
/// Concurrent incoming handshakes.
pub const HANDSHAKES_MAX: usize = 32;
/// Concurrent handshakes per IPv4 address or IPv6 /64. An honest one takes milliseconds, and an evicted peer redials.
pub const HANDSHAKES_PER_ADDRESS: usize = 8;
/// Concurrent handshakes from an address that many members share: loopback, or the gateway.
pub const HANDSHAKES_PER_SHARED_ADDRESS: usize = 24;
/// Longest body of a message.
pub const BODY_LEN_MAX: usize = 4 << 20;
/// The most unanswered requests on one link.
pub const IN_FLIGHT_MAX: usize = 256;
/// A member may redial after a disconnect that only it noticed, so it gets two links. A third closes the oldest.
pub const INCOMING_PER_PEER_MAX: usize = 2;
/// A link that is idle this long is closed. The next call dials again.
pub const IDLE_MAX: Duration = Duration::from_secs(60);
const PRUNE_EVERY: Duration = Duration::from_millis(250);

/// This node's identity on every link.
#[derive(Clone, Copy, Debug)]
pub struct LinkSettings {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// This node's token.
    pub me: Token,
    /// This node's incarnation.
    pub incarnation: Incarnation,
    /// Whether all incoming connections come from a gateway's address.
    pub behind_gateway: bool,
}

/// The verified member at the other end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkPeer {
    /// Its token.
    pub token: Token,
    /// Its incarnation.
    pub incarnation: Incarnation,
}

/// The peer directory, as the links need it.
pub trait PeerResolver: synod_wire::signed::Sessions + Send + Sync + 'static {
    /// Where this member's link listens.
    fn endpoint(&self, token: Token) -> Option<Endpoint>;
    /// Hash of the log's first entry, once known.
    fn log_id(&self) -> Option<Hash>;
    /// Whether this member's evidence is currently valid. If not, no link is allowed in either direction.
    fn admitted(&self, peer: LinkPeer) -> bool;
    /// This node's evidence. `peer` is a registered member, admitted or not.
    fn evidence(&self, peer: LinkPeer, wanted: Wanted) -> BoxFuture<'static, Option<Vec<u8>>>;
}

/// The evidence to request from a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The document with this hash, which the member registered in the contract.
    Registered(Hash),
    /// A new quote over this challenge, which proves freshness without the chain.
    Fresh([u8; 32]),
}

/// A member's evidence document, not yet verified.
pub struct Fetched {
    /// The document.
    pub document: Vec<u8>,
    /// SHA-256 of the SubjectPublicKeyInfo that the member presented. It is pinned for this incarnation.
    pub spki: Hash,
}

/// Handles what arrives on links.
pub trait LinkService: Send + Sync + 'static {
    /// Handles a request. The future is dropped after 60 s.
    fn answer(&self, from: LinkPeer, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>>;
    /// Handles a frame that was sent over the link instead of UDP. It must not block.
    fn frame(&self, from: LinkPeer, bytes: Vec<u8>);
    /// Called when a member's last link has ended and its host refuses connections. It must not block.
    fn refused(&self, peer: LinkPeer);
}

/// A handle to all links of this node. Clones share them.
#[derive(Clone)]
pub struct Links(pub(crate) Arc<Shared>);

pub(crate) struct Shared {
    settings: LinkSettings,
    /// The current registration. `settings` has the first one.
    session: Mutex<(Incarnation, Arc<SessionKey>)>,
    tls: TlsIdentity,
    peers: Arc<dyn PeerResolver>,
    service: Arc<dyn LinkService>,
    counters: Counters,
    /// The TLS keys from verified hellos.
    pins: Mutex<BTreeMap<Token, (Incarnation, Hash)>>,
    slots: Mutex<BTreeMap<Token, dial::Slot>>,
    connections: Mutex<Vec<Arc<Connection>>>,
    evidence_transfers: Arc<Quota<Token>>,
    rejections: Mutex<Rejections>,
    stop: watch::Sender<bool>,
}

impl Links {
    /// Sends a request to a member and waits for its response. Dials if there is no link.
    pub async fn call(
        &self,
        to: Token,
        request: Vec<u8>,
        deadline: Duration,
    ) -> Result<Vec<u8>, LinkError> {
        let call = async { dial::link(&self.0, to).await?.request(request).await };
        let outcome = within(deadline, to, call).await;
        if matches!(outcome, Err(LinkError::Deadline { .. })) {
            dial::close_if_silent(&self.0, to);
        }
        outcome
    }

    /// Queues a frame for a member that UDP does not reach. Success does not mean that it arrived.
    pub async fn frame(
        &self,
        to: Token,
        frame: Vec<u8>,
        deadline: Duration,
    ) -> Result<(), LinkError> {
        let send = async { dial::link(&self.0, to).await?.frame(frame).await };
        within(deadline, to, send).await
    }

    /// The members that reject this node's evidence.
    pub fn rejected_by(&self) -> Vec<(Token, Notice)> {
        lock(&self.0.rejections).list()
    }

    /// Counts since the start.
    pub fn stats(&self) -> LinkStats {
        self.0.counters.read(self.0.connections().len())
    }

    /// Continues under a new registration. The links of the old one are closed.
    pub fn set_session(&self, incarnation: Incarnation, session: Arc<SessionKey>) {
        *lock(&self.0.session) = (incarnation, session);
        let open = self.0.connections().clone();
        for connection in open {
            connection.close(ENDED_INCARNATION);
        }
    }

    /// Closes every link and stops listening. Later calls fail.
    pub fn close_all(&self) {
        self.0.stop.send_replace(true);
        for connection in self.0.connections().drain(..) {
            connection.close(CLOSING);
        }
    }
}

async fn within<T>(
    deadline: Duration,
    token: Token,
    call: impl Future<Output = Result<T, LinkError>>,
) -> Result<T, LinkError> {
    let deadline_ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
    let outcome = tokio::time::timeout(deadline, call).await;
    outcome.unwrap_or_else(|_| Err(LinkError::Deadline { token, deadline_ms }))
}

/// Whether the contract still lists this incarnation of the member.
fn is_registered(peers: &dyn PeerResolver, peer: LinkPeer) -> bool {
    let session = peers.session(peer.token);
    session.is_some_and(|(incarnation, _)| incarnation == peer.incarnation)
}

impl Shared {
    /// Whether the peer is registered and admitted, and this node has not been replaced.
    fn is_current(&self, peer: LinkPeer) -> bool {
        let own = self.peers.session(self.settings.me);
        self.peers.admitted(peer)
            && is_registered(&*self.peers, peer)
            && own.is_none_or(|(incarnation, _)| incarnation == lock(&self.session).0)
    }

    pub(crate) fn prune(&self) {
        let open = self.connections().clone();
        for ended in open.iter().filter(|open| !self.is_current(open.peer)) {
            ended.close(ENDED_INCARNATION);
        }
        let is_member = |token: &Token| self.peers.session(*token).is_some();
        lock(&self.slots).retain(|token, _| is_member(token));
        lock(&self.pins).retain(|token, _| is_member(token));
        lock(&self.rejections).prune(Instant::now(), |peer| is_registered(&*self.peers, peer));
    }

    /// The key that this incarnation's verified hello named.
    fn pin(&self, peer: LinkPeer) -> Option<Hash> {
        lock(&self.pins)
            .get(&peer.token)
            .filter(|(i, _)| *i == peer.incarnation)
            .map(|(_, pin)| *pin)
    }

    fn stopped(&self) -> bool {
        *self.stop.borrow()
    }

    fn connections(&self) -> MutexGuard<'_, Vec<Arc<Connection>>> {
        lock(&self.connections)
    }
}

const CLOSING: &str = "this node is closing its links";
const ENDED_INCARNATION: &str = "one side restarted or left, or its evidence is no longer valid";

#[cfg(test)]
mod tests;
