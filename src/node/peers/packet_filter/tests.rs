//! Tests of the packet filter: the reason for each rejection, and the rate limits.

use super::budgets::{
    MEMBER_PER_S, OWN_TRADES_PER_S, UNAUTHENTICATED_CLIENT_PER_S, UNAUTHENTICATED_PER_S,
};
use super::*;
use std::collections::BTreeMap;
use synod_wire::message::TradeRequest;
use synod_wire::signed::{FRAME_LEN_MAX, FrameSigner};
use synod_wire::trade::{Side, Signature};
use synod_wire::{
    Address, Clock as VectorClock, ClusterId, Message, Offer, SessionKey, Terms, Tick, TradeId, Wh,
};

const ME: Token = Token(1);
pub(crate) const ALICE: Token = Token(2);
/// Registered, and not let in.
const UNADMITTED: Token = Token(3);
/// Which session of a member; the first one.
pub(crate) const FIRST: Incarnation = Incarnation(1);

pub(crate) struct Directory(BTreeMap<Token, (Incarnation, SessionPublic)>);

impl Sessions for Directory {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        self.0.get(&token).copied()
    }
}

impl AdmittedSessions for Directory {
    fn keeps_out(&self, token: Token) -> bool {
        token == UNADMITTED
    }
}

fn key(of: u8) -> SessionKey {
    SessionKey::from_bytes(&[of; 32]).unwrap()
}

fn cluster() -> ClusterId {
    ClusterId::of(31_337, Address([0x5f; 20]))
}

fn group() -> GroupKey {
    GroupKey::new(cluster(), &[7; 32])
}

/// We run for the second time; the first session had the key 9.
pub(crate) fn filter() -> (PacketFilter, Directory) {
    let opener = Opener {
        cluster: cluster(),
        me: ME,
    };
    let former = Some((FIRST, key(9).public()));
    let directory = [
        (ME, (Incarnation(2), key(1).public())),
        (ALICE, (FIRST, key(2).public())),
    ];
    let filter = PacketFilter::new(opener, Arc::new(group()), former);
    (filter, Directory(directory.into()))
}

/// A frame, and the same as its author sends it.
pub(crate) fn reported(
    author: Token,
    incarnation: Incarnation,
    by: u8,
    message: &Message,
) -> [Vec<u8>; 2] {
    let frame = FrameSigner::new(cluster(), author, incarnation).sign(&key(by), None, message);
    let datagram = group().of(author, &key(by).public()).encrypt(&frame);
    [frame, datagram]
}

pub(crate) fn trade() -> Message {
    let offer = Offer {
        id: TradeId {
            proposer: ALICE,
            incarnation: FIRST,
            sequence: 1,
        },
        side: Side::Sell,
        with: ME,
        amount: Wh(1),
        expires_ms: 1,
        first: None,
        terms: Terms::default(),
    };
    let mut clock = VectorClock::default();
    clock.set(
        ALICE,
        Tick {
            incarnation: FIRST,
            sequence: 1,
        },
    );
    Message::TradeRequest(TradeRequest {
        clock,
        offer,
        signature: Signature([7; 64]),
    })
}

fn at(port: u16) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, 2], port))
}

/// `Ok`, or the reason.
fn verdict(
    filter: &PacketFilter,
    directory: &Directory,
    datagram: &[u8],
) -> Result<Vec<u8>, Option<&'static str>> {
    let checked = filter.check(directory, 0, datagram, at(1), PeerPath::Unicast);
    checked.map_err(|refusal| refusal.reason)
}

#[test]
fn header_and_decryption_failures_have_a_reason_and_cost_no_budget() {
    let (filter, directory) = filter();
    let [frame, datagram] = reported(ALICE, FIRST, 2, &Message::Leave);
    let last = datagram.len() - 1;
    for (at, value, reason) in [
        (0, b'X', "not a frame"),
        (4, 9, "version"),
        (5, 0, "readable"),
        (8, !datagram[8], "other cluster"),
        (47, 9, "unknown sender"),
        (47, 3, "unattested"),
        (55, 2, "other incarnation"),
        (63, 4, "not for me"),
        (last, !datagram[last], "seal"),
    ] {
        let mut changed = datagram.clone();
        changed[at] = value;
        for _ in 0..=UNAUTHENTICATED_CLIENT_PER_S {
            assert_eq!(verdict(&filter, &directory, &changed), Err(Some(reason)));
        }
    }
    let long = [&datagram[..], &[0; FRAME_LEN_MAX]].concat();
    let cut = &long[..=FRAME_LEN_MAX];
    assert_eq!(verdict(&filter, &directory, cut), Err(Some("length")));
    assert_eq!(verdict(&filter, &directory, &datagram), Ok(frame));
}

#[test]
fn a_replay_is_refused_once_the_driver_has_verified_the_first() {
    let (filter, directory) = filter();
    let [frame, datagram] = reported(ALICE, FIRST, 2, &Message::Leave);
    assert_eq!(verdict(&filter, &directory, &datagram), Ok(frame.clone()));
    // it may have been forged
    assert_eq!(verdict(&filter, &directory, &datagram), Ok(frame.clone()));
    let mut windows = Windows::default();
    filter
        .opener
        .open(&frame, &directory, &mut windows)
        .unwrap();
    filter.follow(&windows);
    assert_eq!(
        verdict(&filter, &directory, &datagram),
        Err(Some("replayed"))
    );
}

#[test]
fn own_token_is_ignored_on_multicast_and_counted_on_unicast() {
    let (filter, directory) = filter();
    let [_, datagram] = reported(ME, Incarnation(2), 1, &Message::Leave);
    let back = filter.check(&directory, 0, &datagram, at(1), PeerPath::Multicast);
    assert_eq!(back, Err(Refusal::default()));
    assert_eq!(
        verdict(&filter, &directory, &datagram),
        Err(Some("not for me"))
    );
}

#[test]
fn only_frames_of_our_replaced_process_pass_under_our_token() {
    let (filter, directory) = filter();
    let [frame, datagram] = reported(ME, FIRST, 9, &Message::Leave);
    assert_eq!(verdict(&filter, &directory, &datagram), Ok(frame));
    for (incarnation, by, reason) in [(1, 8, "seal"), (3, 9, "other incarnation")] {
        let [_, datagram] = reported(ME, Incarnation(incarnation), by, &Message::Leave);
        assert_eq!(verdict(&filter, &directory, &datagram), Err(Some(reason)));
    }
}

#[test]
fn replays_of_our_replaced_process_do_not_use_members_budget() {
    let (filter, directory) = filter();
    let passes = |datagram: &[u8], port: u16| {
        let checked = filter.check(&directory, 0, datagram, at(port), PeerPath::Unicast);
        checked.is_ok()
    };
    let [_, recorded] = reported(ME, FIRST, 9, &Message::Leave);
    let ports =
        (2..100).flat_map(|port| std::iter::repeat_n(port, UNAUTHENTICATED_CLIENT_PER_S as usize));
    let passed = ports.filter(|port| passes(&recorded, *port));
    let most = UNAUTHENTICATED_PER_S as usize;
    assert_eq!(passed.take(most).count(), most);
    assert!(!passes(&recorded, 100), "all is spent");
    let [_, beat] = reported(ALICE, FIRST, 2, &Message::Leave);
    assert!(passes(&beat, 100));
}

#[test]
fn unknown_senders_and_newer_sessions_trigger_rate_limited_polls() {
    let (filter, directory) = filter();
    let [_, stranger] = reported(Token(77), FIRST, 5, &Message::Leave);
    let [_, later] = reported(ALICE, Incarnation(2), 5, &Message::Leave);
    let [_, earlier] = reported(ALICE, Incarnation(0), 5, &Message::Leave);
    let [_, doubted] = reported(UNADMITTED, FIRST, 5, &Message::Leave);
    for (now, datagram, expected) in [
        (0, &earlier, false),
        (0, &doubted, false),
        (0, &stranger, true),
        (POLL_INTERVAL_MIN_MS - 1, &later, false),
        (POLL_INTERVAL_MIN_MS, &later, true),
        (POLL_INTERVAL_MIN_MS, &stranger, false),
    ] {
        let checked = filter.check(&directory, now, datagram, at(1), PeerPath::Multicast);
        assert_eq!(checked.unwrap_err().asks_chain, expected, "at {now} ms");
    }
}

#[test]
fn trades_leave_budget_for_heartbeats_and_known_members_get_more() {
    let (filter, directory) = filter();
    let [_, trade] = reported(ALICE, FIRST, 2, &trade());
    let [_, beat] = reported(ALICE, FIRST, 2, &Message::Leave);
    let passed = |datagram: &[u8]| {
        let checked = (0..TRADES_PER_S).map(|_| verdict(&filter, &directory, datagram));
        let (passed, refused): (Vec<_>, Vec<_>) = checked.partition(Result::is_ok);
        assert!(refused.iter().all(|why| *why == Err(Some("too many"))));
        passed.len()
    };
    // A single trade has two signatures.
    assert_eq!(passed(&trade), UNAUTHENTICATED_CLIENT_PER_S as usize / 2);
    assert_eq!(passed(&beat), UNAUTHENTICATED_CLIENT_PER_S as usize);
    filter.heard(0, ALICE, at(1));
    assert_eq!(
        passed(&trade),
        (OWN_TRADES_PER_S + TRADES_PER_S) as usize / 2
    );
    assert_eq!(passed(&beat), MEMBER_PER_S as usize);
}
