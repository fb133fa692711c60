//! Every command of feature level 2. The tests apply them in this order, one second apart.

use crate::golden::samples::{CLUSTER, INCARNATION, key, offer};
use crate::{ClientId, Request, SessionId, WriteKey};
use synod_kv::{
    Command, Compare, CompareResult, CompareTarget, DeleteRequest, KeyRange, NamespaceCommand, Op,
    PutRequest, RangeRequest, SortOrder, SortTarget, Txn,
};
use synod_proof::{CounterAction, CounterRequest};
use synod_wire::clock::Tick;
use synod_wire::signed::FrameSigner;
use synod_wire::terms::Note;
use synod_wire::trade::{Reply, TradeRefusal};
use synod_wire::{Address, Clock, Hash, Offer, Term, Token};

pub(crate) const APP: Address = Address([0xa9; 20]);

pub(crate) type Named<C> = Vec<(&'static str, C)>;

pub(crate) fn counter() -> Named<crate::Command> {
    let client = ClientId::of("a client");
    let session = |serial| SessionId::parse(&format!("{serial:016x}0909090909090909")).unwrap();
    let sequenced = |serial, sequence| Request::Sequenced {
        session: session(serial),
        sequence,
        count: 3,
    };
    let open = Request::Open {
        client,
        nonce: [9; 8],
    };
    let requests = vec![
        Request::Keyed {
            client,
            key: WriteKey::of("another key"),
            count: 2,
        },
        open,
        open,
        open,
        sequenced(1, 5_000),
        sequenced(1, 1),
        Request::Close(session(2)),
        sequenced(2, 1),
    ];
    let leader = Address([0xad; 20]);
    vec![
        (
            "counter-requests",
            crate::Command::Requests { leader, requests },
        ),
        ("counter-trades", trades()),
    ]
}

fn trades() -> crate::Command {
    let mut offers = [10, 11, 12].map(offer);
    offers[0].terms.note = Note::from_line("=\"a note of level 2\"").unwrap();
    settle(offers)
}

/// The buyer accepts the first offer, declines the second and ignores the third.
pub(crate) fn settle(offers: [Offer; 3]) -> crate::Command {
    let replies = vec![
        Some(Reply::Accepted),
        Some(Reply::Refused(TradeRefusal::Declined)),
        None,
    ];
    let (seller, buyer, mut clock) = (Token(1), Token(2), Clock::default());
    let tick = Tick {
        incarnation: INCARNATION,
        sequence: 1,
    };
    assert!(clock.set(seller, tick) && clock.set(buyer, tick));
    let frame_signer = |token| FrameSigner::new(CLUSTER, token, INCARNATION);
    let offered = frame_signer(seller).sign_offers(&key(seller), clock.clone(), &offers);
    let answered =
        frame_signer(buyer).sign_answers(&key(buyer), clock, offered.unwrap().batch(), replies);
    crate::Command::SettleBatches(vec![answered.unwrap().batch().clone()])
}

pub(crate) fn named_counters() -> Named<CounterRequest> {
    let read = CounterRequest::read(Some(APP), "disk", Hash([1; 32]));
    let create = CounterRequest {
        action: CounterAction::Create,
        digest: Hash([2; 32]),
        accept_recovery: Some(Term(7)),
        ..read.clone()
    };
    let advance = CounterRequest {
        action: CounterAction::Advance,
        expected_digest: Some(create.digest),
        digest: Hash([3; 32]),
        note: vec![4, 5],
        max_cold_starts: Some(6),
        ..read.clone()
    };
    vec![
        ("named-create", create),
        ("named-advance", advance),
        ("named-read", read),
    ]
}

pub(crate) fn namespaces() -> Named<NamespaceCommand> {
    let quotas = NamespaceCommand::SetQuotas {
        app_bytes: 1 << 20,
        all_apps_bytes: 3 << 20,
    };
    let app = |command| NamespaceCommand::App(APP, command);
    vec![
        ("app-quotas", quotas),
        ("app-grant", app(Command::Grant { id: 7, ttl: 60 })),
        ("app-put", app(Command::Put(put("a", 7)))),
        ("app-renew", NamespaceCommand::RenewLeases),
    ]
}

pub(crate) fn put(key: &str, lease: i64) -> PutRequest {
    let mut put = PutRequest::new(key.to_owned(), "value");
    (put.lease, put.prev_kv) = (lease, true);
    put
}

/// Attaches three new keys to a lease.
pub(crate) fn put_many(lease: i64) -> Command {
    let puts = (0..3).map(|key| put(&format!("{lease}/{key}"), lease));
    Command::Txn(Txn::new(
        Vec::new(),
        puts.map(Op::Put).collect(),
        Vec::new(),
    ))
}

pub(crate) fn kv() -> Named<Command> {
    let mut keep_value = PutRequest::new("a", "");
    (keep_value.ignore_value, keep_value.lease) = (true, 7);
    let delete = DeleteRequest::new(KeyRange::new("d", "f"), true);
    vec![
        ("kv-quota", Command::SetQuota { bytes: 1 << 20 }),
        ("kv-grant", Command::Grant { id: 7, ttl: 60 }),
        ("kv-grant-any", Command::Grant { id: 0, ttl: 90 }),
        ("kv-grant-short", Command::Grant { id: 8, ttl: 5 }),
        ("kv-grant-long", Command::Grant { id: 9, ttl: 600 }),
        ("kv-renew", Command::RenewLeases),
        ("kv-put", Command::Put(put("a", 0))),
        ("kv-put-keep-value", Command::Put(keep_value)),
        ("kv-put-short", Command::Put(put("b", 8))),
        ("kv-put-long", Command::Put(put("c", 9))),
        ("kv-put-again", Command::Put(put("c", 9))),
        ("kv-txn", Command::Txn(txn())),
        ("kv-delete", Command::Delete(delete)),
        ("kv-keep-alive", Command::KeepAlive { id: 7 }),
        ("kv-expire", Command::Expire),
        ("kv-revoke", Command::Revoke { id: 9 }),
        ("kv-compact", Command::Compact { revision: 4 }),
        ("kv-sweep", Command::Sweep),
        ("kv-alarm", Command::SetAlarm { active: true }),
        ("kv-put-refused", Command::Put(put("z", 0))),
    ]
}

fn txn() -> Txn {
    let compares = [
        (CompareResult::Equal, CompareTarget::Version(2)),
        (CompareResult::Greater, CompareTarget::Create(1)),
        (CompareResult::Less, CompareTarget::Mod(9)),
        (
            CompareResult::NotEqual,
            CompareTarget::Value("other".into()),
        ),
        (CompareResult::Equal, CompareTarget::Lease(7)),
    ];
    let compare = |(result, target)| Compare::new(KeyRange::single("a"), result, target);
    let sorts = [
        (SortOrder::None, SortTarget::Key),
        (SortOrder::Ascend, SortTarget::Version),
        (SortOrder::Descend, SortTarget::Create),
        (SortOrder::Ascend, SortTarget::Mod),
        (SortOrder::Descend, SortTarget::Value),
    ];
    let reads = sorts.map(|(order, target)| {
        let mut read = RangeRequest::new(KeyRange::new("a", "z"));
        (read.sort_order, read.sort_target) = (order, target);
        (read.limit, read.revision) = (2, 5);
        (read.min_mod_revision, read.max_mod_revision) = (3, 30);
        (read.min_create_revision, read.max_create_revision) = (1, 10);
        read.keys_only = order == SortOrder::Ascend;
        read.count_only = order == SortOrder::None;
        Op::Range(read)
    });
    let success = vec![
        Op::Txn(Txn::new(Vec::new(), reads.into(), Vec::new())),
        Op::Put(put("d", 0)),
        Op::Delete(DeleteRequest::new(KeyRange::single("e"), false)),
    ];
    Txn::new(
        compares.map(compare).into(),
        success,
        vec![Op::Put(put("f", 0))],
    )
}
