//! The values behind the golden bytes: every variant that is stored or sent. Neighbouring fields have different
//! values, so that a change of their order is noticed.

use crate::entry::{Add, Body, Entry, MemberKey, Recovery, WriteKey};
use crate::install::Piece;
use crate::raft::{LogId, RaftEntry, Vote, Voters};
use crate::request::{Answer, Ask, Request};
use crate::snapshot::About;
use crate::state::{Added, AlarmKind, Written};
use openraft::EntryPayload;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, VoteRequest, VoteResponse};
use synod_ledger::{Settlement, WrongTrade};
use synod_wire::terms::WishName;
use synod_wire::trade::{self, Reply, Side, TradeRefusal};
use synod_wire::{
    Address, Anchor, BlockRef, ClusterId, Hash, Incarnation, Offer, SessionKey, Term, Terms, Token,
    TraceContext, TradeId, Wh,
};

pub const CLUSTER: ClusterId = ClusterId(Hash([0xc1; 32]));
const TIME_MS: u64 = 1_800_000_000_000;
const INCARNATION: Incarnation = Incarnation(4);
const BLOCK: BlockRef = BlockRef {
    number: 500,
    hash: Hash([0xb1; 32]),
    time: 1_799_999_990,
};
const ABOUT: About = About {
    index: 900,
    len: 70_000,
    hash: Hash([0xab; 32]),
};

pub fn id(index: u64) -> LogId {
    openraft::testing::log_id::<crate::raft::Types>(300, 2, index)
}

pub fn leader_vote() -> Vote {
    Vote::new_committed(301, 2)
}

fn key(token: Token) -> SessionKey {
    SessionKey::from_bytes(&[u8::try_from(token.0).unwrap(); 32]).unwrap()
}

fn keyed_add() -> Add {
    Add {
        count: 200,
        key: Some(WriteKey::of("an idempotency key")),
    }
}

fn offer(sequence: u64) -> Offer {
    Offer {
        id: TradeId {
            proposer: Token(1),
            incarnation: INCARNATION,
            sequence,
        },
        side: Side::Sell,
        with: Token(2),
        amount: Wh(1_500),
        expires_ms: TIME_MS + 60_000,
        first: None,
        terms: Terms::default(),
    }
}

fn settle(offer: Offer, reply: Option<Reply>) -> Body {
    let answer = |reply| {
        let key = key(offer.speaker(reply));
        trade::Answer::sign(CLUSTER, &key, &offer, INCARNATION, reply)
    };
    Body::Settle(Settlement {
        offered: offer.sign(CLUSTER, &key(offer.id.proposer)),
        answer: reply.map(answer),
        offer,
    })
}

fn trades() -> Vec<Body> {
    let with_terms = Offer {
        side: Side::Buy,
        first: Some((Incarnation(3), 9)),
        terms: Terms {
            price: Some("0.12".parse().unwrap()),
            note: "Zähler 7".parse().unwrap(),
            name: Some(WishName::of("an idempotency key")),
        },
        ..offer(2)
    };
    let expired = Offer {
        expires_ms: TIME_MS - 1,
        ..offer(3)
    };
    let refusals = [
        TradeRefusal::InsufficientCredits,
        TradeRefusal::TooMuch,
        TradeRefusal::Busy,
        TradeRefusal::Again,
        TradeRefusal::Declined,
        TradeRefusal::Cancelled,
    ];
    let refused = |(sequence, why)| settle(offer(sequence), Some(Reply::Refused(why)));
    let mut trades = vec![
        settle(offer(1), Some(Reply::Accepted)),
        settle(with_terms, Some(Reply::Accepted)),
        settle(expired, None),
    ];
    trades.extend((4..).zip(refusals).map(refused));
    trades
}

fn bodies() -> Vec<Body> {
    let members = [(1, true), (2, true), (3, false)].map(|(token, seated)| MemberKey {
        token: Token(token),
        incarnation: INCARNATION,
        seated,
        session: key(Token(token)).public(),
    });
    let term_start = |term, voted_muted, recovery| Body::TermStart {
        term: Term(term),
        leader: Token(2),
        incarnation: INCARNATION,
        tx: Hash([0x7a; 32]),
        block: 490 + term,
        voted_muted,
        recovery,
    };
    let recovery = Recovery {
        by: vec![Token(1), Token(2)],
        let_go: Anchor {
            index: 77,
            root: Hash([0xa0; 32]),
        },
    };
    let mut bodies = vec![
        Body::Genesis {
            cluster: CLUSTER,
            block: BLOCK,
            members: vec![Token(1), Token(2)],
            initial_credit: Wh(100_000),
            snapshot_after_bytes: 8 << 20,
        },
        term_start(6, Vec::new(), None),
        Body::Members {
            block: BLOCK,
            roster_hash: MemberKey::roster_hash(&members),
            members: members.to_vec(),
        },
        term_start(7, vec![Token(1)], Some(recovery)),
        Body::Increment {
            leader: Address([0xad; 20]),
            adds: vec![Add::ONE, keyed_add()],
        },
        Body::Close {
            token: Token(3),
            incarnation: INCARNATION,
            last: 12,
        },
    ];
    bodies.extend(trades());
    bodies
}

/// A log from its start. It ends with a joint configuration that has a learner.
pub fn entries() -> Vec<RaftEntry> {
    let voters = |sets: &[&[u64]], learners: &[u64]| {
        let sets = sets.iter().map(|set| set.iter().copied().collect());
        let voters = Voters::new_with_defaults(sets.collect(), learners.iter().copied());
        EntryPayload::Membership(voters)
    };
    let normal = |(time_ms, body)| EntryPayload::Normal(Entry { time_ms, body });
    let mut payloads = vec![voters(&[&[1, 2]], &[]), EntryPayload::Blank];
    payloads.extend((TIME_MS..).zip(bodies()).map(normal));
    payloads.push(voters(&[&[1, 2], &[1, 2, 3]], &[4]));
    let entry = |(index, payload)| RaftEntry {
        log_id: id(index),
        payload,
    };
    (0..).zip(payloads).map(entry).collect()
}

pub fn alarm_kinds() -> impl Iterator<Item = AlarmKind> {
    let wrong_trades = [
        WrongTrade::Offer,
        WrongTrade::Party,
        WrongTrade::OfferSignature,
        WrongTrade::AnswerSignature,
        WrongTrade::Unanswered,
    ];
    let others = [
        AlarmKind::BeforeGenesis,
        AlarmKind::SecondGenesis,
        AlarmKind::TermWentBack,
        AlarmKind::SecondLeader,
        AlarmKind::NoTerm,
        AlarmKind::ForeignAuthor,
        AlarmKind::BadIncrement,
        AlarmKind::RosterWentBack,
        AlarmKind::BadRoster,
        AlarmKind::CounterFull,
        AlarmKind::ForeignClose,
        AlarmKind::CreditFull,
    ];
    let wrong_trades = wrong_trades.map(AlarmKind::WrongTrade);
    others.into_iter().chain(wrong_trades)
}

pub fn requests() -> Vec<(&'static str, Request)> {
    let trace = "00-0102030405060708090a0b0c0d0e0f10-1112131415161718-01";
    let trace: TraceContext = trace.parse().unwrap();
    let vote = |last_log_id| VoteRequest::new(Vote::new(301, 2), last_log_id);
    let append = |prev_log_id, entries, leader_commit| {
        Ask::Append(AppendEntriesRequest {
            vote: leader_vote(),
            prev_log_id,
            entries,
            leader_commit,
        })
    };
    let piece = Piece {
        vote: leader_vote(),
        about: ABOUT,
        offset: 4_096,
        bytes: vec![1, 2, 3],
    };
    let asks = [
        ("pre-vote", Ask::PreVote(vote(None))),
        ("vote", Ask::Vote(vote(Some(id(17))))),
        ("append", append(None, entries(), None)),
        ("heartbeat", append(Some(id(17)), Vec::new(), Some(id(16)))),
        ("snapshot", Ask::Snapshot(piece)),
        ("transfer", Ask::Transfer),
        ("read", Ask::Read),
        ("add", Ask::Add(keyed_add())),
        ("snapshot-at", Ask::SnapshotAt(900)),
        ("leaves", Ask::Leaves(129)),
        ("add-traced", Ask::AddTraced(Add::ONE, trace)),
        ("read-traced", Ask::ReadTraced(vec![trace])),
    ];
    let request = |(name, ask)| {
        let request = Request {
            term: Term(7),
            block: 501,
            log_id: (name != "pre-vote").then_some(Hash([0x1d; 32])),
            prev_hash: (name == "heartbeat").then_some(Hash([0x9e; 32])),
            ask,
        };
        (name, request)
    };
    asks.map(request).into()
}

pub fn responses() -> Vec<(&'static str, Answer)> {
    use AppendEntriesResponse::{Conflict, HigherVote, PartialSuccess, Success};
    let vote = |last, granted| Answer::Vote(VoteResponse::new(Vote::new(301, 2), last, granted));
    let written = Written {
        count: 200,
        new_value: 1_201,
        operation_id: 33,
        index: 44,
        term: Term(7),
    };
    let refused = |deposed| Answer::Refused {
        reason: "deposed".to_owned(),
        why: "a later term began".to_owned(),
        deposed,
    };
    let partial = PartialSuccess(Some(id(16)));
    vec![
        ("vote-granted", vote(Some(id(17)), true)),
        ("vote-denied", vote(None, false)),
        ("append-success", Answer::Append(Success)),
        ("append-partial", Answer::Append(partial)),
        ("append-conflict", Answer::Append(Conflict)),
        ("append-higher", Answer::Append(HigherVote(leader_vote()))),
        ("read", Answer::Read(900)),
        ("added-now", Answer::Added(Added::Now(written))),
        ("added-before", Answer::Added(Added::Before(written))),
        ("added-other-count", Answer::Added(Added::OtherCount(5))),
        ("added-no-room", Answer::Added(Added::NoRoom)),
        ("added-full", Answer::Added(Added::Full)),
        ("piece", Answer::Piece),
        ("installed", Answer::Installed(leader_vote())),
        ("snapshot-at", Answer::SnapshotAt(Some(ABOUT))),
        ("snapshot-at-none", Answer::SnapshotAt(None)),
        ("refused", refused(None)),
        ("refused-deposed", refused(Some((Term(8), 502)))),
        ("leaves", Answer::Leaves(vec![Hash([0x1e; 32]), Hash::ZERO])),
    ]
}
