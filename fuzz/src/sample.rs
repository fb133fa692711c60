//! A short log that uses every built-in state machine, as the source of valid requests, snapshots and backups.

use sha2::{Digest, Sha256};
use std::sync::LazyLock;
use synod_counter::{Add, ClientId, Command, Counter, Request, WriteKey};
use synod_kv::monotonic::NamedCounters;
use synod_kv::{self as kv, Kv, NamespaceCommand, Namespaces};
use synod_ledger::Settlement;
use synod_log::format::snapshot::SnapshotHeader;
use synod_log::format::types::{LogId, Membership};
use synod_log::{
    Control, FeatureLevel, MemberKey, Outcome, Payload, Proposal, State, StateMachine,
};
use synod_proof::{CounterAction, CounterRequest};
use synod_wire::signed::FrameSigner;
use synod_wire::trade::{Answer, Reply, Side};
use synod_wire::{
    Address, BlockRef, Clock, ClusterId, Hash, Incarnation, Offer, SessionKey, Term, Terms, Token,
    TradeId, Wh,
};

pub const CLUSTER: ClusterId = ClusterId(Hash([1; 32]));
pub const LEADER: Token = Token(1);
/// The time of every entry.
pub const NOW_MS: u64 = 1_790_000_000_000;
const WALLET: Address = Address([1; 20]);
const FIRST: Incarnation = Incarnation(1);

/// The built-in state machines before any entry.
pub static SCHEMA: LazyLock<State> = LazyLock::new(|| synod_log::fuzz::empty_state(application()));

pub fn sha256(bytes: &[u8]) -> Hash {
    Hash(Sha256::digest(bytes).into())
}

/// The entries of a log that ends at this level.
pub fn entries(level: FeatureLevel) -> Vec<Payload> {
    let mut entries = vec![Payload::Membership(voters()), Payload::Blank];
    entries.extend(bootstrap().map(|control| stamp::<Counter>(control.into())));
    entries.extend(first_counter_commands().map(command::<Counter>));
    if level > FeatureLevel::V1 {
        entries.push(stamp::<Counter>(Proposal::raise(level)));
        entries.extend(later_counter_commands().map(command::<Counter>));
        entries.extend(kv_commands().map(command::<Kv>));
        entries.extend(
            kv_commands().map(|it| command::<Namespaces>(NamespaceCommand::App(WALLET, it))),
        );
        let mut create = CounterRequest::read(Some(WALLET), "name", Hash([2; 32]));
        create.action = CounterAction::Create;
        entries.push(command::<NamedCounters>(create));
    }
    entries
}

/// The state after [`entries`], and their Merkle leaves.
pub fn state(level: FeatureLevel) -> (State, Vec<Hash>) {
    let (mut state, mut leaves) = (synod_log::fuzz::empty_state(application()), Vec::new());
    for (index, entry) in (1..).zip(entries(level)) {
        let (outcome, _) = state.apply(index, &entry).expect("the entry is valid");
        assert!(!matches!(outcome, Outcome::Rejected(..)), "{outcome:?}");
        leaves.push(state.log.tree.last());
    }
    assert_eq!(state.get::<Counter>().alarms.front(), None);
    (state, leaves)
}

pub fn snapshot(state: &State) -> Vec<u8> {
    let id = |index| Some(LogId { term: 1, index });
    let header = SnapshotHeader {
        last: id(state.log.applied_index - 1),
        chain: Hash([3; 32]),
        voters_id: id(0),
        voters: voters(),
    };
    let mut bytes = Vec::new();
    state
        .encode(&header, &mut bytes)
        .expect("every state has a snapshot");
    bytes
}

fn voters() -> Membership {
    Membership {
        sets: vec![[1, 2].into()],
        nodes: [1, 2].into(),
    }
}

fn key(token: u8) -> SessionKey {
    SessionKey::from_bytes(&[token; 32]).expect("the key is in range")
}

fn stamp<M: StateMachine>(proposal: Proposal<M::Command>) -> Payload {
    proposal.stamp::<M>(NOW_MS).expect("the proposal is valid")
}

fn command<M: StateMachine>(command: M::Command) -> Payload {
    stamp::<M>(Proposal::Command(command))
}

fn bootstrap() -> [Control; 3] {
    let block = BlockRef::default();
    let members = [1, 2].map(|token: u8| MemberKey {
        token: Token(token.into()),
        incarnation: FIRST,
        seated: true,
        session: key(token).public(),
    });
    [
        Control::Genesis {
            cluster: CLUSTER,
            block,
            members: vec![LEADER, Token(2)],
            initial_credit: Wh(100),
            snapshot_after_bytes: 1 << 20,
        },
        Control::TermStart {
            term: Term(1),
            leader: LEADER,
            incarnation: FIRST,
            tx: Hash([4; 32]),
            block: 1,
            voted_muted: vec![],
            recovery: None,
        },
        Control::Members {
            block,
            member_list_hash: MemberKey::member_list_hash(&members),
            members: members.into(),
        },
    ]
}

fn offer(sequence: u64) -> Offer {
    Offer {
        id: TradeId {
            proposer: LEADER,
            incarnation: FIRST,
            sequence,
        },
        side: Side::Sell,
        with: Token(2),
        amount: Wh(1),
        expires_ms: NOW_MS + 1_000,
        first: None,
        terms: Terms::default(),
    }
}

fn first_counter_commands() -> [Command; 2] {
    let keyed = Add {
        count: 2,
        key: Some(WriteKey::of("a")),
    };
    let offer = offer(1);
    [
        Command::Increment {
            leader: WALLET,
            adds: vec![Add::ONE, keyed],
        },
        Command::Settle(Settlement {
            offered: offer.sign(CLUSTER, &key(1)),
            answer: Some(Answer::sign(
                CLUSTER,
                &key(2),
                &offer,
                FIRST,
                Reply::Accepted,
            )),
            offer,
        }),
    ]
}

fn later_counter_commands() -> [Command; 3] {
    let client = ClientId::of("client");
    let requests = vec![
        Request::Open {
            client,
            nonce: [5; 8],
        },
        Request::Keyed {
            client,
            key: WriteKey::of("b"),
            count: 1,
        },
    ];
    let offered = FrameSigner::new(CLUSTER, LEADER, FIRST).sign_offers(
        &key(1),
        Clock::default(),
        &[offer(2)],
    );
    let batch = offered.expect("the offer is valid").batch().clone();
    [
        Command::Requests {
            leader: WALLET,
            requests,
        },
        Command::SettleBatches(vec![accepted(&batch)]),
        Command::Close {
            token: Token(2),
            incarnation: FIRST,
            last: 9,
        },
    ]
}

fn accepted(offers: &synod_wire::batch::Batch) -> synod_wire::batch::Batch {
    let answered = FrameSigner::new(CLUSTER, Token(2), FIRST).sign_answers(
        &key(2),
        Clock::default(),
        offers,
        vec![Some(Reply::Accepted)],
    );
    answered.expect("the offer has its reply").batch().clone()
}

fn kv_commands() -> [kv::Command; 6] {
    let range = || kv::KeyRange::prefix("a");
    let mut leased = kv::PutRequest::new("b", "2");
    leased.lease = 7;
    let exists = kv::Compare::new(
        range(),
        kv::CompareResult::Greater,
        kv::CompareTarget::Version(0),
    );
    let nested = kv::Txn::new(
        vec![],
        vec![kv::Op::Range(kv::RangeRequest::new(range()))],
        vec![],
    );
    [
        kv::Command::Grant { id: 7, ttl: 60 },
        kv::Command::Put(kv::PutRequest::new("a", "1")),
        kv::Command::Txn(kv::Txn::new(
            vec![exists],
            vec![kv::Op::Put(leased)],
            vec![kv::Op::Txn(nested)],
        )),
        kv::Command::Delete(kv::DeleteRequest::new(range(), true)),
        kv::Command::Compact { revision: 2 },
        kv::Command::Expire,
    ]
}

/// The node's built-in state machines.
pub fn application() -> synod_log::Application {
    synod_counter::register(synod_log::Application::default())
        .with::<synod_kv::Kv>()
        .with::<synod_kv::monotonic::NamedCounters>()
        .with::<synod_kv::Namespaces>()
}
