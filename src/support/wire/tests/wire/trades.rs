//! Trades: parsing of amounts, and the signatures of offers and answers.

use crate::support::{ALICE, BOB, REPLIES, clock, cluster, key, offer, trade_confirm};
use proptest::prelude::*;
use sha2::{Digest, Sha256};
use synod_wire::message::TradeConfirm;
use synod_wire::terms::OrderKey;
use synod_wire::trade::{Answer, BadAmount, BadOffer, Reply, Side, Signature, TradeRefusal};
use synod_wire::{Address, ClusterId, Incarnation, Message, Offer, Terms, Token, TradeId, Wh};

proptest! {
    #[test]
    fn displayed_amount_parses_back(wh: u64) {
        prop_assert_eq!(Wh(wh).to_string().parse(), Ok(Wh(wh)));
    }

    #[test]
    fn displayed_small_amount_parses_back(wh in 0..10_000_u64) {
        prop_assert_eq!(Wh(wh).to_string().parse(), Ok(Wh(wh)));
    }

    #[test]
    fn any_text_parses_or_is_truncated_in_the_error(text in "[0-9.+e-]{0,30}|.{0,60}") {
        match text.parse::<Wh>() {
            Ok(wh) => prop_assert_eq!(wh.to_string().parse(), Ok(wh)),
            Err(BadAmount { found }) => {
                let cut: String = text.chars().take(40).collect();
                prop_assert_eq!(found, cut);
            }
        }
    }

    #[test]
    fn json_number_matches_the_text_up_to_1e15_wh(wh in 0..=1_000_000_000_000_000_u64) {
        prop_assert_eq!(Wh(wh).credits().to_string(), Wh(wh).to_string());
    }
}

#[test]
fn credits_have_at_most_three_decimals() {
    // (input, watt-hours, displayed text)
    let table = [
        ("30", 30_000, "30"),
        ("2.5", 2_500, "2.5"),
        ("2.50", 2_500, "2.5"),
        ("0.001", 1, "0.001"),
        ("0.010", 10, "0.01"),
        ("1.05", 1_050, "1.05"),
        ("0", 0, "0"),
        ("0.000", 0, "0"),
        ("007", 7_000, "7"),
        ("18446744073709551.615", u64::MAX, "18446744073709551.615"),
    ];
    for (text, wh, shown) in table {
        assert_eq!(text.parse(), Ok(Wh(wh)), "{text}");
        assert_eq!(Wh(wh).to_string(), shown);
    }
}

#[test]
fn invalid_amount_is_refused_and_quoted() {
    let table = [
        "",
        ".",
        ".5",
        "1.",
        "1.2345",
        "1.00010",
        "1.2.3",
        "1..2",
        "-1",
        "+1",
        "-0",
        "1.-1",
        "1.+1",
        "1e3",
        "1.5e1",
        "0x10",
        "1_000",
        "1,5",
        " 1",
        "1 ",
        "1. 5",
        "1.5\n",
        "1\0",
        "٣",
        "1.٣",
        "１",
        "½",
        "NaN",
        "inf",
        // Overflow by one Wh, by one credit, and beyond 64 bits.
        "18446744073709551.616",
        "18446744073709552",
        "18446744073709551616",
        "100000000000000000000000000000000000000",
    ];
    for text in table {
        let found = text.to_owned();
        assert_eq!(text.parse::<Wh>(), Err(BadAmount { found }), "{text:?}");
    }
    let long = "9".repeat(1_000).parse::<Wh>().unwrap_err();
    assert_eq!(long.found, "9".repeat(40));
    assert_eq!("0.1000".parse(), Ok(Wh(100)));
    assert_eq!("2.000000".parse(), Ok(Wh(2_000)));
}

#[test]
fn checked_arithmetic_detects_overflow_and_underflow() {
    let most = Wh(u64::MAX);
    assert_eq!(Wh(u64::MAX - 1).checked_add(Wh(1)), Some(most));
    assert_eq!(most.checked_add(Wh(1)), None);
    assert_eq!(Wh(3).checked_sub(Wh(3)), Some(Wh(0)));
    assert_eq!(Wh(3).checked_sub(Wh(4)), None);
}

#[test]
fn a_double_cannot_tell_all_amounts_apart_near_2_to_the_53() {
    let (one, other) = (Wh((1 << 53) - 1), Wh((1 << 53) - 2));
    assert!((one.credits() - other.credits()).abs() < f64::EPSILON);
    assert!((Wh(2_500).credits() - 2.5).abs() < f64::EPSILON);
}

/// Copies of the offer with one field changed, each with that field's name.
#[expect(clippy::too_many_lines, reason = "one table")]
fn changed(offer: Offer) -> Vec<(&'static str, Offer)> {
    let id = offer.id;
    let with_id = |id: TradeId| Offer { id, ..offer };
    let with_terms = |terms: Terms| Offer { terms, ..offer };
    vec![
        (
            "proposer",
            with_id(TradeId {
                proposer: Token(3),
                ..id
            }),
        ),
        (
            "incarnation",
            with_id(TradeId {
                incarnation: Incarnation(2),
                ..id
            }),
        ),
        (
            "sequence",
            with_id(TradeId {
                sequence: id.sequence + 1,
                ..id
            }),
        ),
        (
            "side",
            Offer {
                side: Side::Buy,
                ..offer
            },
        ),
        (
            "with",
            Offer {
                with: Token(3),
                ..offer
            },
        ),
        (
            "amount",
            Offer {
                amount: Wh(30_001),
                ..offer
            },
        ),
        (
            "expiry",
            Offer {
                expires_ms: offer.expires_ms + 1,
                ..offer
            },
        ),
        (
            "first id",
            Offer {
                first: Some((Incarnation(0), 1)),
                ..offer
            },
        ),
        (
            "price",
            with_terms(Terms {
                price: "0.01".parse().ok(),
                ..offer.terms
            }),
        ),
        (
            "note",
            with_terms(Terms {
                note: "x".parse().unwrap(),
                ..offer.terms
            }),
        ),
        (
            "name",
            with_terms(Terms {
                name: Some(OrderKey::of("x")),
                ..offer.terms
            }),
        ),
    ]
}

/// Copies of the signature with one bit flipped, one for each byte.
fn forgeries(signature: Signature) -> impl Iterator<Item = Signature> {
    (0..64).map(move |at| {
        let mut bytes = signature.0;
        bytes[at] ^= 1 << (at % 8);
        Signature(bytes)
    })
}

#[test]
fn offer_signature_binds_every_field_the_cluster_and_the_key() {
    let offer = offer(ALICE, 5, BOB);
    let alice = key(ALICE).public();
    let signature = offer.sign(cluster(), &key(ALICE));
    assert!(offer.verify(cluster(), &alice, &signature));
    assert!(!offer.verify(cluster(), &key(BOB).public(), &signature));
    let foreign = ClusterId::of(1, Address([0x5f; 20]));
    assert!(!offer.verify(foreign, &alice, &signature));
    for (field, other) in changed(offer) {
        assert!(!other.verify(cluster(), &alice, &signature), "{field}");
    }
    for forged in forgeries(signature) {
        assert!(!offer.verify(cluster(), &alice, &forged), "{forged:?}");
    }
}

#[test]
fn answer_signature_binds_offer_incarnation_reply_cluster_and_key() {
    let offer = offer(ALICE, 5, BOB);
    let bob = key(BOB).public();
    let foreign = ClusterId::of(1, Address([0x5f; 20]));
    for reply in REPLIES {
        let answer = Answer::sign(cluster(), &key(BOB), &offer, Incarnation(4), reply);
        assert_eq!((answer.incarnation, answer.reply), (Incarnation(4), reply));
        assert!(answer.verify(cluster(), &bob, &offer));
        assert!(!answer.verify(cluster(), &key(ALICE).public(), &offer));
        assert!(!answer.verify(foreign, &bob, &offer));
        for (field, other) in changed(offer) {
            assert!(!answer.verify(cluster(), &bob, &other), "{field}");
        }
        let incarnation = Incarnation(5);
        let later = Answer {
            incarnation,
            ..answer
        };
        assert!(!later.verify(cluster(), &bob, &offer));
        for other in REPLIES.into_iter().filter(|other| *other != reply) {
            let turned = Answer {
                reply: other,
                ..answer
            };
            assert!(
                !turned.verify(cluster(), &bob, &offer),
                "{reply:?} as {other:?}"
            );
        }
        for signature in forgeries(answer.signature) {
            let forged = Answer {
                signature,
                ..answer
            };
            assert!(!forged.verify(cluster(), &bob, &offer), "{forged:?}");
        }
    }
}

#[test]
fn offer_and_answer_signatures_are_not_interchangeable() {
    let offer = offer(ALICE, 5, BOB);
    let answer = Answer::sign(
        cluster(),
        &key(BOB),
        &offer,
        Incarnation(1),
        Reply::Accepted,
    );
    let bob = key(BOB).public();
    assert!(!offer.verify(cluster(), &bob, &answer.signature));
    let signature = offer.sign(cluster(), &key(BOB));
    let posing = Answer {
        signature,
        ..answer
    };
    assert!(!posing.verify(cluster(), &bob, &offer));
}

/// The signed bytes are spelled out here, so changing them changes the format.
#[test]
fn signed_bytes_are_the_tag_the_cluster_and_every_field() {
    let mut offer = offer(ALICE, 5, BOB);
    offer.side = Side::Buy;
    offer.first = Some((Incarnation(0), 7));
    let numbers =
        |numbers: &[u64]| -> Vec<u8> { numbers.iter().flat_map(|n| n.to_be_bytes()).collect() };
    let text = [
        cluster().0.0.to_vec(),
        numbers(&[1, 1, 5]),
        vec![1],
        numbers(&[2, 30_000, 1_700_000_030_000, 0, 7]),
        // 4.20, and the first eight bytes of the hash of the name
        numbers(&[420, 0x04ff_eab3_1f3e_186f]),
        b"\x20a note of as many bytes as it ha".to_vec(),
    ]
    .concat();
    let digest = |tag: &[u8], more: &[u8]| -> [u8; 32] {
        Sha256::digest([tag, &text, more].concat()).into()
    };
    let offered = offer.sign(cluster(), &key(ALICE)).0;
    let expected = digest(b"synod/offer/v2\0", &[]);
    assert!(key(ALICE).public().verify(&expected, &offered));

    for (number, reply) in (0..).zip(REPLIES) {
        let answer = Answer::sign(cluster(), &key(BOB), &offer, Incarnation(9), reply);
        let more = [numbers(&[9]), vec![number]].concat();
        let expected = digest(b"synod/answer/v2\0", &more);
        assert!(key(BOB).public().verify(&expected, &answer.signature.0));
    }
}

#[test]
fn decoded_confirmation_has_both_valid_signatures() {
    let reported = trade_confirm(clock(&[(1, 1, 6), (2, 1, 4)]));
    let Ok(Message::TradeConfirm(TradeConfirm {
        offer,
        offered,
        answer,
        ..
    })) = Message::decode(reported.kind(), &reported.encode())
    else {
        panic!("expected a TRADE_CONFIRM");
    };
    assert!(offer.verify(cluster(), &key(BOB).public(), &offered));
    assert!(answer.verify(cluster(), &key(ALICE).public(), &offer));
}

#[test]
fn a_seller_pays_credits_and_a_buyer_gets_them() {
    let sell = offer(ALICE, 5, BOB);
    let buy = Offer {
        side: Side::Buy,
        ..sell
    };
    assert_eq!((sell.payer(), sell.payee()), (ALICE, BOB));
    assert_eq!((buy.payer(), buy.payee()), (BOB, ALICE));
    assert_eq!((Side::Sell.name(), Side::Buy.name()), ("SELL", "BUY"));
}

#[test]
fn self_trade_and_zero_amount_are_refused() {
    let offer = offer(ALICE, 5, BOB);
    for side in [Side::Sell, Side::Buy] {
        let check = |with, wh| {
            Offer {
                side,
                with,
                amount: Wh(wh),
                ..offer
            }
            .check()
        };
        assert_eq!(check(BOB, 1), Ok(()));
        assert_eq!(check(BOB, u64::MAX), Ok(()));
        assert_eq!(check(ALICE, 1), Err(BadOffer::SelfTrade));
        assert_eq!(check(ALICE, 0), Err(BadOffer::SelfTrade));
        assert_eq!(check(BOB, 0), Err(BadOffer::Zero));
    }
    assert_eq!(
        BadOffer::SelfTrade.to_string(),
        "Cannot trade with yourself"
    );
}

#[test]
fn trade_ids_and_refusal_reasons_display_correctly() {
    assert_eq!(offer(ALICE, 5, BOB).id.to_string(), "1-1-5");
    let reason = TradeRefusal::InsufficientCredits.reason();
    assert_eq!(reason, "Insufficient credits");
    let reasons: std::collections::BTreeSet<_> = REPLIES
        .iter()
        .filter_map(|reply| match reply {
            Reply::Accepted => None,
            Reply::Refused(why) => Some(why.reason()),
        })
        .collect();
    assert_eq!(reasons.len(), 4, "each its own");
}

#[test]
fn a_signature_keeps_its_64_bytes_through_serde() {
    let signature = offer(ALICE, 5, BOB).sign(cluster(), &key(ALICE));
    let json = serde_json::to_string(&signature).unwrap();
    assert_eq!(serde_json::from_str::<Signature>(&json).unwrap(), signature);
    for len in [0, 63, 65] {
        let other = serde_json::to_string(&vec![1; len]).unwrap();
        assert!(serde_json::from_str::<Signature>(&other).is_err(), "{len}");
    }
    assert_eq!(format!("{signature:?}"), hex::encode(signature.0));
}
