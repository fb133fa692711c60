//! Datagrams and frames over links, before a machine hears of them: opened once, learnt from, or refused and counted.

use crate::driver::Driver;
use crate::observe::alerts::Alert;
use crate::observe::messages;
use crate::peers::packet_filter::Former;
use std::net::SocketAddr;
use synod_counter::Difference;
use synod_net::paths::PeerPath;
use synod_net::udp::Datagram;
use synod_wire::seal::{Opener, Refused, Windows};
use synod_wire::{Anchor, Incarnation, Message, Token};

impl Driver {
    /// What the porter has handed on.
    pub(crate) fn hear_datagram(&mut self, datagram: &Datagram) {
        self.hear(&datagram.bytes, datagram.via.into(), Some(datagram.from));
    }

    /// A frame out of a datagram or over a link: the same checks for both.
    pub(crate) fn hear(&mut self, bytes: &[u8], way: PeerPath, from: Option<SocketAddr>) {
        let opened = self
            .opener
            .open(bytes, &self.book.admitted(), &mut self.windows);
        match opened {
            Ok(frame) => {
                self.metrics.frame_received(frame.value().kind(), way);
                // A causal frame may be said again by anybody, at any time and from anywhere: it proves neither that its
                // author lives nor where.
                if frame.value().clock().is_some() {
                    return self.hear_trade(frame, bytes);
                }
                self.porter.follow(&self.windows);
                let (now, author) = (self.clock.now_ms(), frame.from());
                let (boot, number) = (frame.incarnation(), frame.sequence());
                if matches!(frame.value(), Message::Heartbeat(_))
                    && !self.beats.is_newest(now, author, boot, number)
                {
                    return;
                }
                self.ways.heard(now, author, way);
                if let Some(address) = from {
                    self.book.learn(now, author, address);
                    self.porter.heard(now, author, address);
                }
                match frame.value() {
                    Message::Heartbeat(beat) => {
                        let misses_us = beat.unheard.contains(&self.config.token);
                        self.ways.told(author, misses_us);
                        self.compare(author, beat.applied);
                        self.check_interval(now, author, number);
                    }
                    Message::CausalAsk(_) | Message::CausalBase { .. } => {
                        return self.hear_trade(frame, bytes);
                    }
                    Message::Join(join) => self.hear_join(author, join),
                    Message::JoinResponse(answer) if self.hear_witness(author, answer) => return,
                    _ => {}
                }
                let event = self.beats.event(now, frame);
                self.cluster.handle(now, event);
            }
            Err(why) => self.refuse(&why, bytes, way, from),
        }
    }

    /// Warns once per incarnation about a peer whose heartbeat interval is too long for this node's timeout.
    fn check_interval(&mut self, now: u64, author: Token, number: u64) {
        let timeout_ms = self.config.timing.suspect_ms;
        if let Some(interval_ms) = self.beats.too_slow(now, author, number, timeout_ms) {
            let (interval, timeout) = (interval_ms as f64 / 1e3, timeout_ms as f64 / 1e3);
            let text = format!(
                "timing mismatch: node {author} sends a heartbeat every {interval:.2} s, but this node suspects a \
                 peer after {timeout:.2} s of silence, so node {author} may be reported as failed while it runs. \
                 Lower --heartbeat-interval on node {author}, or raise --heartbeat-timeout here to at least twice \
                 that interval. All nodes should use the same values"
            );
            self.say(messages::Severity::Warn, &text);
        }
    }

    /// Equal logs have equal roots.
    fn compare(&mut self, author: Token, applied: Anchor) {
        let difference = self.engine.compare(author, applied.index, applied.root);
        let (who, text) = match difference {
            None => return,
            Some(Difference::Theirs(token, index)) => (
                token,
                format!(
                    "the log of node {token} differs from this node's log at entry {index}. If other nodes also \
                     report node {token}, its disk or software is faulty; otherwise this node's may be. First \
                     check that a quorum of the other nodes is healthy and has the log. Then stop the faulty \
                     node, move the `log` directory out of its data directory, and restart it. Keep that \
                     directory: it may hold writes that the other nodes lack"
                ),
            ),
            Some(Difference::Ours(index)) => (
                self.config.token,
                format!(
                    "this node's log differs from the majority's at entry {index}, so it has stopped \
                     participating. First check that a quorum of the other nodes is healthy and has the log. Then \
                     stop this node, move the `log` directory out of its data directory, and restart it. Keep \
                     that directory: it may hold writes that the other nodes lack"
                ),
            ),
        };
        self.say(messages::Severity::Warn, &text);
        self.desk.notifier.alert(Alert::Diverged(who), &text);
    }

    fn refuse(&mut self, why: &Refused, bytes: &[u8], way: PeerPath, from: Option<SocketAddr>) {
        let (members, now) = (self.book.admitted(), self.clock.now_ms());
        let refusal = self.porter.weigh(&members, now, why, way);
        if let Some(reason) = refusal.reason {
            self.metrics.frame_refused(reason);
        }
        if refusal.asks_chain {
            self.look.notify_one();
        }
        if let Refused::OtherIncarnation { token, found, .. } = why
            && *token == self.config.token
        {
            self.hear_double(bytes, *found, from);
        }
        tracing::debug!("{why}");
    }

    /// A frame in our own name, of an earlier incarnation: is it really the process that we replaced?
    fn hear_double(&mut self, bytes: &[u8], found: Incarnation, from: Option<SocketAddr>) {
        let Some(former) = self.membership.former.filter(|(i, _)| *i == found) else {
            return;
        };
        let nobody = Opener {
            cluster: self.opener.cluster,
            me: Token(0),
        };
        let (session, mut windows) = (Former(self.config.token, former), Windows::default());
        if self.double_said || nobody.open(bytes, &session, &mut windows).is_err() {
            return;
        }
        self.double_said = true;
        let (ours, place) = (
            self.membership.incarnation,
            from.map_or("a link".to_owned(), |a| a.to_string()),
        );
        let text = format!(
            "received messages from an older process of node {} (incarnation {found}) via {place}; this process is \
             incarnation {ours} and replaces it. If the older process is still running, it will stop by itself; \
             otherwise its messages are being replayed",
            self.config.token
        );
        self.say(messages::Severity::Warn, &text);
    }
}
