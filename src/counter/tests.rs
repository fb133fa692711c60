//! Sequences of entries, and what applying each of them does to the log's state and the counter.

use crate::state::ALARMS_LEN_MAX;
use crate::*;
use std::ops::Deref;
use synod_ledger::{Settlement, WrongTrade};
use synod_log::{
    BATCH_LEN_MAX, Control, Entry, MemberKey, Outcome, Payload, Proposal, Recovery, State,
};
use synod_wire::trade::{Answer, Reply, Side, TradeRefusal};
use synod_wire::{
    Address, Anchor, BlockRef, ClusterId, Hash, Incarnation, Offer, SessionKey, Term, Token,
    TradeId, Wh,
};

const CLUSTER: ClusterId = ClusterId(Hash([9; 32]));

/// The state, and a copy of its counter after the last entry.
struct Machine(State, Counter);

impl Machine {
    fn new() -> Self {
        Self(State::default().with::<Counter>(), Counter::default())
    }

    fn apply(&mut self, index: u64, time_ms: u64, body: Proposal<Command>) -> Outcome<Response> {
        let payload = body.stamp::<Counter>(time_ms).unwrap();
        let (outcome, _) = self.0.apply(index, &payload).unwrap();
        self.1 = Counter::clone(&self.0.get());
        outcome.map(|responses| responses.of::<Counter>().remove(0))
    }
}

impl Deref for Machine {
    type Target = Counter;

    fn deref(&self) -> &Counter {
        &self.1
    }
}

pub(crate) fn entry(time_ms: u64, body: Proposal<Command>) -> Entry {
    match body.stamp::<Counter>(time_ms).unwrap() {
        Payload::Normal(entry) => entry,
        other => panic!("{other:?}"),
    }
}

fn settle(settlement: Settlement) -> Proposal<Command> {
    Proposal::Command(Command::Settle(settlement))
}

fn genesis() -> Proposal<Command> {
    let block = BlockRef {
        number: 1,
        ..BlockRef::default()
    };
    Proposal::Control(Control::Genesis {
        cluster: CLUSTER,
        block,
        members: vec![Token(1)],
        initial_credit: Wh(100_000),
        snapshot_after_bytes: 8 << 20,
    })
}

fn start(term: u64, leader: u64, muted: &[u64]) -> Proposal<Command> {
    Proposal::Control(Control::TermStart {
        term: Term(term),
        leader: Token(leader),
        incarnation: Incarnation(1),
        tx: Hash([7; 32]),
        block: term,
        voted_muted: muted.iter().map(|t| Token(*t)).collect(),
        recovery: None,
    })
}

/// A session's key, the same in each run.
fn key(token: u64, incarnation: u64) -> SessionKey {
    let mut secret = [7; 32];
    (secret[30], secret[31]) = (
        u8::try_from(token).unwrap(),
        u8::try_from(incarnation).unwrap(),
    );
    SessionKey::from_bytes(&secret).unwrap()
}

fn members(number: u64, tokens: &[u64]) -> Proposal<Command> {
    let first: Vec<(u64, u64)> = tokens.iter().map(|t| (*t, 1)).collect();
    sessions(number, &first)
}

/// A membership of these tokens and incarnations.
fn sessions(number: u64, listed: &[(u64, u64)]) -> Proposal<Command> {
    let member = |(token, incarnation): &(u64, u64)| MemberKey {
        token: Token(*token),
        incarnation: Incarnation(*incarnation),
        seated: true,
        session: key(*token, *incarnation).public(),
    };
    let members: Vec<MemberKey> = listed.iter().map(member).collect();
    Proposal::Control(Control::Members {
        block: BlockRef {
            number,
            ..BlockRef::default()
        },
        member_list_hash: MemberKey::member_list_hash(&members),
        members,
    })
}

fn up(author: u8) -> Proposal<Command> {
    Proposal::Command(Command::Increment {
        leader: Address([author; 20]),
        adds: vec![Add::ONE],
    })
}

/// Token 1 sells token 2 thirty credits; both of incarnation 1.
fn offer(sequence: u64) -> Offer {
    let id = TradeId {
        proposer: Token(1),
        incarnation: Incarnation(1),
        sequence,
    };
    Offer {
        id,
        side: Side::Sell,
        with: Token(2),
        amount: Wh(30_000),
        expires_ms: 1_000,
        first: None,
        terms: synod_wire::Terms::default(),
    }
}

/// A settlement with valid signatures of both parties.
fn signed(offer: Offer, reply: Option<Reply>) -> Settlement {
    let (proposer, other) = (offer.id.proposer.0, offer.with.0);
    let incarnation = Incarnation(1);
    Settlement {
        offered: offer.sign(CLUSTER, &key(proposer, offer.id.incarnation.0)),
        answer: reply
            .map(|reply| Answer::sign(CLUSTER, &key(other, 1), &offer, incarnation, reply)),
        offer,
    }
}

fn agreed(sequence: u64) -> Settlement {
    signed(offer(sequence), Some(Reply::Accepted))
}

fn close(token: u64, incarnation: u64) -> Proposal<Command> {
    Proposal::Command(Command::Close {
        token: Token(token),
        incarnation: Incarnation(incarnation),
        last: 5,
    })
}

fn balances(state: &Machine) -> Vec<(u64, u64)> {
    let accounts = state.accounts.balances();
    accounts.map(|(token, wh)| (token.0, wh.0)).collect()
}

fn refused(outcome: Outcome<Response>) -> AlarmKind {
    match outcome {
        Outcome::Applied(Response::Refused(alarm)) => alarm.kind,
        Outcome::Rejected(violation, _) => AlarmKind::of(violation).unwrap(),
        other => panic!("expected a refusal, found {other:?}"),
    }
}

/// Applies the entries, and returns the outcome of the last.
fn last(bodies: Vec<Proposal<Command>>) -> (Outcome<Response>, Machine) {
    let mut state = Machine::new();
    let mut outcome = Outcome::Raft;
    for (index, body) in (1..).zip(bodies) {
        outcome = state.apply(index, index, body);
    }
    (outcome, state)
}

#[test]
fn invalid_entries_are_no_ops_with_an_alarm() {
    let table: Vec<(Vec<Proposal<Command>>, AlarmKind)> = vec![
        (vec![up(1)], AlarmKind::BeforeGenesis),
        (vec![start(1, 1, &[])], AlarmKind::BeforeGenesis),
        (vec![members(1, &[1])], AlarmKind::BeforeGenesis),
        (vec![settle(agreed(1))], AlarmKind::BeforeGenesis),
        (vec![close(1, 1)], AlarmKind::BeforeGenesis),
        (
            vec![genesis(), settle(agreed(1))],
            AlarmKind::WrongTrade(WrongTrade::Party),
        ),
        (vec![genesis(), close(1, 1)], AlarmKind::ForeignClose),
        (vec![genesis(), genesis()], AlarmKind::SecondGenesis),
        (vec![genesis(), up(1)], AlarmKind::NoTerm),
        (
            vec![genesis(), start(2, 1, &[]), start(1, 1, &[])],
            AlarmKind::TermWentBack,
        ),
        (
            vec![genesis(), start(1, 1, &[]), up(1), up(2)],
            AlarmKind::ForeignAuthor,
        ),
        (
            vec![genesis(), members(5, &[1]), members(4, &[1])],
            AlarmKind::MemberListWentBack,
        ),
        (
            vec![genesis(), sessions(5, &[(1, 2)]), sessions(6, &[(1, 1)])],
            AlarmKind::MemberListWentBack,
        ),
        (vec![genesis(), members(5, &[])], AlarmKind::BadMembers),
        (vec![genesis(), members(5, &[2, 1])], AlarmKind::BadMembers),
        (vec![genesis(), members(5, &[1, 1])], AlarmKind::BadMembers),
    ];
    for (bodies, kind) in table {
        let steps = u64::try_from(bodies.len()).unwrap();
        let (outcome, state) = last(bodies);
        assert_eq!(refused(outcome), kind);
        assert_eq!(
            state.alarms.back().map(|a| (a.index, a.kind)),
            Some((steps, kind))
        );
        assert_eq!(state.0.log.applied_index, steps, "a no-op is applied too");
    }
}

#[test]
fn the_first_term_start_of_a_term_fixes_its_leader_for_ever() {
    let (outcome, state) = last(vec![genesis(), start(5, 3, &[]), start(5, 2, &[])]);
    assert_eq!(outcome, Outcome::TermStarted(false));
    assert_eq!(state.0.log.term.as_ref().map(|t| t.leader), Some(Token(3)));
    assert_eq!(
        state.alarms.back().map(|a| a.kind),
        Some(AlarmKind::SecondLeader)
    );

    let (outcome, state) = last(vec![
        genesis(),
        start(5, 3, &[]),
        start(5, 3, &[]),
        start(6, 2, &[1]),
    ]);
    assert_eq!(outcome, Outcome::TermStarted(true));
    assert_eq!(
        state.0.log.terms.iter().map(|t| t.term).collect::<Vec<_>>(),
        [Term(5)]
    );
    assert_eq!(state.0.log.term.as_ref().map(|t| t.leader), Some(Token(2)));
    assert_eq!(state.0.log.cold_starts, 1);
    assert!(
        state.alarms.is_empty(),
        "the leader itself may repeat its TermStart"
    );
}

#[test]
fn a_loss_that_owners_accepted_stays_visible() {
    let let_go = Anchor {
        index: 70,
        root: Hash([5; 32]),
    };
    let mut recovered = start(6, 2, &[1, 2]);
    if let Proposal::Control(Control::TermStart { recovery, .. }) = &mut recovered {
        let by = vec![Token(2)];
        *recovery = Some(Recovery { by, let_go });
    }
    let (_, state) = last(vec![
        genesis(),
        start(5, 3, &[]),
        recovered,
        start(7, 3, &[]),
    ]);
    assert_eq!(
        (state.0.log.recoveries, state.0.log.let_go),
        (1, Some(let_go))
    );
    assert_eq!(state.0.log.terms[1].recovered, [Token(2)]);
    // The contract accepts only higher marks, so this shorter log counts on from the lost one.
    let places: Vec<u64> = state
        .0
        .log
        .terms
        .iter()
        .map(|term| term.anchor.index)
        .collect();
    assert_eq!(places, [2, 73]);
    let newest = state.0.log.term.as_ref().unwrap().anchor;
    assert!(newest.index == 74 && state.0.log.has_anchor(newest) && state.0.log.has_anchor(let_go));
    let root = Hash([6; 32]);
    assert!(!state.0.log.has_anchor(Anchor { root, ..newest }));
}

#[test]
fn membership_entries_keep_the_bytes_of_their_leaves() {
    let mut recovered = start(6, 2, &[1, 2]);
    if let Proposal::Control(Control::TermStart { recovery, .. }) = &mut recovered {
        let (by, let_go) = (vec![Token(2)], Anchor::default());
        *recovery = Some(Recovery { by, let_go });
    }
    let bodies = vec![
        genesis(),
        start(5, 3, &[]),
        members(5, &[1, 2]),
        members(6, &[1, 2]), // the same members, seen later
        up(1),
        sessions(7, &[(1, 2), (2, 1)]),
        members(8, &[1, 2]), // refused: a session that ended
        recovered,
        start(7, 1, &[]),
    ];
    let (_, state) = last(bodies.clone());
    let kept = state.0.log.history.entries();
    let kept = kept.map(|(index, bytes)| (index, bytes.to_vec()));
    let expected = [1, 3, 6].map(|index: u64| {
        let body = bodies[usize::try_from(index).unwrap() - 1].clone();
        let time_ms = index;
        (index, entry(time_ms, body).as_bytes().to_vec())
    });
    assert_eq!(kept.collect::<Vec<_>>(), expected);
}

#[test]
fn increments_count_and_log_time_never_goes_back() {
    let mut state = Machine::new();
    for (index, time_ms, body) in [
        (1, 100, genesis()),
        (2, 90, start(1, 1, &[])),
        (3, 120, up(1)),
        (4, 80, up(1)),
    ] {
        state.apply(index, time_ms, body);
    }
    assert_eq!(state.value, 2);
    assert_eq!(
        state
            .operations
            .iter()
            .map(|o| o.timestamp_ms)
            .collect::<Vec<_>>(),
        [120, 120]
    );
    assert_eq!(state.0.log.log_id, Some(entry(100, genesis()).hash()));
    state.0.get_mut::<Counter>().value = u64::MAX;
    let outcome = state.apply(5, 1, up(1));
    assert_eq!(
        outcome,
        Outcome::Applied(Response::Incremented(vec![Added::Full]))
    );
    let alarm = state.alarms.back().unwrap();
    assert_eq!(alarm.kind, AlarmKind::CounterFull);
}

#[test]
fn alarms_are_bounded() {
    let mut state = Machine::new();
    for index in 1..=1_000 {
        state.apply(index, 0, up(1));
    }
    assert_eq!(state.alarms.len(), ALARMS_LEN_MAX);
    assert_eq!(state.alarms.back().map(|a| a.index), Some(1_000));
}

#[test]
fn an_invented_or_altered_trade_moves_nothing_and_raises_an_alarm() {
    type Row = (WrongTrade, fn(&mut Settlement));
    let table: &[Row] = &[
        (WrongTrade::Offer, |s| s.offer.with = Token(1)),
        (WrongTrade::Offer, |s| s.offer.amount = Wh(0)),
        (WrongTrade::Party, |s| s.offer.with = Token(9)),
        (WrongTrade::Party, |s| s.offer.id.proposer = Token(9)),
        (WrongTrade::Party, |s| {
            s.offer.id.incarnation = Incarnation(2)
        }),
        (WrongTrade::Party, |s| {
            s.answer.as_mut().unwrap().incarnation = Incarnation(2)
        }),
        (WrongTrade::OfferSignature, |s| s.offer.amount = Wh(30_001)),
        (WrongTrade::OfferSignature, |s| s.offer.side = Side::Buy),
        (WrongTrade::OfferSignature, |s| s.offer.id.sequence = 4),
        (WrongTrade::OfferSignature, |s| s.offered.0 = [1; 64]),
        (WrongTrade::AnswerSignature, |s| {
            s.answer.as_mut().unwrap().signature.0 = [1; 64]
        }),
        (WrongTrade::AnswerSignature, |s| {
            s.answer.as_mut().unwrap().reply = Reply::Refused(TradeRefusal::Busy)
        }),
        (WrongTrade::AnswerSignature, |s| {
            s.answer = Some(Answer::sign(
                CLUSTER,
                &key(1, 1),
                &s.offer,
                Incarnation(1),
                Reply::Accepted,
            ));
        }),
        (WrongTrade::Unanswered, |s| s.answer = None),
    ];
    for (row, (why, change)) in table.iter().enumerate() {
        let mut settlement = agreed(1);
        change(&mut settlement);
        let (outcome, state) = last(vec![genesis(), members(1, &[1, 2]), settle(settlement)]);
        assert_eq!(
            refused(outcome),
            AlarmKind::WrongTrade(*why),
            "row {row}: {settlement:?}"
        );
        assert_eq!(balances(&state), [(1, 100_000), (2, 100_000)], "row {row}");
        assert!(state.accounts.trades().is_empty(), "row {row}");
        assert_eq!(state.alarms.back().map(|a| a.index), Some(3));
        // The genuine trade still settles.
        let mut state = state;
        assert_eq!(
            state.apply(4, 9, settle(agreed(1))),
            Outcome::Applied(Response::Settled(Decided::Settled))
        );
        assert_eq!(balances(&state), [(1, 70_000), (2, 130_000)], "row {row}");
    }
}

#[test]
fn a_trade_is_decided_by_the_first_entry_that_names_it_and_a_repetition_is_no_fault() {
    let no = signed(offer(1), Some(Reply::Refused(TradeRefusal::Busy)));
    let (outcome, state) = last(vec![
        genesis(),
        members(1, &[1, 2]),
        settle(agreed(1)),
        settle(no),
        settle(agreed(1)),
    ]);
    assert_eq!(
        outcome,
        Outcome::Applied(Response::Settled(Decided::Settled))
    );
    assert_eq!(balances(&state), [(1, 70_000), (2, 130_000)]);
    assert_eq!(state.accounts.trades().len(), 1);
    let record = state.accounts.trades().first().unwrap();
    assert_eq!((record.index, record.time_ms), (3, 3), "log index and time");
    assert!(state.alarms.is_empty());
    // The remaining balance does not cover a third trade of this size.
    let (outcome, state) = last(vec![
        genesis(),
        members(1, &[1, 2]),
        settle(agreed(1)),
        settle(agreed(2)),
        settle(agreed(3)),
        settle(agreed(4)),
    ]);
    let why = Decided::Refused(TradeRefusal::InsufficientCredits);
    assert_eq!(outcome, Outcome::Applied(Response::Settled(why)));
    assert_eq!(balances(&state), [(1, 10_000), (2, 190_000)]);
    assert!(state.alarms.is_empty(), "a refusal is no fault");
}

/// A statement shows this root beside each trade, and the entry can be proven against it.
#[test]
fn each_trade_has_the_root_that_the_log_had_at_its_entry() {
    let settle = |sequence| settle(agreed(sequence));
    let first = vec![genesis(), members(1, &[1, 2]), settle(1)];
    // A repeated settlement leaves the record at its first index.
    let more = [first.clone(), vec![settle(1), settle(2)]].concat();
    let (root, state) = (last(first).1.0.log.tree.root(), last(more).1);
    let roots: Vec<Hash> = state.accounts.trades().iter().map(|t| t.root).collect();
    assert_eq!(roots, [root, state.0.log.tree.root()]);
}

#[test]
fn a_trade_ends_by_log_time_whatever_its_own_entry_says() {
    let mut state = Machine::new();
    let bodies = [genesis(), members(1, &[1, 2]), start(1, 1, &[])];
    for (index, body) in (1..).zip(bodies) {
        let time_ms = 1_000 + index;
        state.apply(index, time_ms, body);
    }
    assert_eq!(
        state.apply(4, 1, settle(signed(offer(1), None))),
        Outcome::Applied(Response::Settled(Decided::Expired))
    );
    assert_eq!(balances(&state), [(1, 100_000), (2, 100_000)]);
}

#[test]
fn a_signature_of_an_ended_incarnation_decides_nothing_and_is_no_fault() {
    let (outcome, state) = last(vec![
        genesis(),
        members(1, &[1, 2]),
        sessions(2, &[(1, 2), (2, 1)]),
        settle(agreed(1)),
    ]);
    assert_eq!(outcome, Outcome::Applied(Response::Void));
    assert!(state.alarms.is_empty() && state.accounts.trades().is_empty());
}

#[test]
fn a_member_is_credited_once_and_keeps_its_balance_after_leaving() {
    let (_, state) = last(vec![
        genesis(),
        members(1, &[1, 2]),
        settle(agreed(1)),
        members(2, &[2, 3]),
        members(3, &[1, 2, 3]),
    ]);
    let expected = [(1, 70_000), (2, 130_000), (3, 100_000)];
    assert_eq!(balances(&state), expected);
    assert_eq!(state.accounts.issued(), Wh(300_000));
    // A refused membership credits no member.
    let (_, state) = last(vec![genesis(), members(5, &[1]), members(4, &[1, 2])]);
    assert_eq!(balances(&state), [(1, 100_000)]);
    // Nor does one whose credits would overflow. It takes effect, and raises an alarm.
    let Proposal::Control(Control::Genesis {
        cluster,
        block,
        members: first,
        ..
    }) = genesis()
    else {
        panic!("genesis");
    };
    let rich = Proposal::Control(Control::Genesis {
        cluster,
        block,
        members: first,
        initial_credit: Wh(u64::MAX),
        snapshot_after_bytes: 8 << 20,
    });
    let (outcome, state) = last(vec![rich, members(1, &[1, 2])]);
    assert_eq!(outcome, Outcome::Members);
    assert_eq!(balances(&state), [(1, u64::MAX)]);
    let alarm = state.alarms.back().unwrap();
    assert_eq!(alarm.kind, AlarmKind::CreditFull);
    assert!(alarm.to_string().contains("received none"), "{alarm}");
}

#[test]
fn close_ends_a_current_session_skips_an_ended_one_and_alarms_on_an_unknown_one() {
    let rows = [
        ("in force", 1, 3, Some(Outcome::Applied(Response::Closed))),
        (
            "registered anew",
            1,
            2,
            Some(Outcome::Applied(Response::Void)),
        ),
        ("has left", 2, 1, Some(Outcome::Applied(Response::Void))),
        ("left before it", 2, 2, None),
        ("not known yet", 1, 4, None),
        ("never a member", 9, 1, None),
    ];
    for (name, token, incarnation, expected) in rows {
        let (outcome, state) = last(vec![
            genesis(),
            sessions(1, &[(1, 2), (2, 1)]),
            sessions(2, &[(1, 3)]),
            close(token, incarnation),
        ]);
        let accounts = &state.accounts;
        let closed = accounts.closed(Token(token), Incarnation(incarnation));
        let closes = expected == Some(Outcome::Applied(Response::Closed));
        assert_eq!(closed, closes.then_some(5), "{name}");
        assert_eq!(state.alarms.is_empty(), expected.is_some(), "{name}");
        match expected {
            Some(expected) => assert_eq!(outcome, expected, "{name}"),
            None => assert_eq!(refused(outcome), AlarmKind::ForeignClose, "{name}"),
        }
    }
}

fn keyed(count: u32, key: &str) -> Add {
    Add {
        count,
        key: Some(WriteKey::of(key)),
    }
}

#[test]
fn a_key_counts_once_within_a_day_of_log_time() {
    const DAY: u64 = 24 * 60 * 60 * 1_000;
    let mut state = Machine::new();
    let mut index = 0;
    let mut apply = |time_ms: u64, body: Proposal<Command>| {
        index += 1;
        state.apply(index, time_ms, body)
    };
    apply(1, genesis());
    apply(1, start(1, 1, &[]));
    let mut add = |time_ms, adds: &[Add]| {
        let body = Proposal::Command(Command::Increment {
            leader: Address([1; 20]),
            adds: adds.to_vec(),
        });
        match apply(time_ms, body) {
            Outcome::Applied(Response::Incremented(added)) => added,
            other => panic!("{other:?}"),
        }
    };
    let written = Written {
        count: 2,
        new_value: 2,
        operation_id: 1,
        index: 3,
        term: Term(1),
    };
    // Retries in the same entry, in a later one, and at the last moment of the day.
    let twice = add(10, &[keyed(2, "a"), keyed(2, "a"), keyed(3, "a")]);
    assert_eq!(
        twice,
        [
            Added::Now(written),
            Added::Before(written),
            Added::OtherCount(2)
        ]
    );
    assert_eq!(
        add(10 + DAY - 1, &[keyed(2, "a")]),
        [Added::Before(written)]
    );
    let [Added::Now(later)] = add(10 + DAY, &[keyed(2, "a")])[..] else {
        panic!("a day later it is another wish");
    };
    assert_eq!((later.new_value, later.operation_id), (4, 2));
    assert_eq!(state.keys.len(), 1);
}

#[test]
fn a_full_key_table_refuses_the_increment_and_evicts_nothing() {
    let mut state = Machine::new();
    state.apply(1, 1, genesis());
    state.apply(2, 1, start(1, 1, &[]));
    let of = |n: usize| Add {
        count: 1,
        key: Some(WriteKey((n as u128).to_be_bytes())),
    };
    let mut index = 2;
    let mut add = |state: &mut Machine, adds: Vec<Add>| {
        index += 1;
        let leader = Address([1; 20]);
        state.apply(
            index,
            5,
            Proposal::Command(Command::Increment { leader, adds }),
        )
    };
    for from in (0..KEYS_LEN_MAX).step_by(BATCH_LEN_MAX) {
        add(&mut state, (from..from + BATCH_LEN_MAX).map(of).collect());
    }
    assert_eq!(
        (state.keys.len(), state.value),
        (KEYS_LEN_MAX, KEYS_LEN_MAX as u64)
    );
    assert_eq!(state.operations.len(), OPERATIONS_LEN_MAX);
    // The write is refused without an entry, unless an entry would expire a key.
    let newcomer = of(KEYS_LEN_MAX);
    assert_eq!(
        state.keys.recall(ClientId::UNNAMED, &newcomer, 5),
        Some(Added::NoRoom)
    );
    assert_eq!(
        state
            .keys
            .recall(ClientId::UNNAMED, &newcomer, 5 + 24 * 60 * 60 * 1_000),
        None
    );
    let outcome = add(&mut state, vec![of(KEYS_LEN_MAX), of(0), Add::ONE]);
    let Outcome::Applied(Response::Incremented(added)) = outcome else {
        panic!("{outcome:?}");
    };
    assert!(
        matches!(added[..], [Added::NoRoom, Added::Before(_), Added::Now(_)]),
        "{added:?}"
    );
}

#[test]
fn a_zero_oversized_or_empty_increment_is_a_no_op_with_an_alarm() {
    let mut state = Machine::new();
    state.apply(1, 1, genesis());
    state.apply(2, 1, start(1, 1, &[]));
    let add = |count| Add { count, key: None };
    for adds in [
        vec![],
        vec![add(0)],
        vec![add(1), add(COUNT_MAX + 1)],
        vec![Add::ONE; BATCH_LEN_MAX + 1],
    ] {
        let body = Proposal::Command(Command::Increment {
            leader: Address([1; 20]),
            adds,
        });
        let outcome = state.apply(3, 1, body);
        assert_eq!(refused(outcome), AlarmKind::BadIncrement);
    }
    assert_eq!(state.value, 0);
}
