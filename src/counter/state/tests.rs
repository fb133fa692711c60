//! Sessions and the quota of keys, applied to a bare state.

use super::*;
use crate::increment::{COUNT_MAX, WriteKey, Written};
use crate::keys::{KEY_TTL_MS, KEYS_LEN_MAX};
use crate::quota::ClientId;
use crate::sessions::{SESSION_TTL_MS, SESSION_WINDOW, SESSIONS_LEN_MAX, SessionId};
use synod_log::{BATCH_LEN_MAX, Outcome, Proposal, State};
use synod_wire::{BlockRef, ClusterId, Hash, Term, Wh};

const LEADER: Address = Address([1; 20]);

struct Machine {
    state: State,
    time_ms: u64,
}

impl Machine {
    fn at_level_1() -> Self {
        let state = State::default().with::<Counter>();
        let mut machine = Self { state, time_ms: 1 };
        machine.apply(Proposal::Control(Control::Genesis {
            cluster: ClusterId(Hash([9; 32])),
            block: BlockRef::default(),
            members: vec![Token(1)],
            initial_credit: Wh(1),
            snapshot_after_bytes: 8 << 20,
        }));
        machine.apply(Proposal::Control(Control::TermStart {
            term: Term(1),
            leader: Token(1),
            incarnation: Incarnation(1),
            tx: Hash::ZERO,
            block: 1,
            voted_muted: Vec::new(),
            recovery: None,
        }));
        machine
    }

    fn new() -> Self {
        let mut machine = Self::at_level_1();
        machine.apply(Proposal::raise(FeatureLevel::V2));
        machine
    }

    fn apply(&mut self, proposal: Proposal<Command>) -> Option<Response> {
        let payload = proposal.stamp::<Counter>(self.time_ms).unwrap();
        let index = self.state.log.applied_index + 1;
        match self.state.apply(index, &payload).unwrap().0 {
            Outcome::Applied(responses) => responses.of::<Counter>().pop(),
            _ => None,
        }
    }

    fn serve(&mut self, requests: Vec<Request>) -> Vec<Reply> {
        match self.apply(batch(LEADER, requests)) {
            Some(Response::Replies(replies)) => replies,
            other => panic!("{other:?}"),
        }
    }

    fn one(&mut self, request: Request) -> Reply {
        self.serve(vec![request])[0]
    }

    fn open(&mut self, client: &str) -> SessionId {
        match self.one(open(client)) {
            Reply::Opened(id) => id,
            other => panic!("{other:?}"),
        }
    }

    fn counter(&mut self) -> &mut Counter {
        self.state.get_mut()
    }

    /// Replaces the counter with the one from its encoded snapshot.
    fn restart(&mut self) {
        let bytes = encoded(&self.counter().snapshot());
        let restored = Counter::restore(postcard::from_bytes(&bytes).unwrap()).unwrap();
        assert!(restored == *self.counter());
        assert!(encoded(&restored.snapshot()) == bytes);
        assert_eq!(restored.size_bytes(), self.counter().size_bytes());
        *self.counter() = restored;
    }
}

fn encoded(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, Vec::new()).unwrap()
}

fn batch(leader: Address, requests: Vec<Request>) -> Proposal<Command> {
    Proposal::Command(Command::Requests { leader, requests })
}

fn open(client: &str) -> Request {
    let (client, nonce) = (ClientId::of(client), [7; 8]);
    Request::Open { client, nonce }
}

fn write(session: SessionId, sequence: u64, count: u32) -> Request {
    Request::Sequenced {
        session,
        sequence,
        count,
    }
}

fn keyed(client: ClientId, key: usize) -> Request {
    let (key, count) = (WriteKey((key as u128).to_be_bytes()), 1);
    Request::Keyed { client, key, count }
}

fn now(reply: Reply) -> Written {
    match reply {
        Reply::Added(Added::Now(written)) => written,
        other => panic!("{other:?}"),
    }
}

fn before(written: Written) -> Reply {
    Reply::Added(Added::Before(written))
}

#[test]
fn a_sequence_number_counts_once_in_its_session() {
    let mut machine = Machine::new();
    let (a, b) = (machine.open("x"), machine.open("x"));
    let replies = machine.serve(vec![write(a, 1, 5), write(a, 1, 5), write(a, 1, 6)]);
    let first = now(replies[0]);
    assert_eq!(
        replies[1..],
        [before(first), Reply::Added(Added::OtherCount(5))]
    );
    assert_eq!(now(machine.one(write(b, 1, 5))).new_value, 10);
    machine.restart();
    assert_eq!(machine.one(write(a, 1, 5)), before(first));
    let operations = machine.counter().operations.iter();
    let listed: Vec<_> = operations.map(|it| (it.new_value, it.leader)).collect();
    assert_eq!(listed, [(5, LEADER), (10, LEADER)]);
}

#[test]
fn numbers_in_any_order_follow_a_model_that_forgets_nothing() {
    let mut machine = Machine::new();
    let id = machine.open("x");
    let (mut model, mut too_old) = (std::collections::BTreeMap::<u64, Written>::new(), 0);
    let scattered = (0..5_000).map(|n: u64| n / 4 + n * n % 89);
    for sequence in scattered.chain([u64::MAX, u64::MAX - 63, u64::MAX - 64, u64::MAX, 0]) {
        let highest = model.last_key_value().map_or(0, |(highest, _)| *highest);
        let reply = machine.one(write(id, sequence, 1));
        if highest.saturating_sub(sequence) >= SESSION_WINDOW {
            let lowest = highest - SESSION_WINDOW + 1;
            assert_eq!(reply, Reply::TooOld { lowest });
            too_old += 1;
        } else if let Some(written) = model.get(&sequence) {
            assert_eq!(reply, before(*written));
        } else {
            model.insert(sequence, now(reply));
        }
    }
    assert_eq!(machine.counter().value, model.len() as u64);
    assert!(too_old > 100 && model.len() > 1_000, "{too_old}");
}

#[test]
fn a_session_does_not_grow_with_its_writes() {
    let mut machine = Machine::new();
    let id = machine.open("x");
    let mut size_after = |sequences: std::ops::Range<u64>| {
        for sequence in sequences {
            now(machine.one(write(id, sequence, 1)));
        }
        encoded(&machine.counter().sessions).len()
    };
    // Each number takes two bytes in both windows.
    assert_eq!(size_after(0..300), size_after(300..10_000));
}

#[test]
fn an_ended_session_refuses_retries_and_its_id_never_returns() {
    let mut machine = Machine::new();
    let [idle, busy, closed] = [(); 3].map(|()| machine.open("x"));
    let written = [idle, busy, closed].map(|id| now(machine.one(write(id, 1, 1))));
    let twice = vec![Request::Close(closed); 2];
    assert_eq!(machine.serve(twice), [Reply::Closed; 2]);
    machine.time_ms += SESSION_TTL_MS - 1;
    assert_eq!(machine.one(write(busy, 1, 1)), before(written[1]));
    machine.time_ms += 60_000;
    machine.restart();
    // The same request opened the ended sessions.
    assert!(![idle, busy, closed].contains(&machine.open("x")));
    for id in [idle, closed] {
        assert_eq!(machine.one(write(id, 1, 1)), Reply::NoSession);
        assert_eq!(machine.one(write(id, 2, 1)), Reply::NoSession);
    }
    assert_eq!(machine.one(write(busy, 1, 1)), before(written[1]));
    assert_eq!(machine.counter().value, 3);
}

#[test]
fn a_session_needs_its_whole_id() {
    let mut machine = Machine::new();
    let id = machine.open("x");
    let text = id.to_string();
    assert_eq!(SessionId::parse(&text.to_uppercase()), Some(id));
    let guess = SessionId::parse(&text.replace('7', "8")).unwrap();
    let replies = machine.serve(vec![write(guess, 1, 1), Request::Close(guess)]);
    assert_eq!(replies, [Reply::NoSession, Reply::Closed]);
    now(machine.one(write(id, 1, 1)));
    for bad in ["", &text[1..], &text.replacen('0', "+", 1), &"é".repeat(16)] {
        assert_eq!(SessionId::parse(bad), None, "{bad}");
    }
}

#[test]
fn one_client_cannot_take_all_sessions() {
    let mut machine = Machine::new();
    let first = machine.open("greedy");
    for _ in 0..SESSIONS_LEN_MAX / BATCH_LEN_MAX {
        machine.serve(vec![open("greedy"); BATCH_LEN_MAX]);
    }
    machine.restart();
    assert_eq!(machine.one(open("greedy")), Reply::TooManySessions);
    now(machine.one(write(first, 1, 1)));
    machine.one(Request::Close(first));
    machine.open("greedy");
    machine.open("other");
    assert_eq!(machine.one(open("greedy")), Reply::TooManySessions);
    machine.time_ms += SESSION_TTL_MS;
    machine.open("greedy");
}

#[test]
fn one_client_cannot_take_all_keys() {
    let mut machine = Machine::new();
    let (greedy, other) = (ClientId::of("greedy"), ClientId::of("other"));
    for from in (0..KEYS_LEN_MAX).step_by(BATCH_LEN_MAX) {
        let keys = from..from + BATCH_LEN_MAX;
        machine.serve(keys.map(|key| keyed(greedy, key)).collect());
    }
    assert_eq!(machine.counter().value, KEYS_LEN_MAX as u64);
    let no_room = Reply::Added(Added::NoRoom);
    assert_eq!(machine.one(keyed(greedy, KEYS_LEN_MAX)), no_room);
    let written = now(machine.one(keyed(other, KEYS_LEN_MAX)));
    // Keys are global, and a retry needs no room.
    assert_eq!(machine.one(keyed(greedy, KEYS_LEN_MAX)), before(written));
    assert!(matches!(
        machine.one(keyed(other, 0)),
        Reply::Added(Added::Before(_))
    ));
    let id = machine.open("greedy");
    now(machine.one(write(id, 1, 1)));
    machine.time_ms += KEY_TTL_MS;
    now(machine.one(keyed(greedy, KEYS_LEN_MAX + 1)));
    assert_eq!(machine.counter().keys.len(), 1);
}

#[test]
fn keys_outlive_the_rise_of_the_level_and_requests_wait_for_it() {
    let mut machine = Machine::at_level_1();
    let (client, key) = (ClientId::of("x"), Some(WriteKey([0; 16])));
    let (leader, adds) = (LEADER, vec![Add { count: 1, key }]);
    machine.apply(Proposal::Command(Command::Increment { leader, adds }));
    assert_eq!(machine.apply(batch(LEADER, vec![keyed(client, 1)])), None);
    machine.apply(Proposal::raise(FeatureLevel::V2));
    machine.time_ms += KEY_TTL_MS - 1;
    let newer = now(machine.one(keyed(client, 1)));
    machine.restart();
    assert!(matches!(
        machine.one(keyed(client, 0)),
        Reply::Added(Added::Before(_))
    ));
    machine.time_ms += 1;
    assert_eq!(now(machine.one(keyed(client, 0))).new_value, 3);
    assert_eq!(machine.one(keyed(client, 1)), before(newer));
}

#[test]
fn later_writes_do_not_change_a_snapshot() {
    let mut machine = Machine::new();
    let (id, client) = (machine.open("x"), ClientId::of("x"));
    machine.serve(vec![write(id, 1, 1), keyed(client, 1)]);
    let snapshot = machine.counter().snapshot();
    let bytes = encoded(&snapshot);
    machine.serve(vec![write(id, 2, 1), keyed(client, 2)]);
    machine.time_ms += KEY_TTL_MS;
    machine.open("x");
    assert_eq!(encoded(&snapshot), bytes);
}

#[test]
fn the_size_estimate_is_near_the_size_of_the_snapshot() {
    let mut machine = Machine::new();
    let client = ClientId::of("x");
    for round in 0..100 {
        let id = machine.open("x");
        machine.serve((0..SESSION_WINDOW).map(|n| write(id, n, 1)).collect());
        machine.serve((0..200).map(|n| keyed(client, round * 200 + n)).collect());
    }
    let size = encoded(&machine.counter().snapshot()).len() as u64;
    let estimate = machine.counter().size_bytes();
    assert!(
        (size / 2..size * 2).contains(&estimate),
        "{estimate} for {size}"
    );
}

#[test]
fn invalid_batches_are_not_written_and_a_foreign_author_changes_nothing() {
    let mut machine = Machine::new();
    let id = machine.open("x");
    for requests in [
        vec![],
        vec![write(id, 1, 0)],
        vec![write(id, 1, COUNT_MAX + 1)],
        vec![open("x"); BATCH_LEN_MAX + 1],
    ] {
        assert!(batch(LEADER, requests).stamp::<Counter>(1).is_err());
    }
    let response = machine.apply(batch(Address([2; 20]), vec![write(id, 1, 1)]));
    let Some(Response::Refused(alarm)) = response else {
        panic!("{response:?}");
    };
    assert_eq!(alarm.kind, AlarmKind::ForeignAuthor);
    assert_eq!(now(machine.one(write(id, 1, 1))).new_value, 1);
}

#[test]
fn batches_of_trades_cannot_share_an_entry_and_end_its_receipts() {
    use synod_wire::{Clock, Incarnation, Offer, SessionKey, Terms, TradeId, signed, trade};
    let (proposer, incarnation) = (Token(1), Incarnation(1));
    let offer = Offer {
        id: TradeId {
            proposer,
            incarnation,
            sequence: 1,
        },
        side: trade::Side::Sell,
        with: Token(2),
        amount: Wh(1),
        expires_ms: 0,
        first: None,
        terms: Terms::default(),
    };
    let frame_signer = signed::FrameSigner::new(ClusterId(Hash([9; 32])), proposer, incarnation);
    let key = SessionKey::from_bytes(&[7; 32]).unwrap();
    let frame = frame_signer
        .sign_offers(&key, Clock::default(), &[offer])
        .unwrap();
    let command = Command::SettleBatches(vec![frame.batch().clone()]);
    // Alone, the command gets as far as the check of its parties.
    for (count, why) in [(1, WrongTrade::Party), (2, WrongTrade::Offer)] {
        let mut state = Machine::new().state;
        let body = postcard::to_extend(&vec![command.clone(); count], vec![Counter::TAG]).unwrap();
        let payload = synod_log::Payload::Normal(synod_log::Entry::new(1, &body));
        let index = state.log.applied_index + 1;
        let Outcome::Applied(responses) = state.apply(index, &payload).unwrap().0 else {
            panic!("the entry was not applied");
        };
        let Some(Response::Refused(alarm)) = responses.of::<Counter>().pop() else {
            panic!("the command took effect");
        };
        assert_eq!(alarm.kind, AlarmKind::WrongTrade(why));
    }
}
