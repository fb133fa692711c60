//! A two-phase failure detector. Silence turns a peer from ALIVE to SUSPECTED to FAILED, and any frame revives it.
//! If this node's own ticks come late, it may have been too busy to receive, so every peer is credited with the delay
//! (local health, as in Lifeguard).

use crate::settings::Settings;
use std::collections::BTreeMap;
use synod_wire::{Incarnation, Token};

/// The most that late frames add to the timeouts.
const SLACK_MAX_MS: u64 = 5_000;
/// The addition shrinks by one millisecond in this many.
const SLACK_DECAY: u64 = 20;

/// A peer's state in the failure detector.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Health {
    /// Heard within the suspicion time.
    Alive,
    /// Silent for longer.
    Suspected,
    /// Silent for the fail time, or it has sent LEAVE.
    Failed,
}

pub(crate) struct Peer {
    pub incarnation: Incarnation,
    known_since: u64,
    heard: Option<u64>,
    /// When it last became ALIVE. This is meaningful only while it is.
    alive_since: u64,
    health: Health,
    left: bool,
    /// When its host refused a connection.
    refused: Option<u64>,
    /// Added to its timeouts.
    slack_ms: u64,
}

/// Watches every other active member.
pub struct Detector {
    heartbeat_ms: u64,
    suspect_ms: u64,
    fail_ms: u64,
    advanced: Option<u64>,
    starved: Option<u64>,
    /// Short timeouts suit a clean network, but TCP stalls for seconds on a lossy one. So late frames lengthen them.
    pub(crate) is_adaptive: bool,
    pub(crate) peers: BTreeMap<Token, Peer>,
}

impl Detector {
    /// Creates a detector without peers.
    pub fn new(settings: &Settings) -> Self {
        Self {
            heartbeat_ms: settings.heartbeat_ms,
            suspect_ms: settings.suspect_ms,
            fail_ms: settings.fail_ms,
            advanced: None,
            starved: None,
            is_adaptive: false,
            peers: BTreeMap::new(),
        }
    }

    /// Watches exactly these members. A new incarnation is FAILED until its first frame.
    pub fn follow(&mut self, now: u64, members: &[(Token, Incarnation)]) {
        // A member that keeps registering without sending anything is waited for only once.
        let silent = self.peers.iter().filter(|(_, peer)| peer.heard.is_none());
        let silent: BTreeMap<Token, u64> = silent.map(|(t, peer)| (*t, peer.known_since)).collect();
        self.peers
            .retain(|token, peer| members.contains(&(*token, peer.incarnation)));
        for &(token, incarnation) in members {
            self.peers.entry(token).or_insert(Peer {
                incarnation,
                known_since: silent.get(&token).copied().unwrap_or(now),
                heard: None,
                alive_since: now,
                health: Health::Failed,
                left: false,
                refused: None,
                slack_ms: 0,
            });
        }
    }

    /// Records a verified frame. Returns the sender's previous health.
    pub fn heard(&mut self, now: u64, token: Token) -> Option<Health> {
        let peer = self.peers.get_mut(&token)?;
        if let Some(before) = peer.heard.replace(now).filter(|_| self.is_adaptive) {
            let late_ms = now.saturating_sub(before + 2 * self.heartbeat_ms);
            let left_ms = peer
                .slack_ms
                .saturating_sub((now / SLACK_DECAY).saturating_sub(before / SLACK_DECAY));
            // One outage adds little, and any number of small delays adds only a few times their size.
            let wanted_ms = (4 * late_ms).min(left_ms + self.fail_ms / 2);
            peer.slack_ms = wanted_ms.max(left_ms).min(SLACK_MAX_MS);
        }
        peer.left = false;
        // The last frames of a dead process may still be in flight.
        peer.refused.take_if(|at| now > *at + self.heartbeat_ms);
        if peer.health != Health::Alive {
            peer.alive_since = now;
        }
        Some(std::mem::replace(&mut peer.health, Health::Alive))
    }

    /// Records a refused connection. The process is gone, so it is FAILED as soon as it would be SUSPECTED.
    pub fn refused(&mut self, now: u64, token: Token, incarnation: Incarnation) {
        let peer = self.peers.get_mut(&token);
        if let Some(peer) = peer.filter(|peer| peer.incarnation == incarnation) {
            peer.refused = Some(now);
        }
    }

    /// Whether its host has refused a connection, and it has sent nothing since.
    pub fn is_refused(&self, token: Token) -> bool {
        matches!(self.peers.get(&token), Some(peer) if peer.refused.is_some())
    }

    /// The longest addition to the timeouts of a peer that is present.
    pub(crate) fn slack_ms(&self) -> u64 {
        let present = self.peers.values().filter(|it| it.health != Health::Failed);
        present.map(|it| it.slack_ms).max().unwrap_or(0)
    }

    /// Records a LEAVE.
    pub fn left(&mut self, token: Token) {
        if let Some(peer) = self.peers.get_mut(&token) {
            peer.heard = None;
            peer.health = Health::Failed;
            peer.left = true;
        }
    }

    /// Whether its last message was LEAVE.
    pub fn has_left(&self, token: Token) -> bool {
        self.peers.get(&token).is_some_and(|peer| peer.left)
    }

    /// Returns the peers whose health has become worse.
    pub fn advance(&mut self, now: u64) -> Vec<(Token, Health)> {
        let elapsed = now.saturating_sub(self.advanced.replace(now).unwrap_or(now));
        let late = elapsed.saturating_sub(2 * self.heartbeat_ms);
        if late > 0 {
            self.starved = Some(now);
        }
        let mut worse = Vec::new();
        for (token, peer) in &mut self.peers {
            let Some(heard) = &mut peer.heard else {
                continue;
            };
            *heard = (*heard + late).min(now);
            let health = match now - *heard {
                silence if silence >= self.fail_ms + peer.slack_ms => Health::Failed,
                silence if silence >= self.suspect_ms && peer.refused.is_some() => Health::Failed,
                silence if silence >= self.suspect_ms + peer.slack_ms => Health::Suspected,
                _ => Health::Alive,
            };
            if health > peer.health {
                if (peer.health, health) == (Health::Alive, Health::Failed) {
                    // Both transitions are reported, even within one tick.
                    worse.push((*token, Health::Suspected));
                }
                peer.health = health;
                worse.push((*token, health));
            }
        }
        worse
    }

    /// Registered less than `wait_ms` ago and not heard yet: it is still opening its log.
    pub fn is_newcomer(&self, now: u64, token: Token, wait_ms: u64) -> bool {
        let silent = self.peers.get(&token).filter(|peer| peer.heard.is_none());
        silent.is_some_and(|peer| now.saturating_sub(peer.known_since) < wait_ms)
    }

    /// Whether this node's own ticks came late within the fail time. A peer's silence then proves nothing.
    pub fn was_starved(&self, now: u64) -> bool {
        self.starved.is_some_and(|at| now - at < self.fail_ms)
    }

    /// Health now; members that were never heard are FAILED.
    pub fn health(&self, token: Token) -> Health {
        let peer = self.peers.get(&token);
        peer.map_or(Health::Failed, |peer| peer.health)
    }

    /// Milliseconds that it has been ALIVE without a break.
    pub fn well_for(&self, now: u64, token: Token) -> u64 {
        let peer = self.peers.get(&token);
        let well = peer.filter(|peer| peer.health == Health::Alive);
        well.map_or(0, |peer| now.saturating_sub(peer.alive_since))
    }

    /// Each peer's health and the milliseconds since last heard (`u64::MAX` = never).
    pub fn iter(&self, now: u64) -> impl Iterator<Item = (Token, Health, u64)> {
        let age = move |peer: &Peer| peer.heard.map_or(u64::MAX, |heard| now - heard);
        let peers = self.peers.iter();
        peers.map(move |(token, peer)| (*token, peer.health, age(peer)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: Token = Token(2);
    const MEMBERS: [(Token, Incarnation); 1] = [(PEER, Incarnation(1))];

    /// LAN settings (heartbeat 100 ms, suspect 400 ms, fail 800 ms), with one frame at 1,000 ms.
    fn heard_at_1000() -> Detector {
        let mut detector = Detector::new(&Settings::lan());
        detector.follow(1_000, &MEMBERS);
        detector.heard(1_000, PEER);
        detector
    }

    fn tick(detector: &mut Detector, from: u64, to: u64) -> Vec<(Token, Health)> {
        let times = (from..=to).step_by(50);
        times.flat_map(|now| detector.advance(now)).collect()
    }

    #[test]
    fn a_silent_peer_is_reported_once_as_suspected_and_once_as_failed() {
        let mut detector = heard_at_1000();
        assert_eq!(tick(&mut detector, 1_000, 1_350), []);
        assert_eq!(
            tick(&mut detector, 1_400, 1_750),
            [(PEER, Health::Suspected)]
        );
        assert_eq!(tick(&mut detector, 1_800, 5_000), [(PEER, Health::Failed)]);
        assert_eq!(detector.heard(5_010, PEER), Some(Health::Failed));
        assert_eq!(detector.health(PEER), Health::Alive);
    }

    #[test]
    fn a_peer_that_refuses_connections_fails_at_the_suspicion_timeout() {
        let mut detector = heard_at_1000();
        detector.refused(1_010, PEER, Incarnation(2));
        assert_eq!(
            tick(&mut detector, 1_000, 1_400),
            [(PEER, Health::Suspected)],
            "another boot"
        );
        let mut detector = heard_at_1000();
        detector.refused(1_010, PEER, Incarnation(1));
        detector.heard(1_020, PEER);
        assert_eq!(tick(&mut detector, 1_050, 1_400), []);
        let both = [(PEER, Health::Suspected), (PEER, Health::Failed)];
        assert_eq!(tick(&mut detector, 1_450, 1_450), both);
        detector.heard(1_500, PEER);
        assert_eq!(
            tick(&mut detector, 1_500, 1_900),
            [(PEER, Health::Suspected)],
            "it lives"
        );
    }

    #[test]
    fn late_local_ticks_extend_every_peers_timeout() {
        let mut detector = heard_at_1000();
        tick(&mut detector, 1_000, 1_100);
        assert_eq!(detector.advance(4_100), []);
        assert!(detector.was_starved(4_100));
        assert_eq!(
            tick(&mut detector, 4_150, 5_100).last(),
            Some(&(PEER, Health::Failed))
        );
        assert!(!detector.was_starved(5_000));
    }

    #[test]
    fn a_peer_that_left_is_failed_until_its_next_frame() {
        let mut detector = heard_at_1000();
        detector.left(PEER);
        assert!(detector.has_left(PEER));
        assert_eq!(detector.health(PEER), Health::Failed);
        detector.heard(1_100, PEER);
        assert!(!detector.has_left(PEER));
    }

    #[test]
    fn a_suspicion_resets_the_time_alive() {
        let mut detector = heard_at_1000();
        detector.heard(1_300, PEER);
        assert_eq!(detector.well_for(1_300, PEER), 300);
        tick(&mut detector, 1_000, 1_700);
        assert_eq!(detector.well_for(1_700, PEER), 0);
        detector.heard(1_710, PEER);
        assert_eq!(detector.well_for(1_720, PEER), 10);
    }

    #[test]
    fn a_silent_peer_that_registers_again_is_not_awaited_again() {
        let mut detector = Detector::new(&Settings::lan());
        for boot in 1..=5 {
            detector.follow(boot * 400, &[(PEER, Incarnation(boot))]);
        }
        assert!(!detector.is_newcomer(2_000, PEER, 800));
    }

    #[test]
    fn a_new_incarnation_starts_as_failed() {
        let mut detector = heard_at_1000();
        detector.follow(1_100, &[(PEER, Incarnation(2))]);
        assert_eq!(detector.health(PEER), Health::Failed);
        assert!(detector.is_newcomer(1_899, PEER, 800));
        assert!(!detector.is_newcomer(1_900, PEER, 800));
        detector.follow(1_200, &[]);
        assert_eq!(
            detector.heard(1_300, PEER),
            None,
            "strangers are not watched"
        );
    }
}
