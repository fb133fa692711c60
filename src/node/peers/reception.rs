//! Runs on the thread that has received a frame. It filters datagrams and verifies trade frames, so the driver spends
//! no time on their signatures and a lone trade crosses no extra thread. The frames of one socket or link keep their
//! order.

use crate::clock::Clock;
use crate::observe::metrics::Metrics;
use crate::peers::directory::{AdmittedSessions, PeerDirectory};
use crate::peers::packet_filter::PacketFilter;
use std::net::SocketAddr;
use std::sync::Arc;
use synod_api::types::TraceEvent;
use synod_net::paths::PeerPath;
use synod_net::quota::{Permit, Quota};
use synod_net::udp::{FirstLook, Look, Tally, Via};
use synod_wire::batch::{BatchFrame, is_batch};
use synod_wire::signed::{Heading, Refused, Windows};
use synod_wire::{Authentic, Message, Token};
use tokio::sync::{Notify, mpsc};

/// Verified trades that may wait for the driver.
const TRADES_MAX: usize = 65_536;
/// One peer's share: twice as many as it may have open.
const TRADES_PER_PEER_MAX: usize = 16_384;
/// A frame counts as at least this many trades.
const FRAME_TRADES_MIN: usize = 32;

/// A trade frame whose signature is verified.
#[expect(clippy::large_enum_variant, reason = "the queue is short")]
pub(crate) enum TradeFrame {
    Single(Authentic<Message>, Vec<u8>),
    Batch(BatchFrame),
}

/// Dropping it frees its share of the queue.
pub(crate) struct Queued {
    pub frame: TradeFrame,
    _share: Permit<Token>,
}

pub(crate) struct Reception<D = Arc<PeerDirectory>> {
    pub filter: Arc<PacketFilter>,
    pub directory: D,
    pub metrics: Arc<Metrics>,
    pub clock: Clock,
    /// Wakes the contract watcher.
    pub poll_chain: Arc<Notify>,
    pub queue: TradeQueue,
}

pub(crate) struct TradeQueue {
    frames: mpsc::Sender<Queued>,
    shares: Arc<Quota<Token>>,
}

impl TradeQueue {
    /// Returns the queue and the driver's end of it.
    pub(crate) fn new() -> (Self, mpsc::Receiver<Queued>) {
        let (frames, driver) = mpsc::channel(TRADES_MAX / FRAME_TRADES_MIN);
        let shares = Quota::new(TRADES_MAX);
        (Self { frames, shares }, driver)
    }
}

impl Reception {
    /// Verifies a frame for which [`Self::is_trade`] holds, and queues it. `link` is the peer that sent or relayed it.
    pub(crate) fn receive_trade(&self, bytes: Vec<u8>, path: PeerPath, link: Option<Token>) {
        self.verify(&self.directory.admitted(), bytes, path, link);
    }
}

impl<D> Reception<D> {
    /// Frames in this node's own name go to the driver, which looks for an older process.
    pub(crate) fn is_trade(&self, frame: &[u8]) -> bool {
        Heading::read(frame).is_some_and(|it| it.is_causal() && it.sender != self.filter.opener.me)
    }

    fn verify(
        &self,
        members: &impl AdmittedSessions,
        bytes: Vec<u8>,
        path: PeerPath,
        link: Option<Token>,
    ) {
        let frame = match self.open(members, bytes) {
            Ok(frame) => frame,
            Err(why) => {
                let refusal = self.filter.weigh(members, self.clock.now_ms(), &why, path);
                if let Some(reason) = refusal.reason {
                    self.metrics.frame_refused(reason);
                }
                if refusal.asks_chain {
                    self.poll_chain.notify_one();
                }
                return tracing::debug!("{why}");
            }
        };
        let (author, kind, trades, bytes) = match &frame {
            TradeFrame::Single(message, bytes) => {
                (message.from(), message.value().kind(), 1, &bytes[..])
            }
            TradeFrame::Batch(it) => (it.from(), it.kind(), it.batch().offers().len(), it.bytes()),
        };
        let (peer, trades) = (link.unwrap_or(author), trades.max(FRAME_TRADES_MIN));
        let Some(share) = self
            .queue
            .shares
            .take_many(peer, trades, TRADES_PER_PEER_MAX)
        else {
            return self.metrics.frame_refused("queue full");
        };
        self.metrics.frame_received(kind, path);
        self.metrics.trace_frame(TraceEvent::Receive, link, bytes);
        // This fails only after the driver has stopped.
        let _ = self.queue.frames.try_send(Queued {
            frame,
            _share: share,
        });
    }

    fn open(&self, members: &impl AdmittedSessions, bytes: Vec<u8>) -> Result<TradeFrame, Refused> {
        if is_batch(&bytes) {
            return self
                .filter
                .opener
                .open_batch(&bytes, members)
                .map(TradeFrame::Batch);
        }
        // Trade frames have no replay window.
        let message = self
            .filter
            .opener
            .open(&bytes, members, &mut Windows::default())?;
        Ok(TradeFrame::Single(message, bytes))
    }
}

impl FirstLook for Reception {
    fn look(&self, datagram: &[u8], from: SocketAddr, via: Via) -> Look {
        let (members, now) = (self.directory.admitted(), self.clock.now_ms());
        match self.filter.check(&members, now, datagram, from, via.into()) {
            Ok(frame) => Look::HandOn(frame),
            Err(refusal) => {
                if refusal.asks_chain {
                    self.poll_chain.notify_one();
                }
                refusal.reason.map_or(Look::Forget, Look::Refuse)
            }
        }
    }

    fn count(&self, refused: &Tally) {
        self.metrics.frames_refused(refused);
    }

    fn divert(&self, frame: Vec<u8>, via: Via) -> Option<Vec<u8>> {
        if !self.is_trade(&frame) {
            return Some(frame);
        }
        self.receive_trade(frame, via.into(), None);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peers::packet_filter::tests::{ALICE, FIRST, filter, reported, trade};

    #[test]
    fn a_forged_trade_is_counted_and_a_flooding_peer_fills_only_its_own_share() {
        let ((filter, members), (queue, mut driver)) = (filter(), TradeQueue::new());
        let reception = Reception {
            filter: filter.into(),
            directory: (),
            metrics: Arc::default(),
            clock: Clock::start(),
            poll_chain: Arc::default(),
            queue,
        };
        let receive = |frame: &[u8], peer| {
            reception.verify(&members, frame.to_vec(), PeerPath::Link, Some(peer))
        };
        let [[genuine, _], [forged, _]] = [2, 5].map(|key| reported(ALICE, FIRST, key, &trade()));
        assert!(reception.is_trade(&genuine));
        receive(&forged, ALICE);
        assert!(driver.is_empty());
        let share = TRADES_PER_PEER_MAX / FRAME_TRADES_MIN;
        (0..=share).for_each(|_| receive(&genuine, ALICE));
        receive(&genuine, Token(7));
        assert_eq!(driver.len(), share + 1);
        drop(driver.try_recv());
        receive(&genuine, ALICE);
        let refused = reception.metrics.counted().refused;
        assert_eq!((refused["signature"], refused["queue full"]), (1, 1));
    }
}
