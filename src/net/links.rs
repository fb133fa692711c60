//! Links between members: mutual TLS, then one hello in each direction, then messages. Until both hellos have
//! verified nothing else is read, so whoever reaches [`LinkService`] is a registered member in
//! its current incarnation, on this very TLS session, and one whose evidence we have admitted. Evidence itself is fetched
//! the same way, by a connection that carries nothing else ([`Links::evidence`]): any registered member may ask for it.
//!
//! ```text
//! dialler                                acceptor
//!    | ---- TLS 1.3, both certificates ---- |   handshake: who shows a key holds it, and it is the pinned one
//!    | -- hello {me, you, key, session} --> |   links/handshake: or two bytes back, 0 and the reason
//!    | -- 1 link, 2 or 3 evidence --------> |   unattested? two bytes back as well
//!    |    or 4 and a rejection notice       |   links/rejections; a node without notices refuses the hello
//!    | <-- hello {me, you, key, session} -- |   evidence: then {length u32, document}, and the end
//!    | -- request 1, request 2, frame --->  |   links/pipe: {length u32, id u64, kind u8, body}
//!    | <---------- answer 2, answer 1 ----- |
//! ```
//! One link per peer in each direction, dialled on demand: the dialler asks, the acceptor answers. A link ends
//! with the incarnation of either side. What a request means is none of this file's business.

mod accept;
mod dial;
mod doubt;
mod greetings;
mod handshake;
mod pipe;
mod rejections;
mod stats;

pub use accept::LinkListener;
pub use rejections::Notice;
pub use stats::LinkStats;

use crate::endpoint::Endpoint;
use crate::lock;
use crate::quota::Quota;
use crate::tls::{PinDiffers, TlsFault, TlsIdentity};
use futures_util::future::BoxFuture;
use pipe::Pipe;
use rejections::Rejections;
use stats::Counts;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use synod_wire::hello::HelloRefused;
use synod_wire::{ClusterId, Hash, Incarnation, SessionKey, Token};
use tokio::sync::watch;

/// Deadline for a TCP connection, and again for TLS and both hellos. The dialler adds the round trips that it measured.
pub const HANDSHAKE_MAX: Duration = Duration::from_secs(2);
/// An evidence document takes no longer, hellos included, which have [`HANDSHAKE_MAX`] of it; a quote that is taken for it is slow on some hardware.
pub const EVIDENCE_WITHIN: Duration = Duration::from_secs(15);
/// Documents that are being handed over at one time.
const EVIDENCE_AT_ONCE: usize = 16;
/// Those of one member: a redial after a loss that only it noticed.
const EVIDENCE_PER_MEMBER: usize = 2;
/// Strangers that are being shaken hands with at one time.
pub const HANDSHAKES_MAX: usize = 32;
/// Those of one address (IPv6: of one /64). A handshake of somebody honest takes milliseconds, and whoever has to make room
/// dials again.
pub const HANDSHAKES_PER_ADDRESS: usize = 8;
/// Those of an address that stands for many members: this very machine, or the gateway before it. Still not all.
pub const HANDSHAKES_PER_SHARED_ADDRESS: usize = 24;
/// Longest body of a message.
pub const BODY_LEN_MAX: usize = 4 << 20;
/// Requests of one link without an answer.
pub const IN_FLIGHT_MAX: usize = 256;
/// A second incoming link of one member is its redial after a loss that only it noticed; a third ends the first.
pub const INCOMING_PER_PEER_MAX: usize = 2;
/// A link without a message for so long is closed; the next call dials again.
pub const IDLE_MAX: Duration = Duration::from_secs(60);
/// What the other machine has not taken by then ends a link. Frames have no answers that could be missed, and a path that forgot a connection would swallow them
/// for as long as [`IDLE_MAX`]: a member whose word over its link is wanted is believed without one for half of that (`beats`).
#[cfg(target_os = "linux")]
const UNTAKEN_MAX: Duration = Duration::from_secs(10);
/// Links of ended incarnations are looked for this often.
const PRUNE_EVERY: Duration = Duration::from_millis(250);

/// Who we are on every link.
#[derive(Clone, Copy, Debug)]
pub struct LinkSettings {
    /// Which cluster.
    pub cluster: ClusterId,
    /// Our token.
    pub me: Token,
    /// Our registration.
    pub incarnation: Incarnation,
    /// Everybody reaches us from one address, a gateway's.
    pub behind_gateway: bool,
}

/// Who is at the other end; verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LinkPeer {
    /// Its token.
    pub token: Token,
    /// In this incarnation.
    pub incarnation: Incarnation,
}

/// What the links look up.
pub trait PeerResolver: synod_wire::seal::Sessions + Send + Sync + 'static {
    /// Where this member's link listens.
    fn endpoint(&self, token: Token) -> Option<Endpoint>;
    /// Hash of the log's first entry, once known.
    fn log_id(&self) -> Option<Hash>;
    /// Does this member's evidence hold now? Without it there is no link in either direction.
    fn admitted(&self, peer: LinkPeer) -> bool;
    /// Our own evidence, for whoever asks before he admits us, or in order to go on admitting us. Any registered member
    /// may be `peer`, admitted or not.
    fn evidence(&self, peer: LinkPeer, wanted: Wanted) -> BoxFuture<'static, Option<Vec<u8>>>;
}

/// Which evidence of a member is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// The document with this hash, as the contract names it.
    Registered(Hash),
    /// A quote that is taken now, over this challenge: fresh without the chain's help.
    Fresh([u8; 32]),
}

/// What a member answered when it was asked for its evidence. Its bytes are not believed; the key is this connection's.
pub struct Fetched {
    /// The document.
    pub document: Vec<u8>,
    /// SHA-256 of the SubjectPublicKeyInfo that it showed; it is pinned for this incarnation.
    pub spki: Hash,
}

/// What the links carry to.
pub trait LinkService: Send + Sync + 'static {
    /// Answer a request; after 60 s nobody waits any more.
    fn answer(&self, from: LinkPeer, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>>;
    /// A frame where UDP cannot go; must not block.
    fn frame(&self, from: LinkPeer, bytes: Vec<u8>);
    /// A link ended, and this member's machine says that nobody listens at its port; must not block.
    fn refused(&self, peer: LinkPeer);
}

/// Why a call got no answer.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The port.
    #[error(
        "cannot listen for peer connections on {address}: {why}. Stop the process that uses the port (possibly \
         another copy of this node), or set --link-port"
    )]
    Bind {
        /// Which.
        address: SocketAddr,
        /// What the system says.
        why: std::io::Error,
    },
    /// No random numbers, most likely.
    #[error(transparent)]
    Tls(#[from] TlsFault),
    /// The contract does not list it.
    #[error("token {token} is not a registered member")]
    NotAMember {
        /// Whom we meant.
        token: Token,
    },
    /// Its evidence is not admitted.
    #[error(
        "token {token} is not admitted because its evidence has not passed verification; see GET /members"
    )]
    NotAdmitted {
        /// Whom we meant.
        token: Token,
    },
    /// It does not hold this document (yet), or cannot take a quote now.
    #[error("token {token} at {endpoint} cannot provide the requested evidence now ({wanted:?})")]
    NoEvidence {
        /// Whom we meant.
        token: Token,
        /// Where.
        endpoint: Endpoint,
        /// Asked for.
        wanted: Wanted,
    },
    /// The contract lists no usable endpoint.
    #[error(
        "token {token} has no usable endpoint. Its owner must set an IP address, or a name under a --gateway \
         domain, in the contract"
    )]
    NoAddress {
        /// Whom we meant.
        token: Token,
    },
    /// TCP or TLS did not come about.
    #[error("token {token} at {endpoint}: {why}")]
    Dial {
        /// Whom we meant.
        token: Token,
        /// Where.
        endpoint: Endpoint,
        /// What the system or TLS says.
        why: String,
    },
    /// Another key than this member's.
    #[error("token {token} at {endpoint}: {why}")]
    Pin {
        /// Whom we meant.
        token: Token,
        /// Where.
        endpoint: Endpoint,
        /// Expected and found.
        why: PinDiffers,
    },
    /// Who answered is not whom we meant.
    #[error("token {token} at {endpoint}: {why}")]
    Hello {
        /// Whom we meant.
        token: Token,
        /// Where.
        endpoint: Endpoint,
        /// Expected and found.
        why: HelloRefused,
    },
    /// It refused our hello.
    #[error("token {token} at {endpoint} refused the handshake: {reason}; see that node's log")]
    RefusedThere {
        /// Whom we meant.
        token: Token,
        /// Where.
        endpoint: Endpoint,
        /// Label of the reason.
        reason: &'static str,
    },
    /// Dialling failed a moment ago.
    #[error("token {token}: next connection attempt in {wait_ms} ms; last error: {last}")]
    BackOff {
        /// Whom we meant.
        token: Token,
        /// How long.
        wait_ms: u64,
        /// The last failure.
        last: String,
    },
    /// Our own message is longer than a link carries.
    #[error("a message of {len} bytes exceeds the link limit of {BODY_LEN_MAX} bytes")]
    TooLong {
        /// Its length.
        len: usize,
    },
    /// Too many requests wait.
    #[error("token {token}: too many requests in flight (limit {IN_FLIGHT_MAX})")]
    Busy {
        /// Whom we meant.
        token: Token,
    },
    /// The link ended under the call.
    #[error("link with token {token} ended: {why}")]
    Ended {
        /// Whom we meant.
        token: Token,
        /// Why.
        why: String,
    },
    /// The caller's own limit.
    #[error("token {token} did not answer within {deadline_ms} ms")]
    Deadline {
        /// Whom we meant.
        token: Token,
        /// The limit.
        deadline_ms: u64,
    },
}

/// All links of this node. A clone is the same links.
#[derive(Clone)]
pub struct Links(Arc<Shared>);

/// What all tasks of the links share.
struct Shared {
    settings: LinkSettings,
    session: Arc<SessionKey>,
    tls: TlsIdentity,
    book: Arc<dyn PeerResolver>,
    service: Arc<dyn LinkService>,
    counts: Counts,
    /// Keys that verified hellos have named.
    pins: Mutex<BTreeMap<Token, (Incarnation, Hash)>>,
    slots: Mutex<BTreeMap<Token, dial::Slot>>,
    pipes: Mutex<Vec<Arc<Pipe>>>,
    /// Places for evidence that is being handed over.
    handing_over: Arc<Quota<Token>>,
    rejections: Mutex<Rejections>,
    stop: watch::Sender<bool>,
}

impl Links {
    /// Take the port, before registration: a port that is taken must not cost a transaction.
    pub fn bind(address: SocketAddr) -> Result<LinkListener, LinkError> {
        LinkListener::bind(address)
    }

    /// Ask a member; dials when there is no link.
    pub async fn call(
        &self,
        to: Token,
        request: Vec<u8>,
        deadline: Duration,
    ) -> Result<Vec<u8>, LinkError> {
        let asked = async {
            let pipe = dial::link(&self.0, to).await?;
            pipe.request(request).await
        };
        match tokio::time::timeout(deadline, asked).await {
            Ok(outcome) => outcome,
            Err(_) => {
                dial::missed(&self.0, to);
                let deadline_ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
                Err(LinkError::Deadline {
                    token: to,
                    deadline_ms,
                })
            }
        }
    }

    /// Send a frame where UDP does not go. Success says that it was queued, not that it arrived.
    pub async fn frame(
        &self,
        to: Token,
        frame: Vec<u8>,
        deadline: Duration,
    ) -> Result<(), LinkError> {
        let sent = async { dial::link(&self.0, to).await?.frame(frame).await };
        tokio::time::timeout(deadline, sent)
            .await
            .unwrap_or_else(|_| {
                let deadline_ms = u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX);
                Err(LinkError::Deadline {
                    token: to,
                    deadline_ms,
                })
            })
    }

    /// Fetch a member's evidence document, over a connection of its own; no link comes of it. At most
    /// [`EVIDENCE_WITHIN`].
    pub async fn evidence(&self, to: Token, wanted: Wanted) -> Result<Fetched, LinkError> {
        dial::evidence(&self.0, to, wanted).await
    }

    /// Tells a member why this node rejects its evidence, over a connection of its own.
    pub async fn notify_rejected(&self, to: Token, why: &Notice) -> Result<(), LinkError> {
        dial::notify_rejected(&self.0, to, why).await
    }

    /// The members that reject this node's evidence.
    pub fn rejected_by(&self) -> Vec<(Token, Notice)> {
        lock(&self.0.rejections).list()
    }

    /// Counts since the start.
    pub fn stats(&self) -> LinkStats {
        self.0.counts.read(self.0.lock_pipes().len())
    }

    /// End links of ended incarnations now; also done four times a second.
    pub fn prune(&self) {
        self.0.prune();
    }

    /// End every link and stop listening. No call succeeds afterwards.
    pub fn close_all(&self) {
        self.0.stop.send_replace(true);
        for pipe in self.0.lock_pipes().drain(..) {
            pipe.close("this node is closing its links");
        }
    }
}

impl Shared {
    /// Is this still the registered incarnation with evidence that holds, and are we still ours?
    fn is_current(&self, peer: LinkPeer) -> bool {
        let registered = |token| self.book.session(token).map(|(incarnation, _)| incarnation);
        let me = self.settings;
        self.book.admitted(peer)
            && registered(peer.token) == Some(peer.incarnation)
            && registered(me.me).is_none_or(|incarnation| incarnation == me.incarnation)
    }

    fn prune(&self) {
        let ended: Vec<_> = self
            .lock_pipes()
            .iter()
            .filter(|pipe| !self.is_current(pipe.peer()))
            .map(Arc::clone)
            .collect();
        ended.iter().for_each(|pipe| pipe.close(ENDED_INCARNATION));
        let members = |token: &Token| self.book.session(*token).is_some();
        lock(&self.slots).retain(|token, _| members(token));
        lock(&self.pins).retain(|token, _| members(token));
        lock(&self.rejections).prune(Instant::now(), |peer| {
            let session = self.book.session(peer.token);
            session.is_some_and(|(incarnation, _)| incarnation == peer.incarnation)
        });
    }

    /// The key that this incarnation's verified hello named.
    fn pin(&self, peer: LinkPeer) -> Option<Hash> {
        lock(&self.pins)
            .get(&peer.token)
            .filter(|(i, _)| *i == peer.incarnation)
            .map(|(_, pin)| *pin)
    }

    fn learn_pin(&self, peer: LinkPeer, spki: Hash) {
        lock(&self.pins).insert(peer.token, (peer.incarnation, spki));
    }

    fn stopped(&self) -> bool {
        *self.stop.borrow()
    }

    fn lock_pipes(&self) -> MutexGuard<'_, Vec<Arc<Pipe>>> {
        lock(&self.pipes)
    }
}

const ENDED_INCARNATION: &str = "one side restarted or left, or its evidence is no longer valid";

#[cfg(test)]
mod tests;

/// Others wait for what a link carries: small messages leave at once, and what was lost is sent again at an even pace. Without that the kernel waits twice as
/// long after each loss, and a network that loses a fifth of its frames silences a link for seconds.
fn hurry(tcp: &tokio::net::TcpStream) -> std::io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        let socket = socket2::SockRef::from(tcp);
        let even = socket.set_tcp_thin_linear_timeouts(true);
        let limited = socket.set_tcp_user_timeout(Some(UNTAKEN_MAX));
        if let Err(why) = even.and(limited) {
            tracing::debug!(%why, "cannot set TCP retransmission options; using the kernel's defaults");
        }
    }
    tcp.set_nodelay(true)
}
