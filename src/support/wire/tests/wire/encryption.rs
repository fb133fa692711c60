//! Datagram encryption: confidentiality, integrity and nonce uniqueness.

use crate::support::{ALICE, BOB, Pair, cluster, group, key, messages, one_of_each, signed_anew};
use proptest::prelude::*;
use std::collections::BTreeMap;
use synod_wire::group::{ENCRYPTION_OVERHEAD, FrameKey};
use synod_wire::signed::{FRAME_LEN_MAX, FrameSigner, Refused};
use synod_wire::{Address, ClusterId, GroupKey, Incarnation, Message};

const HEADER_LEN: usize = 74;
const SEQUENCE_AT: usize = 64;

/// Encrypts a frame with Alice's key.
fn sealed(frame: &[u8]) -> Vec<u8> {
    group().of(ALICE, &key(ALICE).public()).encrypt(frame)
}

/// Runs all of Bob's checks on a datagram.
fn verdict(pair: &mut Pair, datagram: &[u8]) -> &'static str {
    match pair.decrypt(datagram) {
        Ok(frame) => pair.verdict(&frame),
        Err(why) => why.label(),
    }
}

/// Fails to compile if a key implements `Debug`, because the impl becomes ambiguous.
trait Printed<Answer> {
    fn printed() {}
}
impl<T: ?Sized> Printed<()> for T {}
struct Has;
impl<T: ?Sized + std::fmt::Debug> Printed<Has> for T {}
const _: [fn(); 2] = [
    <GroupKey as Printed<_>>::printed,
    <FrameKey as Printed<_>>::printed,
];

#[test]
fn datagram_reveals_only_its_header() {
    for message in one_of_each() {
        let mut pair = Pair::new();
        let frame = pair.say(&message);
        let datagram = sealed(&frame);
        assert_eq!(datagram.len(), frame.len() + ENCRYPTION_OVERHEAD);
        assert_eq!(
            (datagram[5], &datagram[6..HEADER_LEN]),
            (1, &frame[6..HEADER_LEN])
        );
        let reported = &frame[HEADER_LEN..];
        for part in reported
            .as_chunks::<8>()
            .0
            .iter()
            .filter(|part| **part != [0; 8])
        {
            let seen = datagram[HEADER_LEN..].windows(8).any(|bytes| bytes == part);
            assert!(!seen, "{:?}: {part:?} can be read", message.kind());
        }
        assert_eq!(pair.decrypt(&datagram), Ok(frame));
        assert_eq!(verdict(&mut pair, &datagram), "ok");
    }
}

/// The golden value was also computed independently, from RFC 5869, RFC 8439 and draft-irtf-cfrg-xchacha.
#[test]
fn encrypted_leave_matches_the_golden_file() {
    let datagram = sealed(&Pair::new().say(&Message::Leave));
    let golden = include_str!("golden_leave_sealed.hex").trim_end();
    assert_eq!(hex::encode(datagram), golden);
}

#[test]
fn datagram_with_a_flipped_bit_is_refused_before_the_signature_check() {
    for message in one_of_each() {
        let datagram = sealed(&Pair::new().say(&message));
        for bit in 0..datagram.len() * 8 {
            let mut changed = datagram.clone();
            changed[bit / 8] ^= 1 << (bit % 8);
            let opened = Pair::new().decrypt(&changed);
            assert!(opened.is_err(), "{:?}, bit {bit}", message.kind());
        }
    }
}

#[test]
fn a_datagram_cut_anywhere_or_longer_is_refused() {
    let datagram = sealed(&Pair::new().say(&Message::Leave));
    for len in 0..datagram.len() {
        assert!(
            Pair::new().decrypt(&datagram[..len]).is_err(),
            "{len} bytes"
        );
    }
    let longer = [datagram.as_slice(), &[0]].concat();
    assert_eq!(verdict(&mut Pair::new(), &longer), "length");
}

#[test]
fn key_depends_on_app_cluster_member_and_session() {
    let frame = Pair::new().say(&Message::Leave);
    let session = key(ALICE).public();
    let elsewhere = ClusterId::of(1, Address([0x5f; 20]));
    let others = [
        GroupKey::new(cluster(), &[8; 32]).of(ALICE, &session),
        GroupKey::new(elsewhere, &[7; 32]).of(ALICE, &session),
        group().of(BOB, &session),
        group().of(ALICE, &key(BOB).public()),
    ];
    for other in others {
        let opened = Pair::new().decrypt(&other.encrypt(&frame));
        assert_eq!(opened, Err(Refused::Decryption { token: ALICE }));
    }
}

#[test]
fn udp_refuses_plaintext_and_links_refuse_ciphertext() {
    let mut pair = Pair::new();
    let frame = pair.say(&Message::Leave);
    assert_eq!(pair.decrypt(&frame), Err(Refused::Readable));
    let datagram = sealed(&frame);
    assert_eq!(
        pair.open(&datagram),
        Err(Refused::Unspoken {
            field: "seal",
            expected: 0,
            found: 1
        })
    );
    assert_eq!(verdict(&mut pair, &datagram), "ok");
}

#[test]
fn group_key_does_not_allow_impersonation() {
    let mut posing = FrameSigner::new(cluster(), ALICE, Incarnation(1));
    let forged = posing.sign(&key(BOB), None, &Message::Leave);
    assert_eq!(verdict(&mut Pair::new(), &sealed(&forged)), "signature");
}

#[test]
fn a_header_is_refused_before_any_key_is_derived() {
    let mut pair = Pair::new();
    let heard = sealed(&pair.say(&Message::Leave));
    assert_eq!(verdict(&mut pair, &heard), "ok");
    // The ciphertext is garbage and one header byte is changed. The cheapest failing check must refuse it.
    for (reason, at, value) in [
        ("replayed", 0, b'S'),
        ("other cluster", 8, 0),
        ("unknown sender", 47, 9),
        ("other incarnation", 55, 2),
        ("not for me", 63, 3),
        ("seal", SEQUENCE_AT + 7, 1),
    ] {
        let mut datagram = heard.clone();
        datagram[HEADER_LEN..].fill(0x55);
        datagram[at] = value;
        assert_eq!(verdict(&mut pair, &datagram), reason);
    }
    let next = sealed(&pair.say(&Message::Leave));
    assert_eq!(
        verdict(&mut pair, &next),
        "ok",
        "and no noise moved a window"
    );
}

#[test]
fn replayed_datagram_is_refused() {
    let mut pair = Pair::new();
    let datagram = sealed(&pair.say(&Message::Leave));
    assert_eq!(verdict(&mut pair, &datagram), "ok");
    assert_eq!(verdict(&mut pair, &datagram), "replayed");
}

fn nonce(datagram: &[u8]) -> Vec<u8> {
    let sign = datagram.len() - ENCRYPTION_OVERHEAD;
    datagram[sign..sign + 24].to_vec()
}

proptest! {
    /// Each message is the first of its sealer under the same key, so this holds even if sequence numbers repeat.
    #[test]
    fn different_frames_have_different_nonces(reported in prop::collection::vec(messages(), 2..12)) {
        let mut seen = BTreeMap::new();
        for message in reported {
            let frame = Pair::new().say(&message);
            prop_assert!(frame.len() + ENCRYPTION_OVERHEAD <= FRAME_LEN_MAX);
            let datagram = sealed(&frame);
            let before = seen.insert(nonce(&datagram), frame.clone());
            prop_assert!(before.is_none_or(|before| before == frame));
        }
    }
}

#[test]
fn nonce_depends_on_the_header() {
    let frame = Pair::new().say(&Message::Leave);
    let mut nonces = vec![nonce(&sealed(&frame))];
    for at in [6, 55, 63, SEQUENCE_AT + 7] {
        let other = signed_anew(frame.clone(), |f| f[at] ^= 1);
        nonces.push(nonce(&sealed(&other)));
    }
    nonces.sort_unstable();
    nonces.dedup();
    assert_eq!(nonces.len(), 5);
    let again = Pair::new().say(&Message::Leave);
    assert_eq!(
        sealed(&again),
        sealed(&frame),
        "the same frame is the same datagram"
    );
}
