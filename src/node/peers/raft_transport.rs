//! Between the engine of the log and the links: the engine knows tokens, the links know sockets.
//!
//! Frames that come over links wait here for the driver, if their sender has a place and may cause one more signature to be verified (`porter/budgets`).

use crate::clock::Clock;
use crate::observe::metrics::Metrics;
use crate::peers::heartbeats::LinkHeartbeats;
use crate::peers::packet_filter::{Budgets, Topic};
use futures_util::future::{BoxFuture, FutureExt};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use synod_counter::{Courier, CourierError, Engine, Peer};
use synod_net::links::{LinkError, LinkPeer, LinkService, Links};
use synod_net::quota::{Permit, Quota};
use synod_wire::Token;
use synod_wire::message::Kind;
use synod_wire::seal::{FRAME_LEN_MAX, Heading};
use tokio::sync::mpsc;

/// Frames that came over links and wait for the driver.
const FRAMES_MAX: usize = 1_024;
/// Those of one member. Behind a gateway everybody's heartbeats come this way, and none may be kept out by a member that says too much.
const FRAMES_OF_ONE: usize = 256;
/// Parts of trades that one member may say or hand on in a second: each costs a signature or more. Twice what the busiest says that we measured, copies included
/// (docs/benchmarks.md), and what a newcomer asks for beside it.
const TRADES_PER_S: u32 = 4_000;
/// Everything else of one member: ten heartbeats a second, and some more in an election.
const OTHERS_PER_S: u32 = 500;

/// Carries the engine's requests out. Made before the links are: the engine opens first.
#[derive(Default)]
pub struct LinkTransport(OnceLock<Links>);

impl LinkTransport {
    /// Links are up.
    pub fn connect(&self, links: Links) {
        // set once per boot; a second call would be a bug and changes nothing
        let _ = self.0.set(links);
    }
}

impl Courier for LinkTransport {
    fn call(
        &self,
        to: Token,
        request: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, CourierError>> {
        let links = self.0.get().cloned();
        async move {
            let links = links
                .ok_or_else(|| CourierError::unsent("peer connections are not started yet"))?;
            let answer = links.call(to, request, deadline).await;
            answer.map_err(|why| match why {
                // a deadline may have passed while we dialled, too: then nobody knows
                LinkError::Ended { .. } | LinkError::Deadline { .. } => {
                    CourierError::new(why.to_string())
                }
                _ => CourierError::unsent(why.to_string()),
            })
        }
        .boxed()
    }
}

/// Frames on their way from the links to the driver.
pub struct Inbox {
    queue: mpsc::Sender<Waiting>,
    places: Arc<Quota<Token>>,
    budgets: Mutex<Budgets>,
    link_heartbeats: LinkHeartbeats,
    clock: Clock,
    metrics: Arc<Metrics>,
}

/// One of them; its place is free again when this is dropped.
pub struct Waiting {
    pub(crate) frame: Vec<u8>,
    _place: Permit<Token>,
}

impl Inbox {
    /// Empty, and what the driver reads. Both go by this clock.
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

    /// Heartbeats that came over links of their authors, from now on.
    pub(crate) fn link_heartbeats(&self) -> LinkHeartbeats {
        self.link_heartbeats.clone()
    }

    /// Without a place or a budget it is dropped and counted, as with UDP; whoever sent it sends again.
    fn put(&self, now: u64, from: LinkPeer, mut frame: Vec<u8>) {
        let heading = Heading::read(&frame);
        if let Some(beat) = heading.filter(|heading| heading.kind == Kind::Heartbeat)
            && (beat.sender, beat.incarnation) == (from.token, from.incarnation)
        {
            self.link_heartbeats.hear(now, from, beat.sequence);
        }
        if frame.len() > FRAME_LEN_MAX {
            // enough to be refused for its length
            frame.truncate(FRAME_LEN_MAX + 1);
            frame.shrink_to_fit();
        }
        let Some(place) = self.places.take(from.token, FRAMES_OF_ONE) else {
            return self.metrics.frame_refused("queue full");
        };
        let (topic, most) = match heading.is_some_and(Heading::is_causal) {
            true => (Topic::Trade, TRADES_PER_S),
            false => (Topic::Rest, OTHERS_PER_S),
        };
        if !self.may_spend(now, from.token, topic, most) {
            return self.metrics.frame_refused("too many by link");
        }
        // a driver that has stopped hears nothing
        let _ = self.queue.try_send(Waiting {
            frame,
            _place: place,
        });
    }

    fn may_spend(&self, now: u64, peer: Token, topic: Topic, most: u32) -> bool {
        // numbers are whole whoever panicked
        let mut budgets = self.budgets.lock().unwrap_or_else(PoisonError::into_inner);
        budgets.spend_by_link(now, peer, topic, most)
    }
}

/// Answers what comes in over links.
pub struct Service {
    /// Its gate comes first.
    pub engine: Engine,
    /// Frames go the same way as datagrams.
    pub frames: Inbox,
    /// Whose machine says that nobody listens at its port.
    pub refused: mpsc::Sender<LinkPeer>,
}

impl LinkService for Service {
    fn answer(&self, from: LinkPeer, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        let engine = self.engine.clone();
        let peer = Peer {
            token: from.token,
            incarnation: from.incarnation,
        };
        async move { engine.answer(peer, &request).await }.boxed()
    }

    fn frame(&self, from: LinkPeer, bytes: Vec<u8>) {
        self.frames.put(self.frames.clock.now_ms(), from, bytes);
    }

    fn refused(&self, peer: LinkPeer) {
        // a full queue drops: silence says the same a little later
        let _ = self.refused.try_send(peer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::seal::Sealer;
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
        let mut sealer = Sealer::new(ClusterId(Hash([1; 32])), author, BOOT);
        let mut frame = sealer.seal(&key, None, &Message::Leave);
        frame[KIND_AT] = kind as u8;
        frame
    }

    #[test]
    fn a_member_that_says_too_much_keeps_nobody_elses_frames_out() {
        let (inbox, mut driver, metrics) = inbox();
        for _ in 0..2 * FRAMES_MAX {
            inbox.put(0, ONE, vec![1; 10 * FRAME_LEN_MAX]);
        }
        inbox.put(0, TWO, vec![2]);
        for _ in 0..FRAMES_OF_ONE {
            let long = driver.try_recv().unwrap().frame;
            assert_eq!(long.len(), FRAME_LEN_MAX + 1);
            assert!(long.capacity() < 2 * FRAME_LEN_MAX, "{}", long.capacity());
        }
        assert_eq!(driver.try_recv().unwrap().frame, [2_u8]);
        assert!(driver.try_recv().is_err());
        let dropped = (2 * FRAMES_MAX - FRAMES_OF_ONE) as u64;
        assert_eq!(metrics.counted().refused["queue full"], dropped);
        inbox.put(0, ONE, vec![1]);
        assert!(driver.try_recv().is_ok(), "there is room again");
    }

    /// However fast the driver is: each frame costs it a signature.
    #[test]
    fn a_member_causes_so_many_checks_a_second_over_its_links_whoevers_frames_it_hands_on() {
        let (inbox, mut driver, metrics) = inbox();
        let mut passes = |now: u64, peer: LinkPeer, frame: &[u8]| {
            inbox.put(now, peer, frame.to_vec());
            driver.try_recv().is_ok()
        };
        let [own, of_another] = [1, 9].map(|author| headed(Token(author), Kind::TradeRequest));
        let beat = headed(ONE.token, Kind::Heartbeat);
        let sent = (0..3 * TRADES_PER_S).map(|n| if n % 2 == 0 { &own } else { &of_another });
        let passed = sent.filter(|frame| passes(0, ONE, frame)).count();
        assert_eq!(passed, TRADES_PER_S as usize);
        let beats = (0..3 * OTHERS_PER_S).filter(|_| passes(999, ONE, &beat));
        let beats = beats.count();
        assert_eq!(beats, OTHERS_PER_S as usize, "trades take none of them");
        assert!(passes(999, TWO, &own), "nor has anybody else less");
        assert!(passes(1_000, ONE, &own) && passes(1_000, ONE, &beat));
        let refused = u64::from(2 * (TRADES_PER_S + OTHERS_PER_S));
        assert_eq!(metrics.counted().refused["too many by link"], refused);
    }

    #[test]
    fn only_its_own_heartbeats_over_its_own_link_are_a_members_first_hand_word() {
        let (inbox, _driver, _) = inbox();
        let link_heartbeats = inbox.link_heartbeats();
        inbox.put(5, TWO, headed(ONE.token, Kind::Heartbeat));
        inbox.put(5, ONE, headed(ONE.token, Kind::Leave));
        let later = LinkPeer {
            incarnation: Incarnation(2),
            ..ONE
        };
        inbox.put(5, later, headed(ONE.token, Kind::Heartbeat));
        assert!(link_heartbeats.of(ONE.token, BOOT).is_none());
        inbox.put(5, ONE, headed(ONE.token, Kind::Heartbeat));
        assert!(link_heartbeats.of(ONE.token, BOOT).is_some());
        assert!(link_heartbeats.of(ONE.token, later.incarnation).is_none());
    }
}
