//! Message encoding: round trips and invalid bytes.

use crate::support::{clock, messages, one_of_each};
use proptest::prelude::*;
use synod_wire::bytes::BadBytes;
use synod_wire::message::{Heartbeat, JoinResponse, Kind, MEMBERS_MAX, Role};
use synod_wire::{Anchor, Clock, LogPosition, Message, Term, Token};

proptest! {
    #[test]
    fn every_message_round_trips(message in messages()) {
        prop_assert_eq!(Message::decode(message.kind(), &message.encode()), Ok(message));
    }

    #[test]
    fn decodable_bytes_are_canonical(kind in 0..Kind::ALL.len(), bytes in prop::collection::vec(0..4_u8, 0..160)) {
        if let Ok(message) = Message::decode(Kind::ALL[kind], &bytes) {
            prop_assert_eq!(message.encode(), bytes);
        }
    }

    #[test]
    fn changed_byte_never_decodes_to_the_same_message(message in messages(), at: prop::sample::Index, mask in 1..=255_u8) {
        let mut bytes = message.encode();
        if !bytes.is_empty() {
            let at = at.index(bytes.len());
            bytes[at] ^= mask;
            if let Ok(other) = Message::decode(message.kind(), &bytes) {
                prop_assert_ne!(&other, &message);
                prop_assert_eq!(other.encode(), bytes);
            }
        }
    }
}

#[test]
fn only_trades_carry_a_clock_of_their_own() {
    let causal: Vec<_> = one_of_each()
        .iter()
        .filter(|message| message.clock().is_some())
        .map(Message::kind)
        .collect();
    assert_eq!(causal, [Kind::TradeRequest, Kind::TradeConfirm]);
}

#[test]
fn kinds_have_consecutive_numbers_and_unique_names() {
    for (number, (kind, message)) in (1..).zip(Kind::ALL.into_iter().zip(one_of_each())) {
        assert_eq!(Kind::from_number(number), Some(kind));
        assert_eq!(message.kind(), kind);
    }
    assert_eq!((Kind::ALL.len(), one_of_each().len()), (17, 17));
    for number in [0, 18, 19, 255] {
        assert_eq!(Kind::from_number(number), None);
    }
    let names: std::collections::BTreeSet<_> = Kind::ALL.iter().map(|k| k.name()).collect();
    assert_eq!(names.len(), Kind::ALL.len());
}

#[test]
fn a_body_cut_anywhere_or_longer_by_one_byte_is_refused() {
    for message in one_of_each() {
        let (kind, whole) = (message.kind(), message.encode());
        for len in 0..whole.len() {
            let short = Message::decode(kind, &whole[..len]);
            assert!(
                matches!(short, Err(BadBytes::Short { .. })),
                "{kind:?}, {len} bytes: {short:?}"
            );
        }
        let longer = [whole.as_slice(), &[0]].concat();
        assert_eq!(
            Message::decode(kind, &longer),
            Err(BadBytes::Trailing { left: 1 })
        );
    }
}

#[test]
fn unknown_enum_and_flag_values_are_refused() {
    // (kind, offset of the byte, lowest invalid value, field)
    let table = [
        (Kind::Heartbeat, 0, 3, "role"),
        (Kind::Heartbeat, 1, 2, "muted"),
        (Kind::BallotRequest, 88, 3, "cold start"),
        (Kind::Ballot, 136, 4, "voice"),
        (Kind::BallotRefused, 8, 6, "reason"),
        (Kind::TradeRequest, 49 + 24, 2, "side"),
        (Kind::TradeConfirm, 49 + 24, 2, "side"),
        (Kind::TradeConfirm, 49 + 65 + 49 + 64 + 8, 7, "reply"),
    ];
    for (kind, offset, first_unknown, field) in table {
        let message = one_of_each()
            .into_iter()
            .find(|m| m.kind() == kind)
            .unwrap();
        for value in [first_unknown, 255] {
            let mut bytes = message.encode();
            bytes[offset] = value;
            let found = u64::from(value);
            assert_eq!(
                Message::decode(kind, &bytes),
                Err(BadBytes::Value { field, found })
            );
        }
    }
}

#[test]
fn message_lists_at_most_24_members() {
    let answer = |count: u64| {
        Message::JoinResponse(JoinResponse {
            nonce: [0; 16],
            term: Term(1),
            position: LogPosition::default(),
            members: (1..=count).map(Token).collect(),
            clock: Clock::default(),
        })
    };
    let beat = |count: u64| {
        Message::Heartbeat(Heartbeat {
            role: Role::Follower,
            muted: false,
            term: Term(1),
            position: LogPosition::default(),
            committed: 0,
            applied: Anchor::default(),
            http: String::new(),
            unheard: (1..=count).map(Token).collect(),
        })
    };
    assert_eq!(MEMBERS_MAX, 24);
    // (message at the limit, message over the limit, offset of the count)
    for (most, more, at) in [(answer(24), answer(25), 40), (beat(24), beat(25), 75)] {
        let kind = most.kind();
        assert_eq!(Message::decode(kind, &most.encode()), Ok(most.clone()));
        assert_eq!(more.encode(), most.encode(), "a 25th is not written");

        let mut claims_more = most.encode();
        assert_eq!(claims_more[at], 24);
        claims_more[at] = 25;
        claims_more.extend([0; 8]);
        let refused = Err(BadBytes::Value {
            field: "members",
            found: 25,
        });
        assert_eq!(Message::decode(kind, &claims_more), refused);
    }
}

/// The offset of the first clock entry in a JOIN_RESPONSE: after nonce, term, position, member count and clock length.
const ENTRY_AT: usize = 16 + 8 + 16 + 1 + 1;

fn with_clock(clock: Clock) -> Message {
    Message::JoinResponse(JoinResponse {
        nonce: [0; 16],
        term: Term(1),
        position: LogPosition::default(),
        members: Vec::new(),
        clock,
    })
}

#[test]
fn the_tokens_of_a_clock_ascend() {
    let reported = with_clock(clock(&[(7, 1, 1), (9, 1, 1)]));
    assert_eq!(
        Message::decode(reported.kind(), &reported.encode()),
        Ok(reported.clone())
    );
    for second in [7, 6, 0] {
        let mut bytes = reported.encode();
        bytes[ENTRY_AT + 31] = second;
        let refused = Err(BadBytes::Value {
            field: "clock token",
            found: second.into(),
        });
        assert_eq!(Message::decode(reported.kind(), &bytes), refused);
    }
}

#[test]
fn a_sequence_of_a_clock_is_between_1_and_2_to_the_53() {
    let reported = with_clock(clock(&[(7, 1, 1)]));
    let with = |sequence: u64| {
        let mut bytes = reported.encode();
        bytes[ENTRY_AT + 16..ENTRY_AT + 24].copy_from_slice(&sequence.to_be_bytes());
        Message::decode(reported.kind(), &bytes)
    };
    assert_eq!(with(1), Ok(reported.clone()));
    assert_eq!(with(1 << 53), Ok(with_clock(clock(&[(7, 1, 1 << 53)]))));
    for found in [0, (1 << 53) + 1, u64::MAX] {
        let field = "clock sequence";
        assert_eq!(with(found), Err(BadBytes::Value { field, found }));
    }
}

#[test]
fn clock_has_at_most_32_entries() {
    let entries: Vec<_> = (1..=32).map(|token| (token, 1, 1)).collect();
    let reported = with_clock(clock(&entries));
    let mut bytes = reported.encode();
    assert_eq!(
        Message::decode(reported.kind(), &bytes),
        Ok(reported.clone())
    );
    bytes[ENTRY_AT - 1] = 33;
    for number in [33, 1, 1_u64] {
        bytes.extend(number.to_be_bytes());
    }
    let refused = Err(BadBytes::Value {
        field: "clock",
        found: 33,
    });
    assert_eq!(Message::decode(reported.kind(), &bytes), refused);
}

#[test]
fn long_string_is_truncated_at_a_character_boundary() {
    let beat = Message::Heartbeat(Heartbeat {
        role: Role::Follower,
        muted: true,
        term: Term(0),
        position: LogPosition::default(),
        committed: 0,
        applied: Anchor::default(),
        http: "é".repeat(200),
        unheard: Vec::new(),
    });
    let Ok(Message::Heartbeat(read)) = Message::decode(Kind::Heartbeat, &beat.encode()) else {
        panic!("expected a heartbeat");
    };
    assert_eq!(read.http, "é".repeat(127));
}
