//! Signs outgoing messages and sends each over the paths that its receiver needs. Datagrams are encrypted with the group
//! key. Links use TLS, so they also reach members of another app, which have another group key.

use crate::driver::context::Context;
use crate::peers::directory::PeerDirectory;
use std::sync::Arc;
use synod_api::types::TraceEvent;
use synod_net::paths::{PathSelector, PeerPath};
use synod_net::send_queue::SendQueues;
use synod_net::udp::Udp;
use synod_wire::batch::fits_datagram;
use synod_wire::group::FrameKey;
use synod_wire::message::Kind;
use synod_wire::signed::FrameSigner;
use synod_wire::{ChainView, GroupKey, Message, Token};

/// A path is open for this many heartbeats after its last frame, so another is tried before a peer is suspected.
const PATH_OPEN_HEARTBEATS: u64 = 3;

/// Unreliable delivery to peers.
pub(super) trait Network {
    async fn multicast(&mut self, datagram: &[u8]);
    async fn unicast(&mut self, to: Token, datagram: &[u8]);
    fn link(&mut self, to: Token, frame: Vec<u8>);
    /// Drops the queues of all other peers.
    fn retain(&mut self, stays: impl Fn(Token) -> bool);
}

pub(crate) struct Sockets {
    pub udp: Arc<Udp>,
    pub queues: SendQueues,
    pub directory: Arc<PeerDirectory>,
}

impl Network for Sockets {
    async fn multicast(&mut self, datagram: &[u8]) {
        self.udp.send_all(datagram).await;
    }

    async fn unicast(&mut self, to: Token, datagram: &[u8]) {
        match self.directory.udp(to) {
            Some(address) => self.udp.send_to(address, datagram).await,
            None => tracing::debug!("the address of node {to} is not known yet"),
        }
    }

    fn link(&mut self, to: Token, frame: Vec<u8>) {
        self.queues.send(to, frame);
    }

    fn retain(&mut self, stays: impl Fn(Token) -> bool) {
        self.queues.keep(stays);
    }
}

#[derive(Clone, Copy)]
pub(super) enum Route {
    /// To every member.
    All(Kind),
    /// To one member.
    One(Kind, Token),
    /// A frame of any author that this member has asked for, or may have missed. It takes only the link.
    Relay(Token),
}

pub(super) struct Outbound<N> {
    cx: Arc<Context>,
    pub network: N,
    paths: PathSelector,
    frame_signer: FrameSigner,
    key: FrameKey,
    /// The other active members.
    peers: Vec<Token>,
    /// The contract has removed this node, so no peer would accept its frames.
    outgoing: bool,
}

impl<N: Network> Outbound<N> {
    pub(super) fn new(cx: Arc<Context>, network: N, group: &GroupKey, view: &ChainView) -> Self {
        let config = &cx.config;
        let open_ms = config.timing.heartbeat_ms * PATH_OPEN_HEARTBEATS;
        let mut outbound = Self {
            network,
            paths: PathSelector::new(config.transport, open_ms),
            frame_signer: FrameSigner::new(config.cluster(), config.token, cx.incarnation),
            key: group.of(config.token, &cx.session.public()),
            peers: Vec::new(),
            outgoing: false,
            cx,
        };
        outbound.follow(view, view, false);
        outbound
    }

    pub(super) fn change_session(&mut self, cx: Arc<Context>, group: &GroupKey) {
        self.frame_signer = FrameSigner::new(cx.config.cluster(), cx.config.token, cx.incarnation);
        self.key = group.of(cx.config.token, &cx.session.public());
        self.cx = cx;
    }

    pub(super) fn peers(&self) -> &[Token] {
        &self.peers
    }

    /// Takes a new view of the contract, and forgets the paths to incarnations that have ended.
    pub(super) fn follow(&mut self, before: &ChainView, view: &ChainView, outgoing: bool) {
        let stays = |token: Token| {
            let incarnation = |view: &ChainView| view.member(token).map(|m| m.incarnation);
            incarnation(view).is_some() && incarnation(view) == incarnation(before)
        };
        self.paths.keep(stays);
        self.network.retain(stays);
        let me = self.cx.config.token;
        let others = view.members.iter().filter(|m| m.active && m.token != me);
        self.peers = others.map(|m| m.token).collect();
        self.outgoing = outgoing;
    }

    /// Learns from a peer's current message which paths work.
    pub(super) fn heard(&mut self, now: u64, from: Token, path: PeerPath, message: &Message) {
        self.paths.heard(now, from, path);
        if let Message::Heartbeat(beat) = message {
            let misses_us = beat.unheard.contains(&self.cx.config.token);
            self.paths.told(from, misses_us);
        }
    }

    /// The peers that should send their heartbeats over the link: those whose datagrams are missing, and the `wanted`.
    pub(super) fn unheard(&self, now: u64, wanted: impl Fn(Token) -> bool) -> Vec<Token> {
        let mut unheard = self.peers.clone();
        unheard.retain(|token| !self.paths.hears(now, *token) || wanted(*token));
        // The list may be truncated, and a peer that is not heard at all may be dead.
        unheard.sort_by_key(|token| !self.paths.hears(now, *token));
        unheard
    }

    /// Signs a message and sends it to one member or to all.
    pub(super) async fn send(&mut self, now: u64, to: Option<Token>, message: &Message) {
        let (frame, kind) = (
            self.frame_signer.sign(&self.cx.session, to, message),
            message.kind(),
        );
        let route = to.map_or(Route::All(kind), |token| Route::One(kind, token));
        self.transmit(now, route, &frame).await;
    }

    /// Every signed frame leaves the driver here.
    pub(super) async fn transmit(&mut self, now: u64, route: Route, frame: &[u8]) {
        let (kind, to) = match route {
            Route::Relay(to) => {
                self.cx
                    .metrics
                    .trace_frame(TraceEvent::Relay, Some(to), frame);
                return self.network.link(to, frame.to_vec());
            }
            Route::All(_) | Route::One(..) if self.outgoing => return,
            Route::All(kind) => (kind, None),
            Route::One(kind, to) => (kind, Some(to)),
        };
        self.cx.metrics.frame_sent(kind);
        self.cx.metrics.trace_frame(TraceEvent::Send, to, frame);
        let receivers = to.as_ref().map_or(&self.peers[..], std::slice::from_ref);
        if !fits_datagram(frame) {
            for &token in receivers {
                self.network.link(token, frame.to_vec());
            }
            return;
        }
        let datagram = self.key.encrypt(frame);
        if to.is_none() {
            self.network.multicast(&datagram).await;
        }
        for &token in receivers {
            if to.is_some() || self.paths.needs_unicast(now, token) {
                self.network.unicast(token, &datagram).await;
            }
            if self.paths.needs_link(now, token) {
                self.network.link(token, frame.to_vec());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::testing::{Fixture, ONE, Sent, THREE, heartbeat, view};

    #[tokio::test]
    async fn a_broadcast_also_takes_unicast_and_the_link_to_a_peer_that_is_not_heard() {
        let mut outbound = Fixture::new().outbound();
        outbound.heard(0, ONE, PeerPath::Multicast, &heartbeat());
        assert_eq!(outbound.unheard(10, |_| false), [THREE]);
        assert_eq!(outbound.unheard(10, |_| true), [ONE, THREE]);
        outbound.send(10, None, &Message::Leave).await;
        let expected = [Sent::Multicast, Sent::Unicast(THREE), Sent::Link(THREE)];
        assert_eq!(outbound.network.take(), expected);
        outbound.send(10, Some(ONE), &Message::Leave).await;
        assert_eq!(outbound.network.take(), [Sent::Unicast(ONE)]);
    }

    #[tokio::test]
    async fn a_frame_that_exceeds_a_datagram_takes_the_link_to_every_peer() {
        let mut outbound = Fixture::new().outbound();
        outbound.heard(0, ONE, PeerPath::Multicast, &heartbeat());
        outbound
            .transmit(10, Route::All(Kind::TradeRequest), &[0; 2_000])
            .await;
        assert_eq!(
            outbound.network.take(),
            [Sent::Link(ONE), Sent::Link(THREE)]
        );
    }

    #[tokio::test]
    async fn a_new_incarnation_starts_unheard_and_an_outgoing_node_only_relays() {
        let mut outbound = Fixture::new().outbound();
        outbound.heard(0, ONE, PeerPath::Multicast, &heartbeat());
        let mut restarted = view();
        restarted.members[0].incarnation.0 += 1;
        outbound.follow(&view(), &restarted, true);
        assert_eq!(outbound.unheard(10, |_| false), [ONE, THREE]);
        outbound.send(10, None, &Message::Leave).await;
        outbound.transmit(10, Route::Relay(ONE), b"frame").await;
        assert_eq!(outbound.network.take(), [Sent::Link(ONE)]);
    }
}
