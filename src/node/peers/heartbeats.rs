//! Which heartbeat of a member is news, and which shows that it lives. Rule: one that comes after a later one proves nothing about now. It may have been late, or
//! somebody on the path kept it back: it refutes no suspicion, and shows no address. Nor does anything else that a member says refute one.
//!
//! Numbers alone do not tell a recording that is played in its order: we may have restarted and know no number yet, or somebody on the path delivers ever later
//! and saves up the rest. So a member's datagrams show life only near what it has said over a link of its own, where nobody else can speak. Our
//! heartbeats name those whose word we want, as they name those who are not heard (`speak`), and then theirs come over the link too.

mod interval;

use interval::Interval;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use synod_cluster::Event;
use synod_net::links::LinkPeer;
use synod_wire::message::Kind;
use synod_wire::{Authentic, Incarnation, Message, Token};

/// A word over the link is good for so long: then the next one is wanted.
const WORD_GOOD_MS: u64 = 10 * 60_000;
/// A member whose word is wanted is believed by its datagrams for so long: its link may be slow, or we may not be admitted there yet.
const WORD_WITHIN_MS: u64 = 30_000;
/// So many heartbeats a datagram may be behind the link: either may wait here while we are busy.
const BEHIND_MAX: u64 = 64;

/// The newest heartbeat that each member said over a link of its own. Told by the links, asked by the driver. It may have been held back on its way, and is never of
/// an earlier boot of ours.
#[derive(Clone, Default)]
pub(crate) struct LinkHeartbeats(Arc<Mutex<BTreeMap<Token, Word>>>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Word {
    boot: Incarnation,
    number: u64,
    at: u64,
}

impl LinkHeartbeats {
    /// A heartbeat of this member with this number came over its own link.
    pub(crate) fn hear(&self, now: u64, from: LinkPeer, number: u64) {
        let word = Word {
            boot: from.incarnation,
            number,
            at: now,
        };
        self.lock().insert(from.token, word);
    }

    pub(crate) fn of(&self, author: Token, boot: Incarnation) -> Option<Word> {
        let word = self.lock().get(&author).copied();
        word.filter(|word| word.boot == boot)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Token, Word>> {
        // words are whole whoever panicked
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Boot and number of a member's newest heartbeat, and when the first one of that boot came.
struct Heard {
    newest: (Incarnation, u64),
    since: u64,
    interval: Interval,
}

/// What we know of each member's heartbeats.
#[derive(Default)]
pub(crate) struct Heartbeats {
    heard: BTreeMap<Token, Heard>,
    link_heartbeats: LinkHeartbeats,
}

impl Heartbeats {
    /// Nobody was heard yet.
    pub(crate) fn new(link_heartbeats: LinkHeartbeats) -> Self {
        let heard = BTreeMap::new();
        Self {
            heard,
            link_heartbeats,
        }
    }

    /// Upon a heartbeat that verified: was there none later?
    pub(crate) fn is_newest(
        &mut self,
        now: u64,
        author: Token,
        boot: Incarnation,
        number: u64,
    ) -> bool {
        let first = Heard {
            newest: (boot, number),
            since: now,
            interval: Interval::default(),
        };
        let heard = self.heard.entry(author).or_insert(first);
        if boot > heard.newest.0 {
            heard.since = now;
            heard.interval = Interval::default();
        }
        let newer = (boot, number) >= heard.newest;
        heard.newest = heard.newest.max((boot, number));
        let word = self.link_heartbeats.of(author, boot);
        newer && word.is_none_or(|word| number.saturating_add(BEHIND_MAX) >= word.number)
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
        let heard = self.heard.get_mut(&author)?;
        heard.interval.arrived(now, number, timeout_ms)
    }

    /// What the cluster's machine is told of a frame that was news. Only heartbeats come in a row in which a late one shows: whoever keeps back anything else is
    /// not noticed, and could feign life with it when its author is dead.
    pub(crate) fn event(&self, now: u64, frame: Authentic<Message>) -> Event {
        let believed = |since: u64| now < since.saturating_add(WORD_WITHIN_MS);
        if frame.value().kind() == Kind::Heartbeat
            && self.wanted_since(frame.from()).is_some_and(believed)
        {
            Event::Frame(frame)
        } else {
            Event::Undated(frame)
        }
    }

    /// Shall this member's next heartbeat come over its link? Whoever was never heard says so by that.
    pub(crate) fn wants_link_heartbeat(&self, now: u64, author: Token) -> bool {
        let since = self.wanted_since(author);
        since.is_some_and(|since| now >= since)
    }

    /// Since when, or from when on, this member's word is wanted.
    fn wanted_since(&self, author: Token) -> Option<u64> {
        let heard = self.heard.get(&author)?;
        let word = self.link_heartbeats.of(author, heard.newest.0);
        Some(word.map_or(heard.since, |word| word.at.saturating_add(WORD_GOOD_MS)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::message::{Heartbeat, Role};
    use synod_wire::seal::{Opener, Sealer, Sessions, Windows};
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

    fn said(message: &Message) -> Authentic<Message> {
        let frame = Sealer::new(CLUSTER, PEER.token, BOOT).seal(&key(), None, message);
        let opener = Opener {
            cluster: CLUSTER,
            me: Token(1),
        };
        let opened = opener.open(&frame, &OneKey, &mut Windows::default());
        opened.unwrap()
    }

    fn heartbeat() -> Authentic<Message> {
        said(&Message::Heartbeat(Heartbeat {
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
    fn nothing_but_a_heartbeat_shows_its_author_alive() {
        let mut beats = Heartbeats::default();
        assert!(lives(&mut beats, 0, &heartbeat(), 0));
        let (term, block) = (Term(1), 9);
        let coordinator = said(&Message::Coordinator { term, block });
        assert!(matches!(beats.event(0, coordinator), Event::Undated(_)));
    }

    #[test]
    fn only_a_heartbeat_of_a_higher_number_or_a_later_boot_is_news() {
        let mut beats = Heartbeats::default();
        let heard = [
            (2, 1, 7, true),
            (2, 1, 9, true),
            (2, 1, 8, false),
            (3, 1, 8, true),
            (2, 2, 0, true),
            (2, 1, 10, false),
            (2, 2, 1, true),
        ];
        for (token, boot, number, expected) in heard {
            let newest = beats.is_newest(0, Token(token), Incarnation(boot), number);
            assert_eq!(newest, expected, "{number} of boot {boot} of node {token}");
        }
    }

    /// We have restarted and know no number; its member died before we heard it.
    #[test]
    fn a_recording_of_an_hour_keeps_a_dead_member_alive_for_half_a_minute() {
        let (mut beats, beat) = (Heartbeats::default(), heartbeat());
        let (begun, recorded) = (5_000, 0..36_000_u64);
        let believed =
            recorded.filter(|n| lives(&mut beats, begun + n * BEAT_MS, &beat, 1_000 + n));
        assert_eq!(believed.max(), Some(WORD_WITHIN_MS / BEAT_MS - 1));
    }

    /// It said its number over the link, so what was recorded before is nothing; and what is saved up from then on ends with that word.
    #[test]
    fn whoever_delivers_heartbeats_ever_later_feigns_life_until_the_next_word_is_due() {
        let link_heartbeats = LinkHeartbeats::default();
        let (mut beats, beat) = (Heartbeats::new(link_heartbeats.clone()), heartbeat());
        link_heartbeats.hear(0, PEER, 10_000);
        assert!(!lives(&mut beats, 0, &beat, 10_000 - BEHIND_MAX - 1));
        assert!(lives(&mut beats, 0, &beat, 10_000 - BEHIND_MAX));
        // one in the time of two, so that half of them are saved up
        let at = |n: u64| 2 * n * BEAT_MS;
        let late = (1..18_000).filter(|n| lives(&mut beats, at(*n), &beat, 10_000 + n));
        let end = WORD_GOOD_MS + WORD_WITHIN_MS;
        assert_eq!(late.max().map(at), Some(end - 2 * BEAT_MS));
    }

    #[test]
    fn a_members_word_is_wanted_at_first_and_now_and_then_and_keeps_it_alive() {
        let link_heartbeats = LinkHeartbeats::default();
        let (mut beats, beat) = (Heartbeats::new(link_heartbeats.clone()), heartbeat());
        assert!(
            !beats.wants_link_heartbeat(0, PEER.token),
            "it is not heard at all"
        );
        assert!(lives(&mut beats, 0, &beat, 0));
        assert!(beats.wants_link_heartbeat(0, PEER.token));
        assert!(!lives(&mut beats, WORD_WITHIN_MS, &beat, 300));
        // the link was slow, and the datagram came first
        let now = WORD_WITHIN_MS + BEAT_MS;
        link_heartbeats.hear(now, PEER, 301);
        assert!(lives(&mut beats, now, &beat, 301));
        assert!(!beats.wants_link_heartbeat(now + WORD_GOOD_MS - 1, PEER.token));
        assert!(beats.wants_link_heartbeat(now + WORD_GOOD_MS, PEER.token));
        assert!(lives(&mut beats, now + WORD_GOOD_MS, &beat, 6_301));
        // another boot has said nothing yet
        let later = Incarnation(2);
        assert!(beats.is_newest(now, PEER.token, later, 0));
        assert!(beats.wants_link_heartbeat(now, PEER.token));
    }
}
