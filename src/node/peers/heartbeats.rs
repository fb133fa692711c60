//! Decides which heartbeats prove that a member is alive.
//!
//! Only the newest heartbeat counts. An older one, or any other frame, may have been held back by an attacker on the
//! path. Sequence numbers alone do not reveal a recording that is replayed in order, for example after this node
//! restarts. So UDP heartbeats count only if they are close to one that the member sent over its authenticated link.
//! This node asks for such a heartbeat by listing the member as unheard in its own.

mod interval;

use crate::lock;
use interval::Interval;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use synod_election::Event;
use synod_net::links::LinkPeer;
use synod_wire::message::Kind;
use synod_wire::{Authentic, Incarnation, Message, Token};

/// A heartbeat over the link is valid for this long. Then another one is requested.
const LINK_VALID_MS: u64 = 10 * 60_000;
/// How long UDP heartbeats still count after that request. The link may be slow, or this node not admitted yet.
const LINK_GRACE_MS: u64 = 30_000;
/// How far a UDP heartbeat may lag behind the link. Either can wait in a queue while this node is busy.
const BEHIND_MAX: u64 = 64;

/// The newest heartbeat from each member over its own link. It may be delayed, but cannot predate this process.
#[derive(Clone, Default)]
pub(crate) struct LinkHeartbeats(Arc<Mutex<BTreeMap<Token, LinkHeartbeat>>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LinkHeartbeat {
    incarnation: Incarnation,
    number: u64,
    at: u64,
}

impl LinkHeartbeats {
    pub(crate) fn record(&self, now: u64, from: LinkPeer, number: u64) {
        let linked = LinkHeartbeat {
            incarnation: from.incarnation,
            number,
            at: now,
        };
        lock(&self.0).insert(from.token, linked);
    }

    pub(crate) fn newest(&self, author: Token, incarnation: Incarnation) -> Option<LinkHeartbeat> {
        let linked = lock(&self.0).get(&author).copied();
        linked.filter(|linked| linked.incarnation == incarnation)
    }
}

/// A member's newest heartbeat, and the arrival of the first one of that incarnation.
struct Peer {
    newest: (Incarnation, u64),
    since: u64,
    /// The newest heartbeat that the link had delivered when this node last handled one.
    linked: Option<LinkHeartbeat>,
    interval: Interval,
}

#[derive(Default)]
pub(crate) struct Heartbeats {
    peers: BTreeMap<Token, Peer>,
    links: LinkHeartbeats,
}

impl Heartbeats {
    pub(crate) fn new(links: LinkHeartbeats) -> Self {
        let peers = BTreeMap::new();
        Self { peers, links }
    }

    /// Records a verified heartbeat, and returns whether it is the newest.
    pub(crate) fn is_newest(
        &mut self,
        now: u64,
        author: Token,
        incarnation: Incarnation,
        number: u64,
    ) -> bool {
        let first = Peer {
            newest: (incarnation, number),
            since: now,
            linked: None,
            interval: Interval::default(),
        };
        let peer = self.peers.entry(author).or_insert(first);
        if incarnation > peer.newest.0 {
            peer.since = now;
            peer.interval = Interval::default();
        }
        let newer = (incarnation, number) >= peer.newest;
        peer.newest = peer.newest.max((incarnation, number));
        let linked = self.links.newest(author, incarnation);
        // On an overloaded node, every queued heartbeat can be far behind. A link that keeps delivering shows that the
        // member is alive all the same.
        let link_delivers = newer
            && std::mem::replace(&mut peer.linked, linked).is_some_and(|it| Some(it) != linked);
        link_delivers
            || newer
                && linked.is_none_or(|linked| number.saturating_add(BEHIND_MAX) >= linked.number)
    }

    /// Records the arrival of a member's newest heartbeat. Returns its heartbeat interval, once per incarnation, if
    /// that is too long for `timeout_ms`.
    pub(crate) fn too_slow(
        &mut self,
        now: u64,
        author: Token,
        number: u64,
        timeout_ms: u64,
    ) -> Option<u64> {
        let peer = self.peers.get_mut(&author)?;
        peer.interval.arrived(now, number, timeout_ms)
    }

    /// The cluster event for a new frame. Only a trusted heartbeat proves liveness.
    pub(crate) fn event(&self, now: u64, frame: Authentic<Message>) -> Event {
        let trusted = |since: u64| now < since.saturating_add(LINK_GRACE_MS);
        if frame.value().kind() == Kind::Heartbeat
            && self.wanted_since(frame.from()).is_some_and(trusted)
        {
            Event::Frame(frame)
        } else {
            Event::Undated(frame)
        }
    }

    /// Whether to ask this member for a heartbeat over its link. A member that was never heard is asked anyway.
    pub(crate) fn wants_link_heartbeat(&self, now: u64, author: Token) -> bool {
        let since = self.wanted_since(author);
        since.is_some_and(|since| now >= since)
    }

    /// The time from which a heartbeat over the link is needed.
    fn wanted_since(&self, author: Token) -> Option<u64> {
        let peer = self.peers.get(&author)?;
        let linked = self.links.newest(author, peer.newest.0);
        Some(linked.map_or(peer.since, |linked| linked.at.saturating_add(LINK_VALID_MS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::message::{Heartbeat, Role};
    use synod_wire::signed::{FrameSigner, Opener, Sessions, Windows};
    use synod_wire::{Anchor, ClusterId, Hash, LogPosition, SessionKey, SessionPublic, Term};

    const CLUSTER: ClusterId = ClusterId(Hash([1; 32]));
    const BOOT: Incarnation = Incarnation(1);
    const PEER: LinkPeer = LinkPeer {
        token: Token(2),
        incarnation: BOOT,
    };
    const BEAT_MS: u64 = 100;

    fn key() -> SessionKey {
        SessionKey::from_bytes(&[2; 32]).unwrap()
    }

    struct OneKey;

    impl Sessions for OneKey {
        fn session(&self, _: Token) -> Option<(Incarnation, SessionPublic)> {
            Some((BOOT, key().public()))
        }
    }

    fn reported(message: &Message) -> Authentic<Message> {
        let frame = FrameSigner::new(CLUSTER, PEER.token, BOOT).sign(&key(), None, message);
        let opener = Opener {
            cluster: CLUSTER,
            me: Token(1),
        };
        let opened = opener.open(&frame, &OneKey, &mut Windows::default());
        opened.unwrap()
    }

    fn heartbeat() -> Authentic<Message> {
        reported(&Message::Heartbeat(Heartbeat {
            role: Role::Leader,
            muted: false,
            term: Term(1),
            position: LogPosition::default(),
            committed: 0,
            applied: Anchor::default(),
            http: String::new(),
            unheard: Vec::new(),
        }))
    }

    /// Upon the heartbeat of this number: does its author live, as far as we know?
    fn lives(beats: &mut Heartbeats, now: u64, beat: &Authentic<Message>, number: u64) -> bool {
        beats.is_newest(now, PEER.token, BOOT, number)
            && matches!(beats.event(now, beat.clone()), Event::Frame(_))
    }

    #[test]
    fn only_a_heartbeat_proves_liveness() {
        let mut beats = Heartbeats::default();
        assert!(lives(&mut beats, 0, &heartbeat(), 0));
        let (term, block) = (Term(1), 9);
        let coordinator = reported(&Message::Coordinator { term, block });
        assert!(matches!(beats.event(0, coordinator), Event::Undated(_)));
    }

    #[test]
    fn heartbeat_is_new_only_with_a_higher_number_or_incarnation() {
        let mut beats = Heartbeats::default();
        let peer = [
            (2, 1, 7, true),
            (2, 1, 9, true),
            (2, 1, 8, false),
            (3, 1, 8, true),
            (2, 2, 0, true),
            (2, 1, 10, false),
            (2, 2, 1, true),
        ];
        for (token, incarnation, number, expected) in peer {
            let newest = beats.is_newest(0, Token(token), Incarnation(incarnation), number);
            assert_eq!(
                newest, expected,
                "{number} of boot {incarnation} of node {token}"
            );
        }
    }

    /// We have restarted and know no number; its member died before we heard it.
    #[test]
    fn replayed_heartbeats_keep_a_dead_member_alive_only_for_the_grace_period() {
        let (mut beats, beat) = (Heartbeats::default(), heartbeat());
        let (begun, recorded) = (5_000, 0..36_000_u64);
        let trusted = recorded.filter(|n| lives(&mut beats, begun + n * BEAT_MS, &beat, 1_000 + n));
        assert_eq!(trusted.max(), Some(LINK_GRACE_MS / BEAT_MS - 1));
    }

    /// It said its number over the link, so what was recorded before is nothing; and what is saved up from then on ends with that word.
    #[test]
    fn delayed_heartbeats_count_only_until_the_link_heartbeat_expires() {
        let link_heartbeats = LinkHeartbeats::default();
        let (mut beats, beat) = (Heartbeats::new(link_heartbeats.clone()), heartbeat());
        link_heartbeats.record(0, PEER, 10_000);
        assert!(!lives(&mut beats, 0, &beat, 10_000 - BEHIND_MAX - 1));
        assert!(lives(&mut beats, 0, &beat, 10_000 - BEHIND_MAX));
        // one in the time of two, so that half of them are saved up
        let at = |n: u64| 2 * n * BEAT_MS;
        let late = (1..18_000).filter(|n| lives(&mut beats, at(*n), &beat, 10_000 + n));
        let end = LINK_VALID_MS + LINK_GRACE_MS;
        assert_eq!(late.max().map(at), Some(end - 2 * BEAT_MS));
    }

    #[test]
    fn a_backlog_of_heartbeats_keeps_a_member_alive_only_while_its_link_delivers() {
        let links = LinkHeartbeats::default();
        let (mut beats, beat) = (Heartbeats::new(links.clone()), heartbeat());
        // Two heartbeats arrive for each one that is handled.
        for number in 0..200 {
            links.record(number * BEAT_MS, PEER, 2 * number);
            assert!(
                lives(&mut beats, number * BEAT_MS, &beat, number),
                "{number}"
            );
        }
        assert!(!lives(&mut beats, 200 * BEAT_MS, &beat, 200));
    }

    #[test]
    fn link_heartbeat_is_requested_periodically_and_keeps_a_member_alive() {
        let link_heartbeats = LinkHeartbeats::default();
        let (mut beats, beat) = (Heartbeats::new(link_heartbeats.clone()), heartbeat());
        assert!(
            !beats.wants_link_heartbeat(0, PEER.token),
            "it is not heard at all"
        );
        assert!(lives(&mut beats, 0, &beat, 0));
        assert!(beats.wants_link_heartbeat(0, PEER.token));
        assert!(!lives(&mut beats, LINK_GRACE_MS, &beat, 300));
        // the link was slow, and the datagram came first
        let now = LINK_GRACE_MS + BEAT_MS;
        link_heartbeats.record(now, PEER, 301);
        assert!(lives(&mut beats, now, &beat, 301));
        assert!(!beats.wants_link_heartbeat(now + LINK_VALID_MS - 1, PEER.token));
        assert!(beats.wants_link_heartbeat(now + LINK_VALID_MS, PEER.token));
        assert!(lives(&mut beats, now + LINK_VALID_MS, &beat, 6_301));
        // another boot has said nothing yet
        let later = Incarnation(2);
        assert!(beats.is_newest(now, PEER.token, later, 0));
        assert!(beats.wants_link_heartbeat(now, PEER.token));
    }
}
