//! Carries Raft RPCs over the peer links, and queues the frames that arrive on links for the driver. Each peer has a
//! share of the queue and a rate limit.

use crate::clock::Clock;
use crate::lock;
use crate::observe::metrics::Metrics;
use crate::peers::heartbeats::LinkHeartbeats;
use crate::peers::packet_filter::{Budgets, TRADES_PER_S, Topic};
use crate::peers::reception::Reception;
use futures_util::future::{BoxFuture, FutureExt};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use synod_log::{Files, Log, Peer, PendingRepair, Transport, TransportError};
use synod_net::links::{LinkError, LinkPeer, LinkService, Links};
use synod_net::paths::PeerPath;
use synod_net::quota::{Permit, Quota};
use synod_wire::Token;
use synod_wire::message::Kind;
use synod_wire::signed::{FRAME_LEN_MAX, Heading};
use tokio::sync::mpsc;

/// Capacity of the queue to the driver.
const FRAMES_MAX: usize = 1_024;
/// One peer's share. Behind a gateway all heartbeats use this queue, so one peer must not fill it.
const FRAMES_PER_PEER_MAX: usize = 256;
/// Frames of one peer that are not about trades: ten heartbeats a second, and some more in an election.
const OTHERS_PER_S: u32 = 500;

/// Sends Raft RPCs. It exists before the links do, because the log opens first.
#[derive(Default)]
pub struct LinkTransport(OnceLock<Links>);

impl LinkTransport {
    /// Starts to use these links. Only the first call has an effect.
    pub fn connect(&self, links: Links) {
        let _ = self.0.set(links);
    }
}

impl Transport for LinkTransport {
    fn call(
        &self,
        to: Token,
        request: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        let links = self.0.get().cloned();
        async move {
            let links = links
                .ok_or_else(|| TransportError::unsent("peer connections are not started yet"))?;
            let answer = links.call(to, request, deadline).await;
            answer.map_err(|why| match why {
                // The request may have been sent, so its outcome is unknown.
                LinkError::Ended { .. } | LinkError::Deadline { .. } => {
                    TransportError::new(why.to_string())
                }
                _ => TransportError::unsent(why.to_string()),
            })
        }
        .boxed()
    }
}

/// The queue of frames from the links to the driver.
pub struct Inbox {
    queue: mpsc::Sender<Waiting>,
    places: Arc<Quota<Token>>,
    budgets: Mutex<Budgets>,
    link_heartbeats: LinkHeartbeats,
    pub(crate) clock: Clock,
    metrics: Arc<Metrics>,
}

/// A queued frame. Dropping it frees its slot.
pub struct Waiting {
    pub(crate) frame: Vec<u8>,
    /// The peer of the link, which may have relayed the frame.
    pub(crate) peer: Token,
    _place: Permit<Token>,
}

impl Inbox {
    /// Returns the inbox and the driver's end of it. `clock` must be the driver's clock.
    pub fn new(clock: Clock, metrics: Arc<Metrics>) -> (Self, mpsc::Receiver<Waiting>) {
        let (queue, driver) = mpsc::channel(FRAMES_MAX);
        let inbox = Self {
            queue,
            places: Quota::new(FRAMES_MAX),
            budgets: Mutex::default(),
            link_heartbeats: LinkHeartbeats::default(),
            clock,
            metrics,
        };
        (inbox, driver)
    }

    pub(crate) fn link_heartbeats(&self) -> LinkHeartbeats {
        self.link_heartbeats.clone()
    }

    /// Drops and counts a frame that exceeds the peer's share or rate. As with UDP, the sender retransmits.
    pub(crate) fn put(&self, now: u64, from: LinkPeer, mut frame: Vec<u8>) {
        let heading = Heading::read(&frame);
        if let Some(beat) = heading.filter(|heading| heading.kind == Kind::Heartbeat)
            && (beat.sender, beat.incarnation) == (from.token, from.incarnation)
        {
            self.link_heartbeats.record(now, from, beat.sequence);
        }
        if frame.len() > FRAME_LEN_MAX {
            // Keep just enough for the driver to reject it as too long.
            frame.truncate(FRAME_LEN_MAX + 1);
            frame.shrink_to_fit();
        }
        let Some(place) = self.places.take(from.token, FRAMES_PER_PEER_MAX) else {
            return self.metrics.frame_refused("queue full");
        };
        let topic = match heading.is_some_and(Heading::is_causal) {
            true => Topic::Trade,
            false => Topic::Other,
        };
        if !self.pay(now, from.token, topic, &frame) {
            return;
        }
        // This fails only after the driver has stopped.
        let _ = self.queue.try_send(Waiting {
            frame,
            peer: from.token,
            _place: place,
        });
    }

    /// Charges a frame to the peer's budget. Returns false and counts the frame if the budget is used up.
    fn pay(&self, now: u64, peer: Token, topic: Topic, frame: &[u8]) -> bool {
        let limit = match topic {
            Topic::Trade => TRADES_PER_S,
            Topic::Other | Topic::Former => OTHERS_PER_S,
        };
        let allowed = lock(&self.budgets).spend_by_link(now, peer, topic, topic.cost(frame), limit);
        if !allowed {
            self.metrics.frame_refused("too many by link");
        }
        allowed
    }
}

/// Handles incoming requests and frames.
pub(crate) struct PeerService {
    /// Answers Raft RPCs, after its fencing checks. It is empty only during `repair`.
    pub log: Arc<OnceLock<Log>>,
    /// Answers them until the log has started.
    pub repair: Weak<PendingRepair>,
    /// Queues frames for the driver.
    pub frames: Inbox,
    /// Verifies trade frames.
    pub reception: Arc<Reception>,
    /// Receives the peers whose host refused a connection.
    pub refused: mpsc::Sender<LinkPeer>,
}

impl PeerService {
    pub(crate) fn new(
        files: &Files,
        frames: Inbox,
        reception: Arc<Reception>,
        refused: mpsc::Sender<LinkPeer>,
    ) -> Self {
        let repair = files.pending_repair();
        Self {
            log: Arc::default(),
            repair: repair.as_ref().map(Arc::downgrade).unwrap_or_default(),
            frames,
            reception,
            refused,
        }
    }
}

impl LinkService for PeerService {
    fn answer(&self, from: LinkPeer, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        let peer = Peer {
            token: from.token,
            incarnation: from.incarnation,
        };
        match (self.repair.upgrade(), self.log.get()) {
            (_, Some(log)) => {
                let log = log.clone();
                async move { log.serve_owned(peer, request).await }.boxed()
            }
            (Some(repair), None) => repair.serve(peer, request),
            // The start has failed, and the links are about to close.
            (None, None) => std::future::ready(Vec::new()).boxed(),
        }
    }

    fn frame(&self, from: LinkPeer, bytes: Vec<u8>) {
        // A frame would be out of date when the driver starts.
        if self.log.get().is_none() {
            return;
        }
        let now = self.frames.clock.now_ms();
        if !self.reception.is_trade(&bytes) {
            self.frames.put(now, from, bytes);
        } else if self.frames.pay(now, from.token, Topic::Trade, &bytes) {
            self.reception
                .receive_trade(bytes, PeerPath::Link, Some(from.token));
        }
    }

    fn refused(&self, peer: LinkPeer) {
        // If the queue is full, the failure detector notices a little later.
        let _ = self.refused.try_send(peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::signed::FrameSigner;
    use synod_wire::{ClusterId, Hash, Incarnation, Message, SessionKey};

    const BOOT: Incarnation = Incarnation(1);
    const ONE: LinkPeer = LinkPeer {
        token: Token(1),
        incarnation: BOOT,
    };
    const TWO: LinkPeer = LinkPeer {
        token: Token(2),
        incarnation: BOOT,
    };

    fn inbox() -> (Inbox, mpsc::Receiver<Waiting>, Arc<Metrics>) {
        let metrics = Arc::new(Metrics::default());
        let (inbox, driver) = Inbox::new(Clock::start(), Arc::clone(&metrics));
        (inbox, driver, metrics)
    }

    /// A frame whose header says so; nothing here looks further.
    fn headed(author: Token, kind: Kind) -> Vec<u8> {
        const KIND_AT: usize = 6;
        let key = SessionKey::from_bytes(&[3; 32]).unwrap();
        let mut frame_signer = FrameSigner::new(ClusterId(Hash([1; 32])), author, BOOT);
        let mut frame = frame_signer.sign(&key, None, &Message::Leave);
        frame[KIND_AT] = kind as u8;
        frame
    }

    #[test]
    fn flooding_member_does_not_block_other_members_frames() {
        let (inbox, mut driver, metrics) = inbox();
        for _ in 0..2 * FRAMES_MAX {
            inbox.put(0, ONE, vec![1; 10 * FRAME_LEN_MAX]);
        }
        inbox.put(0, TWO, vec![2]);
        for _ in 0..FRAMES_PER_PEER_MAX {
            let long = driver.try_recv().unwrap().frame;
            assert_eq!(long.len(), FRAME_LEN_MAX + 1);
            assert!(long.capacity() < 2 * FRAME_LEN_MAX, "{}", long.capacity());
        }
        assert_eq!(driver.try_recv().unwrap().frame, [2_u8]);
        assert!(driver.try_recv().is_err());
        let dropped = (2 * FRAMES_MAX - FRAMES_PER_PEER_MAX) as u64;
        assert_eq!(metrics.counted().refused["queue full"], dropped);
        inbox.put(0, ONE, vec![1]);
        assert!(driver.try_recv().is_ok(), "there is room again");
    }

    /// However fast the driver is: each frame costs it a signature.
    #[test]
    fn link_budget_covers_relayed_frames_too() {
        let (inbox, mut driver, metrics) = inbox();
        let mut passes = |now: u64, peer: LinkPeer, frame: &[u8]| {
            inbox.put(now, peer, frame.to_vec());
            driver.try_recv().is_ok()
        };
        let [own, of_another] = [1, 9].map(|author| headed(Token(author), Kind::TradeRequest));
        let beat = headed(ONE.token, Kind::Heartbeat);
        let sent = (0..3 * TRADES_PER_S).map(|n| if n % 2 == 0 { &own } else { &of_another });
        let passed = sent.filter(|frame| passes(0, ONE, frame)).count();
        assert_eq!(passed, TRADES_PER_S as usize / 2, "each has two signatures");
        let beats = (0..3 * OTHERS_PER_S).filter(|_| passes(999, ONE, &beat));
        let beats = beats.count();
        assert_eq!(beats, OTHERS_PER_S as usize, "trades take none of them");
        assert!(passes(999, TWO, &own), "nor has anybody else less");
        assert!(passes(1_000, ONE, &own) && passes(1_000, ONE, &beat));
        let refused = u64::from(2 * (TRADES_PER_S + OTHERS_PER_S) + TRADES_PER_S / 2);
        assert_eq!(metrics.counted().refused["too many by link"], refused);
    }

    #[test]
    fn link_heartbeat_counts_only_from_its_authors_own_link() {
        let (inbox, _driver, _) = inbox();
        let link_heartbeats = inbox.link_heartbeats();
        inbox.put(5, TWO, headed(ONE.token, Kind::Heartbeat));
        inbox.put(5, ONE, headed(ONE.token, Kind::Leave));
        let later = LinkPeer {
            incarnation: Incarnation(2),
            ..ONE
        };
        inbox.put(5, later, headed(ONE.token, Kind::Heartbeat));
        assert!(link_heartbeats.newest(ONE.token, BOOT).is_none());
        inbox.put(5, ONE, headed(ONE.token, Kind::Heartbeat));
        assert!(link_heartbeats.newest(ONE.token, BOOT).is_some());
        assert!(
            link_heartbeats
                .newest(ONE.token, later.incarnation)
                .is_none()
        );
    }
}
