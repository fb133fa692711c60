//! Failure detection: which peers are alive, what they last reported, and whether their links work.

pub(crate) mod detector;

use crate::events::{Notice, Outbox};
use crate::settings::Settings;
use detector::{Detector, Health};
use std::collections::BTreeMap;
use synod_wire::{ChainView, Token, message::Heartbeat};

/// A removed voter may have caught up after its last heartbeat, so candidates count on its vote again after this long.
const REMOVED_RECOVERING_MS: u64 = 30_000;

/// The result of a link probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Link {
    /// The peer answered.
    Up,
    /// It did not answer.
    Down,
}

pub(crate) struct Peers {
    pub detector: Detector,
    /// Links are probed because they can fail while heartbeats pass, and a removed voter sends no heartbeats.
    pub links: BTreeMap<Token, Link>,
    pub probing_since: Option<u64>,
    pub heartbeats: BTreeMap<Token, Heartbeat>,
    /// The former members that were recovering when the contract removed them, and when that was.
    removed_recovering: BTreeMap<Token, u64>,
}

impl Peers {
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            detector: Detector::new(settings),
            links: BTreeMap::new(),
            probing_since: None,
            heartbeats: BTreeMap::new(),
            removed_recovering: BTreeMap::new(),
        }
    }

    pub(crate) fn heartbeat(&self, token: Token) -> Option<&Heartbeat> {
        self.heartbeats.get(&token)
    }

    pub(crate) fn is_alive(&self, token: Token) -> bool {
        self.detector.health(token) == Health::Alive
    }

    pub(crate) fn has_failed(&self, token: Token) -> bool {
        self.detector.health(token) == Health::Failed
    }

    /// No leader answers the JOIN of a removed member, so one that was recovering probably still is.
    pub(crate) fn was_removed_recovering(&self, now: u64, token: Token) -> bool {
        matches!(self.removed_recovering.get(&token), Some(at) if now - at < REMOVED_RECOVERING_MS)
    }

    /// Whether the peer's process is known to have ended, so that it can only come back as a recovering node.
    pub(crate) fn has_exited(&self, token: Token) -> bool {
        self.detector.is_refused(token) || self.detector.has_left(token)
    }

    /// Whether the peer's last heartbeat says that it is neither recovering nor stopped.
    pub(crate) fn is_up_to_date(&self, token: Token) -> bool {
        self.heartbeat(token).is_some_and(|beat| !beat.muted)
    }

    pub(crate) fn probe_only(&mut self, now: u64, wanted: &[Token]) {
        self.links.retain(|token, _| wanted.contains(token));
        self.probing_since = (!wanted.is_empty()).then_some(self.probing_since.unwrap_or(now));
    }

    pub(crate) fn on_chain(&mut self, now: u64, me: Token, chain: &ChainView) {
        let others = chain.members.iter().filter(|m| m.active && m.token != me);
        let others: Vec<_> = others.map(|m| (m.token, m.incarnation)).collect();
        self.detector.follow(now, &others);
        self.removed_recovering
            .retain(|token, _| chain.member(*token).is_none());
        for (token, beat) in &self.heartbeats {
            if beat.muted && chain.member(*token).is_none() {
                self.removed_recovering.insert(*token, now);
            }
        }
        let is_present = |token| self.detector.health(token) != Health::Failed;
        self.heartbeats.retain(|token, _| is_present(*token));
    }

    /// Returns whether the health of any peer has changed.
    pub(crate) fn on_tick(&mut self, now: u64, out: &mut Outbox) -> bool {
        let changes = self.detector.advance(now);
        for &(token, health) in &changes {
            out.notify(match health {
                Health::Suspected => Notice::Suspected(token),
                Health::Failed => Notice::Failed(token),
                Health::Alive => Notice::Alive(token),
            });
        }
        !changes.is_empty()
    }

    /// Returns whether the sender is back from a failure. A peer that was only suspected has not been away.
    pub(crate) fn on_frame(&mut self, now: u64, from: Token, out: &mut Outbox) -> bool {
        let before = self.detector.heard(now, from);
        if before.is_some_and(|health| health != Health::Alive) {
            out.notify(Notice::Alive(from));
        }
        before == Some(Health::Failed)
    }

    pub(crate) fn on_leave(&mut self, now: u64, from: Token, out: &mut Outbox) {
        // LEAVE comes in several copies, because datagrams get lost.
        if !self.detector.has_left(from) {
            out.notify(Notice::Left(from));
        }
        self.detector.left(from);
        self.heartbeats.remove(&from);
        out.act_due = now;
    }
}
