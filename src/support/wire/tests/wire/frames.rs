//! Frames: each reason for refusal, the order of checks, and the edges of the replay window.

use crate::support::{
    ALICE, BOB, Pair, cluster, key, largest_clock, one_of_each, signed_anew, trade_confirm,
    trade_request,
};
use sha2::{Digest, Sha256};
use synod_wire::clock::SEQUENCE_MAX;
use synod_wire::group::ENCRYPTION_OVERHEAD;
use synod_wire::message::{Heartbeat, Join, JoinResponse, MEMBERS_MAX, Role, SIGNATURES_MAX};
use synod_wire::signed::{FRAME_LEN_MAX, FrameSigner, Heading, Refused, WINDOW_LEN};
use synod_wire::{
    Address, Anchor, ClusterId, Hash, Incarnation, LogPosition, Message, Term, Token,
};

const SEQUENCE_AT: usize = 64;

fn with_sequence(pair: &mut Pair, message: &Message, sequence: u64) -> Vec<u8> {
    let frame = pair.say(message);
    signed_anew(frame, |f| {
        f[SEQUENCE_AT..SEQUENCE_AT + 8].copy_from_slice(&sequence.to_be_bytes())
    })
}

#[test]
fn frame_round_trips_with_its_author() {
    let mut pair = Pair::new();
    for message in one_of_each() {
        let frame = pair.say(&message);
        let opened = pair.open(&frame).unwrap();
        assert_eq!(
            (opened.from(), opened.incarnation(), opened.value()),
            (ALICE, Incarnation(1), &message)
        );
    }
}

#[test]
fn header_is_read_without_a_key_unless_the_frame_is_truncated() {
    for message in one_of_each() {
        let frame = with_sequence(&mut Pair::new(), &message, 7);
        let heading = Heading::read(&frame).unwrap();
        let expected = Heading {
            kind: message.kind(),
            sender: ALICE,
            incarnation: Incarnation(1),
            sequence: 7,
        };
        assert_eq!(heading, expected);
        assert_eq!(heading.is_causal(), message.clock().is_some());
        assert_eq!(Heading::read(&frame[..frame.len() - 1]), None);
    }
}

/// The golden files hold the SHA-256 of Alice's first frame of each kind, and the whole LEAVE frame. They were also
/// computed independently, from RFC 6979 and the layouts in `seal.rs` and `codec.rs`.
#[test]
fn frames_match_the_golden_files() {
    let lines: Vec<String> = one_of_each()
        .iter()
        .map(|message| {
            let frame = Pair::new().say(message);
            format!(
                "{} {} {}",
                message.kind().name(),
                frame.len(),
                hex::encode(Sha256::digest(&frame))
            )
        })
        .collect();
    assert_eq!(
        lines.join("\n"),
        include_str!("golden_frames.txt").trim_end()
    );
    assert_eq!(
        hex::encode(Pair::new().say(&Message::Leave)),
        include_str!("golden_leave.hex").trim_end()
    );
}

#[test]
fn frame_with_an_altered_byte_is_refused() {
    for message in one_of_each() {
        let frame = Pair::new().say(&message);
        for at in 0..frame.len() {
            for mask in [1 << (at % 8), 0xff] {
                let mut changed = frame.clone();
                changed[at] ^= mask;
                let verdict = Pair::new().open(&changed);
                assert!(
                    verdict.is_err(),
                    "{:?}, byte {at}, mask {mask:#x}",
                    message.kind()
                );
            }
        }
    }
}

#[test]
fn no_other_value_of_any_byte_of_a_frame_is_accepted() {
    let frame = Pair::new().say(&Message::Leave);
    for at in 0..frame.len() {
        for step in 1..=255_u8 {
            let mut changed = frame.clone();
            changed[at] = changed[at].wrapping_add(step);
            assert!(
                Pair::new().open(&changed).is_err(),
                "byte {at}, value {}",
                changed[at]
            );
        }
    }
}

#[test]
fn unsupported_header_byte_is_refused_with_its_field_name() {
    for (at, name) in [
        (4, "version"),
        (5, "seal"),
        (6, "kind"),
        (7, "reserved byte"),
    ] {
        let mut frame = Pair::new().say(&Message::Leave);
        frame[at] = 0x63;
        match Pair::new().open(&frame) {
            Err(Refused::Unspoken {
                field, found: 0x63, ..
            }) => assert_eq!(field, name),
            other => panic!("{name}: {other:?}"),
        }
    }
}

#[test]
fn noise_is_not_a_frame_and_lengths_are_bounded() {
    let mut pair = Pair::new();
    assert_eq!(pair.verdict(b""), "not a frame");
    assert_eq!(pair.verdict(b"SYN"), "not a frame");
    assert_eq!(
        pair.verdict(br#"{"type": "HEARTBEAT", "node_id": 2, "vector_clock": {"1": 4}}"#),
        "not a frame"
    );
    assert_eq!(pair.verdict(&[b'{'; FRAME_LEN_MAX + 1]), "length");
    assert_eq!(pair.verdict(b"SYND"), "length");

    let frame = pair.say(&Message::Leave);
    for len in 4..frame.len() {
        assert_eq!(pair.verdict(&frame[..len]), "length", "{len} bytes");
    }
    let longer = [frame.as_slice(), &[0]].concat();
    assert_eq!(pair.verdict(&longer), "length");
    let mut oversized = frame.clone();
    oversized.resize(FRAME_LEN_MAX + 1, 0);
    assert_eq!(pair.verdict(&oversized), "length");
    assert_eq!(
        pair.verdict(&frame),
        "ok",
        "and none of it moved the window"
    );
}

#[test]
fn wrong_cluster_sender_incarnation_or_key_is_refused() {
    let leave = Message::Leave;
    let mut pair = Pair::new();
    let foreign = ClusterId::of(1, Address([0x5f; 20]));
    let elsewhere =
        FrameSigner::new(foreign, ALICE, Incarnation(1)).sign(&key(ALICE), None, &leave);
    assert_eq!(
        pair.open(&elsewhere),
        Err(Refused::OtherCluster {
            expected: cluster().0,
            found: foreign.0
        })
    );
    let stranger =
        FrameSigner::new(cluster(), Token(9), Incarnation(1)).sign(&key(Token(9)), None, &leave);
    assert_eq!(
        pair.open(&stranger),
        Err(Refused::UnknownSender { token: Token(9) })
    );
    for found in [0, 2].map(Incarnation) {
        let fenced = FrameSigner::new(cluster(), ALICE, found).sign(&key(ALICE), None, &leave);
        let expected = Incarnation(1);
        assert_eq!(
            pair.open(&fenced),
            Err(Refused::OtherIncarnation {
                token: ALICE,
                expected,
                found
            })
        );
    }
    let impostor = FrameSigner::new(cluster(), ALICE, Incarnation(1)).sign(&key(BOB), None, &leave);
    assert_eq!(
        pair.open(&impostor),
        Err(Refused::Signature { token: ALICE })
    );
}

#[test]
fn frame_for_another_member_or_from_this_node_is_refused() {
    let mut pair = Pair::new();
    let to = |pair: &mut Pair, to| {
        pair.frame_signer
            .sign(&key(ALICE), Some(to), &Message::Leave)
    };
    let for_three = to(&mut pair, Token(3));
    assert_eq!(
        pair.open(&for_three),
        Err(Refused::NotForMe {
            token: ALICE,
            to: Token(3)
        })
    );
    let for_bob = to(&mut pair, BOB);
    assert_eq!(pair.verdict(&for_bob), "ok");
    let echo =
        FrameSigner::new(cluster(), BOB, Incarnation(1)).sign(&key(BOB), None, &Message::Leave);
    assert_eq!(
        pair.verdict(&echo),
        "not for me",
        "multicast comes back to its sender"
    );
}

#[test]
fn malformed_body_names_its_sender_and_does_not_advance_the_window() {
    let mut pair = Pair::new();
    let heartbeat = pair.say(&one_of_each()[0]);
    let nonsense = signed_anew(heartbeat.clone(), |f| f[74] = 9);
    match pair.open(&nonsense) {
        Err(Refused::Body { token, .. }) => assert_eq!(token, ALICE),
        other => panic!("{other:?}"),
    }
    assert_eq!(pair.verdict(&heartbeat), "ok");
}

#[test]
fn replayed_frame_is_refused() {
    let mut pair = Pair::new();
    let frame = pair.say(&Message::Leave);
    assert_eq!(pair.verdict(&frame), "ok");
    assert_eq!(
        pair.open(&frame),
        Err(Refused::Replayed {
            token: ALICE,
            sequence: 0
        })
    );
}

#[test]
fn late_frames_are_accepted_only_within_the_window() {
    let mut pair = Pair::new();
    let frames: Vec<_> = (0..=WINDOW_LEN)
        .map(|_| pair.say(&Message::Leave))
        .collect();
    assert_eq!(pair.verdict(&frames[128]), "ok");
    assert_eq!(pair.verdict(&frames[1]), "ok", "127 back");
    assert_eq!(
        pair.verdict(&frames[0]),
        "replayed",
        "128 back: nobody can know"
    );
    assert_eq!(pair.verdict(&frames[1]), "replayed");
    assert_eq!(pair.verdict(&frames[77]), "ok");
}

#[test]
fn sequence_jump_refuses_replays_and_accepts_nearby_frames() {
    for (jump, oldest) in [(127, "replayed"), (128, "replayed"), (1 << 40, "replayed")] {
        let mut pair = Pair::new();
        let first = pair.say(&Message::Leave);
        assert_eq!(pair.verdict(&first), "ok");
        let far = with_sequence(&mut pair, &Message::Leave, jump);
        assert_eq!(pair.verdict(&far), "ok");
        assert_eq!(pair.verdict(&first), oldest, "jump by {jump}");
        let before = with_sequence(&mut pair, &Message::Leave, jump - 1);
        assert_eq!(pair.verdict(&before), "ok");
        let next = with_sequence(&mut pair, &Message::Leave, jump + 1);
        assert_eq!(pair.verdict(&next), "ok");
    }
}

#[test]
fn replay_window_works_at_the_maximum_sequence() {
    let mut pair = Pair::new();
    let last = with_sequence(&mut pair, &Message::Leave, u64::MAX);
    assert_eq!(pair.verdict(&last), "ok");
    assert_eq!(pair.verdict(&last), "replayed");
    let before = with_sequence(&mut pair, &Message::Leave, u64::MAX - 127);
    assert_eq!(pair.verdict(&before), "ok");
    let behind = with_sequence(&mut pair, &Message::Leave, u64::MAX - 128);
    assert_eq!(pair.verdict(&behind), "replayed");
}

#[test]
fn forged_frame_does_not_advance_the_window() {
    let mut pair = Pair::new();
    let mut forged = with_sequence(&mut pair, &Message::Leave, u64::MAX);
    let end = forged.len() - 1;
    forged[end] ^= 1;
    assert_eq!(pair.verdict(&forged), "signature");
    let honest = pair.say(&Message::Leave);
    assert_eq!(pair.verdict(&honest), "ok");
}

#[test]
fn a_flood_of_heartbeats_pushes_no_ballot_out_of_its_window() {
    let mut pair = Pair::new();
    let all = one_of_each();
    let early = pair.say(&all[8]);
    for _ in 0..1_000 {
        let beat = pair.say(&all[0]);
        assert_eq!(pair.verdict(&beat), "ok");
    }
    assert_eq!(pair.verdict(&early), "ok");
}

#[test]
fn new_incarnation_resets_the_window_and_fences_the_old_one() {
    let mut pair = Pair::new();
    let far = with_sequence(&mut pair, &Message::Leave, 1 << 50);
    assert_eq!(pair.verdict(&far), "ok");

    let reborn = key(Token(4));
    pair.member_list
        .0
        .insert(ALICE, (Incarnation(2), reborn.public()));
    let mut frame_signer = FrameSigner::new(cluster(), ALICE, Incarnation(2));
    let first = frame_signer.sign(&reborn, None, &Message::Leave);
    assert_eq!(pair.verdict(&first), "ok");
    assert_eq!(pair.verdict(&first), "replayed");
    assert_eq!(pair.verdict(&far), "other incarnation");
}

#[test]
fn the_largest_messages_fit_into_a_frame() {
    let http = "x".repeat(255);
    let position = LogPosition::default();
    let term = Term(u64::MAX);
    let members: Vec<_> = (0..MEMBERS_MAX as u64).map(Token).collect();
    let clock = largest_clock(SEQUENCE_MAX);
    let largest = [
        Message::Heartbeat(Heartbeat {
            role: Role::Leader,
            muted: true,
            term,
            position,
            committed: 0,
            applied: Anchor::default(),
            http: http.clone(),
            unheard: members.clone(),
        }),
        Message::Join(Join {
            nonce: [0; 16],
            http,
            held: position,
        }),
        Message::JoinResponse(JoinResponse {
            nonce: [0; 16],
            term,
            position,
            members,
            clock: clock.clone(),
        }),
        trade_request(clock.clone()),
        trade_confirm(clock),
        Message::Certificate {
            ballot: crate::support::ballot(),
            signatures: vec![crate::support::signed(u64::MAX); SIGNATURES_MAX],
        },
    ];
    for message in largest.into_iter().chain(one_of_each()) {
        let mut pair = Pair::new();
        let frame = pair.say(&message);
        assert!(
            frame.len() + ENCRYPTION_OVERHEAD < FRAME_LEN_MAX,
            "{:?}: {} bytes",
            message.kind(),
            frame.len()
        );
        assert_eq!(pair.open(&frame).unwrap().into_value(), message);
    }
}

#[test]
fn refusal_messages_include_the_expected_value() {
    let expected = Hash([1; 32]);
    let refused = Refused::OtherCluster {
        expected,
        found: Hash([2; 32]),
    }
    .to_string();
    assert!(refused.contains(&expected.to_string()), "{refused}");
    assert_eq!(
        Refused::Length { len: 3 }.to_string(),
        "3 bytes; a frame has 138 to 1200"
    );
}
