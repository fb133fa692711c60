//! What leaves the driver: each frame by every way that its receiver needs (`ways`). Datagrams are sealed; a link is TLS
//! already, and also carries frames between members of different apps, who cannot open each other's seals.

use crate::driver::Driver;
use synod_wire::{Anchor, Message, Token};

impl Driver {
    /// Sign and send, to one member or to all.
    pub(crate) async fn send(&mut self, to: Option<Token>, mut message: Message) {
        if self.outgoing.is_some() {
            return; // nobody opens it
        }
        self.complete(&mut message);
        let frame = self.sealer.seal(&self.identity.session, to, &message);
        self.metrics.frame_sent(message.kind());
        match to {
            None => self.spread(&frame).await,
            Some(token) => self.direct(token, &frame).await,
        }
    }

    /// A signed frame of ours to all members.
    pub(crate) async fn spread(&mut self, frame: &[u8]) {
        if self.outgoing.is_some() {
            return;
        }
        let now = self.clock.now_ms();
        let datagram = self.seal.seal(frame);
        self.udp.send_all(&datagram).await;
        for token in self.others() {
            if self.ways.needs_unicast(now, token)
                && let Some(address) = self.book.udp(token)
            {
                self.udp.send_to(address, &datagram).await;
            }
            if self.ways.needs_link(now, token) {
                self.post.send(token, frame.to_vec());
            }
        }
    }

    /// A signed frame of ours to one member.
    async fn direct(&mut self, token: Token, frame: &[u8]) {
        match self.book.udp(token) {
            Some(address) => self.udp.send_to(address, &self.seal.seal(frame)).await,
            None => tracing::debug!("the address of node {token} is not known yet"),
        }
        if self.ways.needs_link(self.clock.now_ms(), token) {
            self.post.send(token, frame.to_vec());
        }
    }

    /// What the pure machine leaves to the shell, because only the shell knows it.
    fn complete(&self, message: &mut Message) {
        match message {
            Message::Heartbeat(beat) => {
                let now = self.clock.now_ms();
                let all = self.others().into_iter();
                let (index, root) = self.engine.root();
                beat.applied = Anchor { index, root };
                let hears = |token: &Token| self.ways.hears(now, *token);
                let wanted =
                    |token: &Token| !hears(token) || self.beats.wants_link_heartbeat(now, *token);
                beat.unheard = all.filter(wanted).collect();
                // not all may fit, and whoever is not heard at all may be gone
                beat.unheard.sort_by_key(|token| !hears(token));
            }
            Message::JoinResponse(answer) => answer.clock = self.ledger.clock().clone(),
            _ => {}
        }
    }

    /// Active members but us.
    pub(crate) fn others(&self) -> Vec<Token> {
        let active = self.view.members.iter().filter(|m| m.active);
        active
            .map(|m| m.token)
            .filter(|token| *token != self.config.token)
            .collect()
    }
}
