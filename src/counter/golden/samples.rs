//! The values behind the golden bytes: every variant that is stored or sent. Neighbouring fields have different
//! values, so that a change of their order is noticed.

use crate::{Add, Added, AlarmKind, Command, Counter, WriteKey, Written};
use synod_ledger::{Settlement, WrongTrade};
use synod_log::format::rpc::{
    AppendRequest, AppendResponse, Chunk, Request, Response, Rest, Rpc, VoteRequest, VoteResponse,
};
use synod_log::format::snapshot::SnapshotId;
use synod_log::format::types::{LogEntry, LogId, Membership, Vote};
use synod_log::{Control, Entry, MemberKey, Payload, Proposal, Recovery, StateMachine as _};
use synod_wire::terms::OrderKey;
use synod_wire::trade::{self, Reply, Side, TradeRefusal};
use synod_wire::{
    Address, Anchor, BlockRef, ClusterId, Hash, Incarnation, Offer, SessionKey, Term, Terms, Token,
    TraceContext, TradeId, Wh,
};

type Body = Proposal<Command>;

pub(super) const CLUSTER: ClusterId = ClusterId(Hash([0xc1; 32]));
pub(super) const CANDIDATE: Vote = Vote {
    term: 301,
    voted_for: 2,
    committed: false,
};
pub(super) const TIME_MS: u64 = 1_800_000_000_000;
pub(super) const INCARNATION: Incarnation = Incarnation(4);
const BLOCK: BlockRef = BlockRef {
    number: 500,
    hash: Hash([0xb1; 32]),
    time: 1_799_999_990,
};
pub(super) const ABOUT: SnapshotId = SnapshotId {
    index: 900,
    len: 70_000,
    hash: Hash([0xab; 32]),
};

pub(super) fn id(index: u64) -> LogId {
    LogId { term: 300, index }
}

pub(super) fn leader_vote() -> Vote {
    Vote {
        committed: true,
        ..CANDIDATE
    }
}

pub(super) fn key(token: Token) -> SessionKey {
    SessionKey::from_bytes(&[u8::try_from(token.0).unwrap(); 32]).unwrap()
}

fn keyed_add() -> Add {
    Add {
        count: 200,
        key: Some(WriteKey::of("an idempotency key")),
    }
}

pub(super) fn offer(sequence: u64) -> Offer {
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
    Proposal::Command(Command::Settle(Settlement {
        offered: offer.sign(CLUSTER, &key(offer.id.proposer)),
        answer: reply.map(answer),
        offer,
    }))
}

fn trades() -> Vec<Body> {
    let with_terms = Offer {
        side: Side::Buy,
        first: Some((Incarnation(3), 9)),
        terms: Terms {
            price: Some("0.12".parse().unwrap()),
            note: "Zähler 7".parse().unwrap(),
            name: Some(OrderKey::of("an idempotency key")),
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

pub(super) fn bodies() -> Vec<Body> {
    let members = [(1, true), (2, true), (3, false)].map(|(token, seated)| MemberKey {
        token: Token(token),
        incarnation: INCARNATION,
        seated,
        session: key(Token(token)).public(),
    });
    let term_start = |term, voted_muted, recovery| {
        Proposal::Control(Control::TermStart {
            term: Term(term),
            leader: Token(2),
            incarnation: INCARNATION,
            tx: Hash([0x7a; 32]),
            block: 490 + term,
            voted_muted,
            recovery,
        })
    };
    let recovery = Recovery {
        by: vec![Token(1), Token(2)],
        let_go: Anchor {
            index: 77,
            root: Hash([0xa0; 32]),
        },
    };
    let mut bodies = vec![
        Proposal::Control(Control::Genesis {
            cluster: CLUSTER,
            block: BLOCK,
            members: vec![Token(1), Token(2)],
            initial_credit: Wh(100_000),
            snapshot_after_bytes: 8 << 20,
        }),
        term_start(6, Vec::new(), None),
        Proposal::Control(Control::Members {
            block: BLOCK,
            member_list_hash: MemberKey::member_list_hash(&members),
            members: members.to_vec(),
        }),
        term_start(7, vec![Token(1)], Some(recovery)),
        Proposal::Command(Command::Increment {
            leader: Address([0xad; 20]),
            adds: vec![Add::ONE, keyed_add()],
        }),
        Proposal::Command(Command::Close {
            token: Token(3),
            incarnation: INCARNATION,
            last: 12,
        }),
    ];
    bodies.extend(trades());
    bodies
}

pub(super) fn entry(time_ms: u64, body: &Body) -> Entry {
    let body = match body {
        Proposal::Control(control) => postcard::to_stdvec(control).ok(),
        Proposal::Command(command) => (Counter::LEGACY.unwrap().encode)(command),
        _ => None,
    };
    Entry::new(time_ms, &body.unwrap())
}

pub(super) fn rest(value: &impl serde::Serialize) -> Rest {
    Rest(postcard::to_stdvec(value).unwrap())
}

/// A joint configuration that has a learner.
pub(super) fn joint_voters() -> Membership {
    Membership {
        sets: vec![[1, 2].into(), [1, 2, 3].into()],
        nodes: [1, 2, 3, 4].into(),
    }
}

/// A log from its start.
pub(super) fn entries() -> Vec<LogEntry> {
    let (sets, nodes) = (vec![[1, 2].into()], [1, 2].into());
    let normal = |(time_ms, body)| Payload::Normal(entry(time_ms, &body));
    let mut payloads = vec![
        Payload::Membership(Membership { sets, nodes }),
        Payload::Blank,
    ];
    payloads.extend((TIME_MS..).zip(bodies()).map(normal));
    payloads.push(Payload::Membership(joint_voters()));
    let entry = |(index, payload)| LogEntry {
        log_id: id(index),
        payload,
    };
    (0..).zip(payloads).map(entry).collect()
}

pub(super) fn alarm_kinds() -> impl Iterator<Item = AlarmKind> {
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
        AlarmKind::MemberListWentBack,
        AlarmKind::BadMembers,
        AlarmKind::CounterFull,
        AlarmKind::ForeignClose,
        AlarmKind::CreditFull,
    ];
    let wrong_trades = wrong_trades.map(AlarmKind::WrongTrade);
    others.into_iter().chain(wrong_trades)
}

pub(super) fn requests() -> Vec<(&'static str, Request)> {
    let trace = "00-0102030405060708090a0b0c0d0e0f10-1112131415161718-01";
    let trace: TraceContext = trace.parse().unwrap();
    let vote = |last_log_id| VoteRequest {
        vote: CANDIDATE,
        last_log_id,
        leadership_transfer: false,
    };
    let append = |prev_log_id, entries, leader_commit| {
        Rpc::Append(AppendRequest {
            vote: leader_vote(),
            prev_log_id,
            entries,
            leader_commit,
        })
    };
    let piece = Chunk {
        vote: leader_vote(),
        about: ABOUT,
        offset: 4_096,
        bytes: vec![1, 2, 3],
    };
    let asks = [
        ("pre-vote", Rpc::PreVote(vote(None))),
        ("vote", Rpc::Vote(vote(Some(id(17))))),
        ("append", append(None, entries(), None)),
        ("heartbeat", append(Some(id(17)), Vec::new(), Some(id(16)))),
        ("snapshot", Rpc::Snapshot(piece)),
        ("transfer", Rpc::Transfer),
        ("read", Rpc::Read),
        ("add", Rpc::UntaggedWrite(rest(&keyed_add()))),
        ("snapshot-at", Rpc::SnapshotAt(900)),
        ("leaves", Rpc::Leaves(129)),
        (
            "add-traced",
            Rpc::UntaggedWriteTraced(rest(&(Add::ONE, trace))),
        ),
        ("read-traced", Rpc::ReadTraced(vec![trace])),
    ];
    let request = |(name, rpc)| {
        let request = Request {
            term: Term(7),
            block: 501,
            log_id: (name != "pre-vote").then_some(Hash([0x1d; 32])),
            prev_hash: (name == "heartbeat").then_some(Hash([0x9e; 32])),
            rpc,
        };
        (name, request)
    };
    asks.map(request).into()
}

pub(super) fn responses() -> Vec<(&'static str, Response)> {
    use AppendResponse::{Conflict, HigherVote, PartialSuccess, Success};
    let vote = |last_log_id, vote_granted| {
        Response::Vote(VoteResponse {
            vote: CANDIDATE,
            vote_granted,
            last_log_id,
        })
    };
    let written = Written {
        count: 200,
        new_value: 1_201,
        operation_id: 33,
        index: 44,
        term: Term(7),
    };
    let refused = |deposed| Response::Refused {
        reason: "deposed".to_owned(),
        why: "a later term began".to_owned(),
        deposed,
    };
    let partial = PartialSuccess(Some(id(16)));
    vec![
        ("vote-granted", vote(Some(id(17)), true)),
        ("vote-denied", vote(None, false)),
        ("append-success", Response::Append(Success)),
        ("append-partial", Response::Append(partial)),
        ("append-conflict", Response::Append(Conflict)),
        ("append-higher", Response::Append(HigherVote(leader_vote()))),
        ("read", Response::Read(900)),
        ("added-now", Response::Written(rest(&Added::Now(written)))),
        (
            "added-before",
            Response::Written(rest(&Added::Before(written))),
        ),
        (
            "added-other-count",
            Response::Written(rest(&Added::OtherCount(5))),
        ),
        ("added-no-room", Response::Written(rest(&Added::NoRoom))),
        ("added-full", Response::Written(rest(&Added::Full))),
        ("piece", Response::Chunk),
        ("installed", Response::Installed(leader_vote())),
        ("snapshot-at", Response::SnapshotAt(Some(ABOUT))),
        ("snapshot-at-none", Response::SnapshotAt(None)),
        ("refused", refused(None)),
        ("refused-deposed", refused(Some((Term(8), 502)))),
        (
            "leaves",
            Response::Leaves(vec![Hash([0x1e; 32]), Hash::ZERO]),
        ),
    ]
}
