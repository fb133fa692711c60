//! Batches: their frames, their limits, and the proof of a single trade.

use crate::support::{ALICE, BOB, clock, cluster, group, key, largest_clock, member_list};
use synod_wire::batch::{
    BATCH_BYTES_MAX, BATCH_FRAME_LEN_MAX, BATCH_LEN_MAX, Batch, BatchFrame, TradeProof,
    encoded_len, fits_datagram, is_batch,
};
use synod_wire::bytes::BadBytes;
use synod_wire::message::Kind;
use synod_wire::signed::{FrameSigner, Heading, Opener, Refused, Windows};
use synod_wire::terms::Note;
use synod_wire::trade::{Reply, Side, TradeRefusal};
use synod_wire::{ClusterId, Hash, Incarnation, Offer, Terms, Token, TradeId, Wh};

const FIRST: Incarnation = Incarnation(1);
const YES: Option<Reply> = Some(Reply::Accepted);
const NO: Option<Reply> = Some(Reply::Refused(TradeRefusal::Declined));

fn offers(count: usize) -> Vec<Offer> {
    let offer = |number| Offer {
        id: TradeId {
            proposer: ALICE,
            incarnation: FIRST,
            sequence: 7 + number,
        },
        side: Side::Sell,
        with: BOB,
        amount: Wh(1 + number),
        expires_ms: 1_000,
        first: None,
        terms: Terms::default(),
    };
    (0..count as u64).map(offer).collect()
}

fn sign(offers: &[Offer]) -> Result<BatchFrame, BadBytes> {
    FrameSigner::new(cluster(), ALICE, FIRST).sign_offers(&key(ALICE), clock(&[(1, 1, 3)]), offers)
}

fn answer(offered: &BatchFrame, replies: &[Option<Reply>]) -> Result<BatchFrame, BadBytes> {
    let (frame_signer, clock) = (
        FrameSigner::new(cluster(), BOB, FIRST),
        clock(&[(1, 1, 3), (2, 1, 1)]),
    );
    frame_signer.sign_answers(&key(BOB), clock, offered.batch(), replies.to_vec())
}

fn opener() -> Opener {
    Opener {
        cluster: cluster(),
        me: Token(3),
    }
}

fn open(frame: &[u8]) -> Result<BatchFrame, Refused> {
    opener().open_batch(frame, &member_list())
}

fn verifies(proof: &TradeProof) -> bool {
    proof.verify(cluster(), |token, _| Some(key(token).public()))
}

#[test]
fn a_list_of_64_and_its_answers_each_fit_a_datagram() {
    let offered = sign(&offers(64)).unwrap();
    let answered = answer(&offered, &[YES; 64]).unwrap();
    for (frame, kind) in [
        (offered, Kind::TradeRequest),
        (answered, Kind::TradeConfirm),
    ] {
        let (from, bytes) = (frame.from(), frame.bytes());
        assert!(is_batch(bytes) && fits_datagram(bytes));
        let datagram = group().of(from, &key(from).public()).encrypt(bytes);
        let unsealed = opener().decrypt(&datagram, &group(), &member_list(), &Windows::default());
        let opened = open(&unsealed.unwrap()).unwrap();
        assert_eq!(
            (opened.batch(), opened.tick()),
            (frame.batch(), frame.tick())
        );
        assert_eq!(opened.batch().offers(), offers(64));
        assert_eq!(Heading::read(bytes).map(|it| it.kind), Some(kind));
        assert_eq!(
            Heading::unverified_message(bytes).as_ref(),
            Some(frame.summary())
        );
        assert_eq!(
            Batch::decode(&frame.batch().encode()).as_ref(),
            Ok(frame.batch())
        );
    }
}

#[test]
fn no_altered_truncated_or_extended_frame_opens() {
    let offered = sign(&offers(3)).unwrap();
    for frame in [answer(&offered, &[YES, None, NO]).unwrap(), offered] {
        let bytes = frame.bytes();
        for place in 0..bytes.len() {
            let mut altered = bytes.to_vec();
            altered[place] ^= 1;
            assert!(open(&altered).is_err(), "byte {place}");
            assert!(open(&bytes[..place]).is_err(), "{place} bytes");
        }
        assert!(open(&[bytes, &[0]].concat()).is_err());
    }
}

#[test]
fn single_and_batch_formats_are_not_interchangeable() {
    let open_single = |frame: &[u8]| opener().open(frame, &member_list(), &mut Windows::default());
    let frame = sign(&offers(1)).unwrap();
    let mut bytes = frame.bytes().to_vec();
    assert!(matches!(open_single(&bytes), Err(Refused::Unspoken { .. })));
    bytes[7] = 0;
    assert!(matches!(
        open_single(&bytes),
        Err(Refused::Signature { .. })
    ));
    let mut single =
        FrameSigner::new(cluster(), ALICE, FIRST).sign(&key(ALICE), None, frame.summary());
    assert!(matches!(open(&single), Err(Refused::Unspoken { .. })));
    single[7] = 1;
    assert!(open(&single).is_err());
}

#[test]
fn a_member_cannot_send_the_offers_or_answers_of_another() {
    let (offered, bob) = (
        sign(&offers(1)).unwrap(),
        FrameSigner::new(cluster(), BOB, FIRST),
    );
    let stolen = bob.sign_offers(&key(BOB), clock(&[(2, 1, 1)]), &offers(1));
    let cancelled = answer(&offered, &[Some(Reply::Refused(TradeRefusal::Cancelled))]);
    for frame in [stolen, cancelled] {
        let refused = open(frame.unwrap().bytes()).unwrap_err();
        assert_eq!(refused, Refused::Signature { token: BOB });
    }
}

#[test]
fn batch_requires_valid_offers_consecutive_ids_and_one_answerer() {
    let changes: [fn(&mut Offer); 7] = [
        |offer| offer.id.sequence -= 1,
        |offer| offer.id.sequence += 1,
        |offer| offer.with = Token(3),
        |offer| offer.expires_ms += 1,
        |offer| offer.amount = Wh(0),
        |offer| offer.first = Some((FIRST, 1)),
        |offer| offer.first = Some((Incarnation(0), 0)),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut offers = offers(2);
        change(&mut offers[1]);
        assert!(sign(&offers).is_err(), "change {number}");
    }
    assert!(sign(&[]).is_err());
    let offered = sign(&offers(2)).unwrap();
    let cancelled = Some(Reply::Refused(TradeRefusal::Cancelled));
    for replies in [
        &[None, None][..],
        &[YES],
        &[YES, YES, YES],
        &[YES, cancelled],
    ] {
        assert!(answer(&offered, replies).is_err(), "{replies:?}");
    }
}

#[test]
fn the_largest_batch_fits_a_frame_and_a_larger_one_is_refused() {
    let mut largest = offers(BATCH_LEN_MAX);
    for offer in &mut largest {
        let room = BATCH_BYTES_MAX / BATCH_LEN_MAX - encoded_len(offer);
        offer.terms.note = Note::from_line(&"\"".repeat(room)).unwrap();
    }
    let offered = sign(&largest).unwrap();
    let frame_signer = FrameSigner::new(cluster(), BOB, FIRST);
    let replies = vec![YES; BATCH_LEN_MAX];
    let answered = frame_signer.sign_answers(&key(BOB), largest_clock(1), offered.batch(), replies);
    assert!(answered.unwrap().bytes().len() <= BATCH_FRAME_LEN_MAX);
    assert!(!fits_datagram(offered.bytes()));
    assert_eq!(open(offered.bytes()).unwrap().batch().offers(), largest);

    largest[0].terms.note = Note::from_line(&"x".repeat(100)).unwrap();
    assert!(sign(&largest).is_err());
    assert!(sign(&offers(BATCH_LEN_MAX + 1)).is_err());
    let long = [offered.bytes(), &[0; BATCH_FRAME_LEN_MAX]].concat();
    assert!(matches!(open(&long), Err(Refused::Length { .. })));
}

#[test]
fn an_offer_has_one_encoding() {
    let mut bytes = sign(&offers(1)).unwrap().batch().encode();
    assert_eq!(
        bytes[40..44],
        [0, 6, 0, 1],
        "the length, the side and the amount"
    );
    bytes.splice(41..44, [7, 0, 0x81, 0]);
    assert!(Batch::decode(&bytes).is_err());
}

#[test]
fn every_trade_of_a_batch_is_provable_by_itself() {
    for count in [1, 2, 3, 7, 8, 13] {
        let replies = [YES, None, NO].into_iter().cycle().take(count);
        let (offers, replies) = (offers(count), Vec::from_iter(replies));
        let answered = answer(&sign(&offers).unwrap(), &replies).unwrap();
        for (offer, reply) in offers.iter().zip(replies) {
            let proof = answered.batch().prove(offer.id).unwrap();
            assert_eq!(proof.offer, *offer);
            assert_eq!(proof.answer.as_ref().map(|(_, reply, _)| *reply), reply);
            assert!(verifies(&proof), "{} of {count}", offer.id);
            assert_eq!(TradeProof::decode(&proof.encode()), Some(proof));
        }
    }
}

#[test]
fn an_altered_proof_does_not_verify() {
    let offers = offers(5);
    let answered = answer(&sign(&offers).unwrap(), &[YES; 5]).unwrap();
    let [proof, other] = [1, 2].map(|place| answered.batch().prove(offers[place].id).unwrap());
    let changes: [fn(&mut TradeProof, &TradeProof); 9] = [
        |proof, _| proof.offer.amount.0 += 1,
        |proof, _| proof.offer.first = Some((Incarnation(0), 0)),
        |proof, _| proof.offered.size += 1,
        |proof, _| proof.offered.index -= 1,
        |proof, _| proof.offered.frame = Hash::ZERO,
        |proof, _| proof.answer.as_mut().unwrap().0 = Incarnation(2),
        |proof, _| proof.answer.as_mut().unwrap().1 = NO.unwrap(),
        |proof, _| proof.answer.as_mut().unwrap().2 = proof.offered.clone(),
        |proof, other| proof.answer.clone_from(&other.answer),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        let mut altered = proof.clone();
        change(&mut altered, &other);
        assert!(!verifies(&altered), "change {number}");
    }
    assert!(!proof.verify(ClusterId(Hash::ZERO), |token, _| Some(key(token).public())));
    assert!(!proof.verify(cluster(), |_, _| Some(key(ALICE).public())));
    assert!(!proof.verify(cluster(), |_, _| None));
}
