//! Fixtures: three members of one cluster, one message of each kind, and proptest strategies.

use proptest::prelude::*;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use synod_wire::clock::{CLOCK_LEN_MAX, SEQUENCE_MAX};
use synod_wire::message::{
    BallotRefusal, CausalRange, Cold, Heartbeat, Join, JoinResponse, MEMBERS_MAX, Role,
    SIGNATURES_MAX, TradeConfirm, TradeRequest, Voice,
};
use synod_wire::signed::{FrameSigner, Opener, Refused, Sessions, Windows};
use synod_wire::terms::OrderKey;
use synod_wire::trade::{Answer, Reply, Side, Signature, TradeRefusal};
use synod_wire::{
    Address, Anchor, Authentic, Ballot, Clock, ClusterId, GroupKey, Hash, Incarnation, LogPosition,
    Message, Offer, SessionKey, SessionPublic, SignedBallot, Term, Terms, Tick, Token, TradeId, Wh,
};

pub const ALICE: Token = Token(1);
pub const BOB: Token = Token(2);

pub fn key(token: Token) -> SessionKey {
    SessionKey::from_bytes(&[u8::try_from(token.0).unwrap(); 32]).unwrap()
}

/// What the members' guest agent would derive.
pub fn group() -> GroupKey {
    GroupKey::new(cluster(), &[7; 32])
}

pub fn cluster() -> ClusterId {
    ClusterId::of(31_337, Address([0x5f; 20]))
}

pub struct MemberList(pub BTreeMap<Token, (Incarnation, SessionPublic)>);

impl Sessions for MemberList {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        self.0.get(&token).copied()
    }
}

/// Tokens 1 to 3, all in incarnation 1.
pub fn member_list() -> MemberList {
    // Deriving the public keys for each case would take most of a sweep's time.
    static MEMBER_LIST: LazyLock<MemberList> = LazyLock::new(|| {
        let member = |n| (Token(n), (Incarnation(1), key(Token(n)).public()));
        MemberList((1..=3).map(member).collect())
    });
    MemberList(MEMBER_LIST.0.clone())
}

/// Alice sends and Bob receives.
pub struct Pair {
    pub frame_signer: FrameSigner,
    pub opener: Opener,
    pub member_list: MemberList,
    pub windows: Windows,
}

impl Pair {
    pub fn new() -> Self {
        Self {
            frame_signer: FrameSigner::new(cluster(), ALICE, Incarnation(1)),
            opener: Opener {
                cluster: cluster(),
                me: BOB,
            },
            member_list: member_list(),
            windows: Windows::default(),
        }
    }

    pub fn say(&mut self, message: &Message) -> Vec<u8> {
        self.frame_signer.sign(&key(ALICE), None, message)
    }

    pub fn open(&mut self, frame: &[u8]) -> Result<Authentic<Message>, Refused> {
        self.opener
            .open(frame, &self.member_list, &mut self.windows)
    }

    pub fn decrypt(&self, datagram: &[u8]) -> Result<Vec<u8>, Refused> {
        let (opener, windows) = (&self.opener, &self.windows);
        opener.decrypt(datagram, &group(), &self.member_list, windows)
    }

    /// `ok`, or the refusal's label.
    pub fn verdict(&mut self, frame: &[u8]) -> &'static str {
        match self.open(frame) {
            Ok(_) => "ok",
            Err(why) => why.label(),
        }
    }
}

/// Alters a frame and signs it again with Alice's key, as a compromised node could.
pub fn signed_anew(mut frame: Vec<u8>, change: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    frame.truncate(frame.len() - 64);
    change(&mut frame);
    let digest = Sha256::new()
        .chain_update(b"synod/frame/v1\0")
        .chain_update(&frame)
        .finalize();
    let signature = key(ALICE).sign(&digest.into());
    frame.extend(signature);
    frame
}

/// A clock of these (token, incarnation, sequence).
pub fn clock(entries: &[(u64, u64, u64)]) -> Clock {
    let mut clock = Clock::default();
    for (token, incarnation, sequence) in entries.iter().copied() {
        let incarnation = Incarnation(incarnation);
        let tick = Tick {
            incarnation,
            sequence,
        };
        assert!(clock.set(Token(token), tick));
    }
    clock
}

/// A full clock, in which Alice is at `sequence` in incarnation 1.
pub fn largest_clock(sequence: u64) -> Clock {
    let others = (2..=CLOCK_LEN_MAX as u64).map(|token| (token, u64::MAX, SEQUENCE_MAX));
    let entries: Vec<_> = std::iter::once((ALICE.0, 1, sequence))
        .chain(others)
        .collect();
    clock(&entries)
}

/// An offer to sell 30 credits.
pub fn offer(proposer: Token, sequence: u64, with: Token) -> Offer {
    let incarnation = Incarnation(1);
    Offer {
        id: TradeId {
            proposer,
            incarnation,
            sequence,
        },
        side: Side::Sell,
        with,
        amount: Wh(30_000),
        expires_ms: 1_700_000_030_000,
        first: None,
        terms: Terms {
            price: "4.20".parse().ok(),
            note: "a note of as many bytes as it has"
                .split_at(32)
                .0
                .parse()
                .unwrap(),
            name: Some(OrderKey::of("a key")),
        },
    }
}

/// Alice offers something to Bob under this clock.
pub fn trade_request(clock: Clock) -> Message {
    let offer = offer(ALICE, clock.tick(ALICE).sequence, BOB);
    let signature = offer.sign(cluster(), &key(ALICE));
    Message::TradeRequest(TradeRequest {
        clock,
        offer,
        signature,
    })
}

/// Alice agrees to what Bob offered in his fourth message.
pub fn trade_confirm(clock: Clock) -> Message {
    let offer = offer(BOB, 4, ALICE);
    let answer = Answer::sign(
        cluster(),
        &key(ALICE),
        &offer,
        Incarnation(1),
        Reply::Accepted,
    );
    Message::TradeConfirm(TradeConfirm {
        clock,
        offer,
        offered: offer.sign(cluster(), &key(BOB)),
        answer,
    })
}

pub fn ballot() -> Ballot {
    Ballot {
        term: Term(7),
        candidate: ALICE,
        incarnation: Incarnation(5),
        anchor: Anchor {
            index: 9,
            root: Hash([0xaa; 32]),
        },
        deadline: 1_700_000_015,
    }
}

pub fn position() -> LogPosition {
    LogPosition {
        raft_term: 3,
        index: 44,
    }
}

const APPLIED: Anchor = Anchor {
    index: 42,
    root: Hash([6; 32]),
};

/// One of every kind, in the order of their numbers.
#[expect(clippy::too_many_lines, reason = "one list")]
pub fn one_of_each() -> Vec<Message> {
    vec![
        Message::Heartbeat(Heartbeat {
            role: Role::Leader,
            muted: false,
            term: Term(6),
            position: position(),
            committed: 43,
            applied: APPLIED,
            http: "127.0.0.1:8081".to_owned(),
            unheard: vec![Token(3)],
        }),
        Message::Join(Join {
            nonce: [7; 16],
            http: "127.0.0.1:8082".to_owned(),
            held: position(),
        }),
        Message::JoinResponse(JoinResponse {
            nonce: [7; 16],
            term: Term(6),
            position: position(),
            members: vec![Token(1), Token(2), Token(3)],
            clock: clock(&[(1, 1, 4), (2, 5, 7)]),
        }),
        Message::Leave,
        Message::Election {
            term: Term(7),
            position: position(),
        },
        Message::Ok {
            term: Term(7),
            position: position(),
        },
        Message::Coordinator {
            term: Term(7),
            block: 12,
        },
        Message::BallotRequest {
            ballot: ballot(),
            position: position(),
            cold_start: Cold::Yes,
        },
        Message::Ballot {
            ballot: ballot(),
            signature: [0xcc; 64],
            voice: Voice::Full,
        },
        Message::BallotRefused {
            term: Term(7),
            reason: BallotRefusal::Behind,
            position: position(),
        },
        trade_request(clock(&[(1, 1, 5), (2, 1, 3)])),
        trade_confirm(clock(&[(1, 1, 6), (2, 1, 4)])),
        Message::CausalAsk(CausalRange {
            author: Token(3),
            incarnation: Incarnation(2),
            first: 8,
            last: 11,
        }),
        Message::CallElection { term: Term(7) },
        Message::HandOver {
            term: Term(7),
            to: Token(3),
        },
        Message::Certificate {
            ballot: ballot(),
            signatures: [1, 3].map(signed).to_vec(),
        },
        Message::CausalBase {
            incarnation: Incarnation(2),
            first: 7,
        },
    ]
}

pub fn signed(token: u64) -> SignedBallot {
    SignedBallot {
        token: Token(token),
        signature: [token as u8; 64],
    }
}

prop_compose! {
    fn positions()(raft_term: u64, index: u64) -> LogPosition {
        LogPosition { raft_term, index }
    }
}

prop_compose! {
    fn ballots()(term: u64, candidate: u64, boot: u64, index: u64, root: [u8; 32], deadline: u64) -> Ballot {
        let anchor = Anchor { index, root: Hash(root) };
        Ballot { term: Term(term), candidate: Token(candidate), incarnation: Incarnation(boot), anchor, deadline }
    }
}

prop_compose! {
    fn heartbeats()(
        role in prop_oneof![Just(Role::Follower), Just(Role::Candidate), Just(Role::Leader)],
        muted: bool, term: u64, position in positions(), committed: u64, index: u64, root: [u8; 32], http in "[a-z0-9.:é]{0,120}",
        unheard in tokens(),
    ) -> Message {
        Message::Heartbeat(Heartbeat { role, muted, term: Term(term), position, committed, applied: Anchor { index, root: Hash(root) }, http, unheard })
    }
}

prop_compose! {
    fn join_responses()(
        nonce: [u8; 16], term: u64, position in positions(),
        members in tokens(), clock in clocks(),
    ) -> Message {
        Message::JoinResponse(JoinResponse { nonce, term: Term(term), position, members, clock })
    }
}

fn tokens() -> impl Strategy<Value = Vec<Token>> {
    prop::collection::vec(any::<u64>().prop_map(Token), 0..=MEMBERS_MAX)
}

/// Any valid clock.
pub fn clocks() -> impl Strategy<Value = Clock> {
    let entry = (any::<u64>(), any::<u64>(), 1..=SEQUENCE_MAX);
    prop::collection::vec(entry, 0..=CLOCK_LEN_MAX).prop_map(|entries| clock(&entries))
}

prop_compose! {
    fn terms()(
        cents in 0..=u64::MAX / 100, note in "([a-zß0-9][a-z ,.'-]{0,15})?", name in prop::option::of(any::<u64>()),
    ) -> Terms {
        Terms { price: format!("{}.{:02}", cents / 100, cents % 100).parse().ok(), note: note.parse().unwrap(), name: name.map(|n| OrderKey::of(&n.to_string())) }
    }
}

prop_compose! {
    fn offers()(
        proposer: u64, incarnation: u64, sequence: u64,
        side in prop_oneof![Just(Side::Sell), Just(Side::Buy)], with: u64, amount: u64, expires_ms: u64,
        first in prop::option::of((any::<u64>(), 1..=u64::MAX)), terms in terms(),
    ) -> Offer {
        let id = TradeId { proposer: Token(proposer), incarnation: Incarnation(incarnation), sequence };
        Offer { id, side, with: Token(with), amount: Wh(amount), expires_ms, first: first.map(|(i, s)| (Incarnation(i), s)), terms }
    }
}

/// Arbitrary bytes, because encoding does not verify signatures.
fn signatures() -> impl Strategy<Value = Signature> {
    any::<[[u8; 32]; 2]>().prop_map(|halves| Signature(halves.concat().try_into().unwrap()))
}

/// The replies that the tests cover. `Declined` and `Cancelled` are not among them.
pub const REPLIES: [Reply; 5] = [
    Reply::Accepted,
    Reply::Refused(TradeRefusal::InsufficientCredits),
    Reply::Refused(TradeRefusal::TooMuch),
    Reply::Refused(TradeRefusal::Busy),
    Reply::Refused(TradeRefusal::Again),
];

prop_compose! {
    fn answers()(incarnation: u64, reply in prop::sample::select(&REPLIES[..]), signature in signatures()) -> Answer {
        Answer { incarnation: Incarnation(incarnation), reply, signature }
    }
}

/// The kinds from 11 on.
fn trades_and_wishes() -> impl Strategy<Value = Message> {
    prop_oneof![
        (clocks(), offers(), signatures()).prop_map(|(clock, offer, signature)| {
            Message::TradeRequest(TradeRequest {
                clock,
                offer,
                signature,
            })
        }),
        (clocks(), offers(), signatures(), answers()).prop_map(
            |(clock, offer, offered, answer)| {
                Message::TradeConfirm(TradeConfirm {
                    clock,
                    offer,
                    offered,
                    answer,
                })
            }
        ),
        any::<[u64; 4]>().prop_map(|[author, incarnation, first, last]| {
            Message::CausalAsk(CausalRange {
                author: Token(author),
                incarnation: Incarnation(incarnation),
                first,
                last,
            })
        }),
        any::<[u64; 2]>().prop_map(|[incarnation, first]| Message::CausalBase {
            incarnation: Incarnation(incarnation),
            first,
        }),
        any::<u64>().prop_map(|term| Message::CallElection { term: Term(term) }),
        any::<[u64; 2]>().prop_map(|[term, to]| Message::HandOver {
            term: Term(term),
            to: Token(to),
        }),
        (
            ballots(),
            proptest::collection::vec(any::<u64>().prop_map(signed), 1..=SIGNATURES_MAX)
        )
            .prop_map(|(ballot, signatures)| Message::Certificate { ballot, signatures }),
    ]
}

fn colds() -> impl Strategy<Value = Cold> {
    prop_oneof![Just(Cold::No), Just(Cold::Yes), Just(Cold::ByOwner)]
}

fn voices() -> impl Strategy<Value = Voice> {
    prop_oneof![
        Just(Voice::Full),
        Just(Voice::Disk),
        Just(Voice::Owner),
        Just(Voice::Damaged)
    ]
}

fn refusals() -> impl Strategy<Value = BallotRefusal> {
    prop_oneof![
        Just(BallotRefusal::LeaderLives),
        Just(BallotRefusal::Muted),
        Just(BallotRefusal::Behind),
        Just(BallotRefusal::Term),
        Just(BallotRefusal::Deadline),
        Just(BallotRefusal::NotACandidate),
    ]
}

/// Any valid message.
pub fn messages() -> impl Strategy<Value = Message> {
    prop_oneof![
        5 => trades_and_wishes(),
        1 => heartbeats(),
        1 => join_responses(),
        1 => (any::<[u8; 16]>(), ".{0,60}", positions())
            .prop_map(|(nonce, http, held)| Message::Join(Join { nonce, http, held })),
        1 => Just(Message::Leave),
        1 => (any::<u64>(), positions()).prop_map(|(term, position)| Message::Election {
            term: Term(term),
            position
        }),
        1 => (any::<u64>(), positions()).prop_map(|(term, position)| Message::Ok {
            term: Term(term),
            position
        }),
        1 => (any::<u64>(), any::<u64>()).prop_map(|(term, block)| {
            Message::Coordinator {
                term: Term(term),
                block,
            }
        }),
        1 => (ballots(), positions(), colds()).prop_map(|(ballot, position, cold_start)| {
            Message::BallotRequest {
                ballot,
                position,
                cold_start,
            }
        }),
        1 => (ballots(), any::<[u8; 32]>(), voices()).prop_map(|(ballot, half, voice)| {
            let mut signature = [9; 64];
            signature[..32].copy_from_slice(&half);
            Message::Ballot {
                ballot,
                signature,
                voice,
            }
        }),
        1 => (any::<u64>(), refusals(), positions()).prop_map(|(term, reason, position)| {
            Message::BallotRefused {
                term: Term(term),
                reason,
                position,
            }
        }),
    ]
}
