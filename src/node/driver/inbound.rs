//! Verifies the frames that arrive over UDP and links, and counts those that it rejects. The trade frames of peers
//! take another way, through `peers::reception`.

use crate::driver::context::Context;
use crate::observe::alerts::Alert;
use crate::observe::messages::Severity;
use crate::peers::admission::{Change, appraiser};
use crate::peers::directory::AdmittedSessions;
use crate::peers::heartbeats::Heartbeats;
use crate::peers::packet_filter::{Former, PacketFilter};
use std::net::SocketAddr;
use std::sync::Arc;
use synod_api::types::TraceEvent;
use synod_log::{Difference, Log};
use synod_net::paths::PeerPath;
use synod_wire::signed::{Opener, Refused, Windows};
use synod_wire::{Authentic, Incarnation, Message, SessionPublic, Token};

/// Who handed a frame over. For a relayed frame this is not its author.
#[derive(Clone, Copy)]
pub(super) enum Origin {
    Udp(SocketAddr),
    Link(Token),
}

impl Origin {
    pub(super) fn udp(self) -> Option<SocketAddr> {
        match self {
            Self::Udp(address) => Some(address),
            Self::Link(_) => None,
        }
    }

    fn link(self) -> Option<Token> {
        match self {
            Self::Udp(_) => None,
            Self::Link(peer) => Some(peer),
        }
    }
}

pub(super) struct Inbound {
    pub cx: Arc<Context>,
    opener: Opener,
    windows: Windows,
    filter: Arc<PacketFilter>,
    pub heartbeats: Heartbeats,
    /// The session that this one replaced, until a warning has said that it still sends.
    former: Option<(Incarnation, SessionPublic)>,
}

impl Inbound {
    pub(super) fn new(
        cx: Arc<Context>,
        filter: Arc<PacketFilter>,
        heartbeats: Heartbeats,
        former: Option<(Incarnation, SessionPublic)>,
    ) -> Self {
        let (cluster, me) = (cx.config.cluster(), cx.config.token);
        Self {
            cx,
            opener: Opener { cluster, me },
            windows: Windows::default(),
            filter,
            heartbeats,
            former,
        }
    }

    /// Returns the frame's message, unless it is invalid or an outdated heartbeat.
    pub(super) fn receive(
        &mut self,
        now: u64,
        members: &impl AdmittedSessions,
        bytes: &[u8],
        path: PeerPath,
        from: Origin,
    ) -> Option<Authentic<Message>> {
        let opened = self.opener.open(bytes, members, &mut self.windows);
        let frame = opened
            .inspect_err(|why| {
                self.count_refusal(now, members, why, path);
                self.check_former(why, bytes, from.udp());
            })
            .ok()?;
        self.cx.metrics.frame_received(frame.value().kind(), path);
        self.cx
            .metrics
            .trace_frame(TraceEvent::Receive, from.link(), bytes);
        // Anybody may repeat a trade frame, so it must never count as a sign of life.
        if frame.value().clock().is_some() {
            return None;
        }
        self.filter.follow(&self.windows);
        let (author, boot, number) = (frame.from(), frame.incarnation(), frame.sequence());
        if matches!(frame.value(), Message::Heartbeat(_)) {
            if !self.heartbeats.is_newest(now, author, boot, number) {
                return None;
            }
            self.check_interval(now, author, number);
        }
        if let Some(address) = from.udp() {
            self.filter.heard(now, author, address);
        }
        Some(frame)
    }

    /// Warns once per incarnation about a peer whose heartbeat interval is too long for this node's timeout.
    fn check_interval(&mut self, now: u64, author: Token, number: u64) {
        let timeout_ms = self.cx.config.timing.suspect_ms;
        if let Some(interval_ms) = self.heartbeats.too_slow(now, author, number, timeout_ms) {
            let (interval, timeout) = (interval_ms as f64 / 1e3, timeout_ms as f64 / 1e3);
            let text = format!(
                "timing mismatch: node {author} sends a heartbeat every {interval:.2} s, but this node suspects a \
                 peer after {timeout:.2} s of silence, so node {author} may be reported as failed while it runs. \
                 Lower --heartbeat-interval on node {author}, or raise --heartbeat-timeout here to at least twice \
                 that interval. All nodes should use the same values"
            );
            self.cx.say(Severity::Warn, &text);
        }
    }

    pub(super) fn report_admission(&self, change: &Change) {
        self.cx
            .say(appraiser::severity(change), &appraiser::line(change));
        // The peer's rejected frames may have announced a change of the contract.
        self.cx.polls.ask();
    }

    pub(super) fn compare_logs(&self, log: &Log, author: Token, message: &Message) {
        if let Message::Heartbeat(beat) = message
            && let Some(difference) = log.compare(author, beat.applied.index, beat.applied.root)
        {
            self.report_divergence(difference);
        }
    }

    /// Reports that a heartbeat's Merkle root differs from this node's.
    pub(super) fn report_divergence(&self, difference: Difference) {
        let (who, text) = match difference {
            Difference::Theirs(token, index) => (
                token,
                format!(
                    "the log of node {token} differs from this node's log at entry {index}. If other nodes also \
                     report node {token}, its disk or software is faulty; otherwise this node's may be. First \
                     check that a quorum of the other nodes is healthy and has the log. Then stop the faulty \
                     node, move the `log` directory out of its data directory, and restart it. Keep that \
                     directory: it may hold writes that the other nodes lack"
                ),
            ),
            Difference::Ours(index) => (
                self.cx.config.token,
                format!(
                    "this node's log differs from the majority's at entry {index}, so it has stopped \
                     participating. First check that a quorum of the other nodes is healthy and has the log. Then \
                     stop this node, move the `log` directory out of its data directory, and restart it. Keep \
                     that directory: it may hold writes that the other nodes lack"
                ),
            ),
        };
        self.cx.say(Severity::Warn, &text);
        self.cx.alert(Alert::Diverged(who), &text);
    }

    fn count_refusal(
        &self,
        now: u64,
        members: &impl AdmittedSessions,
        why: &Refused,
        path: PeerPath,
    ) {
        let refusal = self.filter.weigh(members, now, why, path);
        if let Some(reason) = refusal.reason {
            self.cx.metrics.frame_refused(reason);
        }
        if refusal.asks_chain {
            self.cx.polls.unknown_peers.notify_one();
        }
        tracing::debug!("{why}");
    }

    /// Warns once if the frame was signed by the process that this one replaced.
    fn check_former(&mut self, why: &Refused, bytes: &[u8], from: Option<SocketAddr>) {
        let (me, ours) = (self.opener.me, self.cx.incarnation);
        let (Refused::OtherIncarnation { token, found, .. }, Some(former)) = (why, self.former)
        else {
            return;
        };
        let nobody = Opener {
            cluster: self.opener.cluster,
            me: Token(0),
        };
        let (session, mut windows) = (Former(me, former), Windows::default());
        if (*token, *found) != (me, former.0) || nobody.open(bytes, &session, &mut windows).is_err()
        {
            return;
        }
        self.former = None;
        let place = from.map_or("a link".to_owned(), |a| a.to_string());
        let text = format!(
            "received messages from an older process of node {me} (incarnation {found}) via {place}; this process is \
             incarnation {ours} and replaces it. If the older process is still running, it will stop by itself; \
             otherwise its messages are being replayed"
        );
        self.cx.say(Severity::Warn, &text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::testing::{Fixture, ME, ONE, group, heartbeat, key};
    use synod_wire::signed::{FrameSigner, Sessions};

    /// Every token is in its second incarnation.
    struct Restarted;

    impl Sessions for Restarted {
        fn session(&self, _: Token) -> Option<(Incarnation, SessionPublic)> {
            Some((Incarnation(2), key().public()))
        }
    }

    impl AdmittedSessions for Restarted {
        fn keeps_out(&self, _: Token) -> bool {
            false
        }
    }

    /// Returns whether a frame is accepted.
    fn receiver(node: &Fixture) -> impl FnMut(&[u8]) -> bool {
        let cluster = node.cx.config.cluster();
        let former = Some((Incarnation(1), key().public()));
        let filter = PacketFilter::new(Opener { cluster, me: ME }, Arc::new(group()), former);
        let mut inbound = Inbound::new(node.cx(), filter.into(), Heartbeats::default(), former);
        move |bytes| {
            let frame = inbound.receive(0, &Restarted, bytes, PeerPath::Link, Origin::Link(ONE));
            frame.is_some()
        }
    }

    #[test]
    fn replayed_damaged_and_overtaken_heartbeats_are_dropped() {
        let node = Fixture::new();
        let mut accepts = receiver(&node);
        let mut frame_signer = FrameSigner::new(node.cx.config.cluster(), ONE, Incarnation(2));
        let [first, second, mut third] =
            [(); 3].map(|()| frame_signer.sign(&key(), None, &heartbeat()));
        *third.last_mut().unwrap() ^= 1;
        assert!(accepts(&second));
        assert!(!accepts(&second) && !accepts(&first) && !accepts(&third));
        let refused = node.cx.metrics.counted().refused;
        assert_eq!(refused.values().sum::<u64>(), 2, "{refused:?}");
    }

    #[test]
    fn the_replaced_process_is_reported_once() {
        let node = Fixture::new();
        let mut accepts = receiver(&node);
        let mut frame_signer = FrameSigner::new(node.cx.config.cluster(), ME, Incarnation(1));
        for _ in 0..2 {
            assert!(!accepts(&frame_signer.sign(&key(), None, &heartbeat())));
        }
        assert_eq!(node.lines_with("an older process"), 1);
    }
}
