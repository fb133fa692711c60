//! Batches that a compromised member or leader makes. Their signatures are real, unless a test says otherwise.

use crate::batches::order;
use crate::world::{Mode, World, cluster};
use synod_ledger::{Accounts, Decision, Judgement, Settings, Settlement, Twice, WrongTrade};
use synod_wire::batch::{Batch, BatchFrame, TradeProof};
use synod_wire::signed::FrameSigner;
use synod_wire::trade::{Answer, Reply, Side, TradeRefusal};
use synod_wire::{Clock, Incarnation, Offer, Terms, Tick, Token, TradeId, Wh};

const ONE: Token = Token(1);
const TWO: Token = Token(2);
const THREE: Token = Token(3);
const YES: Option<Reply> = Some(Reply::Accepted);
const NO: Option<Reply> = Some(Reply::Refused(TradeRefusal::Declined));
const EXPIRES_MS: u64 = 1_030_000;
const NOW_MS: u64 = 1_000_000;

fn world(mode: Mode) -> World {
    let mut world = World::in_mode(mode, 3, 1, Settings::default());
    world.forged = true;
    world
}

/// Node 1 sells these amounts to node 2.
fn offers(first: u64, amounts: &[u64]) -> Vec<Offer> {
    let offer = |(sequence, wh): (u64, &u64)| Offer {
        id: TradeId {
            proposer: ONE,
            incarnation: Incarnation(1),
            sequence,
        },
        side: Side::Sell,
        with: TWO,
        amount: Wh(*wh),
        expires_ms: EXPIRES_MS,
        first: None,
        terms: Terms::default(),
    };
    (first..).zip(amounts).map(offer).collect()
}

impl World {
    fn frame_signer(&self, from: Token, sequence: u64) -> (FrameSigner, Clock) {
        let (incarnation, mut clock) = (self.nodes[&from].incarnation, Clock::default());
        let tick = Tick {
            incarnation,
            sequence,
        };
        clock.set(from, tick);
        (FrameSigner::new(cluster(), from, incarnation), clock)
    }

    fn offered(&self, from: Token, sequence: u64, offers: &[Offer]) -> BatchFrame {
        let (frame_signer, clock) = self.frame_signer(from, sequence);
        (frame_signer.sign_offers(&self.nodes[&from].key, clock, offers)).unwrap()
    }

    fn answered(
        &self,
        from: Token,
        sequence: u64,
        batch: &Batch,
        replies: &[Option<Reply>],
    ) -> BatchFrame {
        let (frame_signer, clock) = self.frame_signer(from, sequence);
        (frame_signer.sign_answers(&self.nodes[&from].key, clock, batch, replies.to_vec())).unwrap()
    }

    /// Signed by both parties.
    fn agreed(&self, offers: &[Offer]) -> Batch {
        let offered = self.offered(ONE, 1, offers);
        let answered = self.answered(TWO, 1, offered.batch(), &vec![YES; offers.len()]);
        answered.batch().clone()
    }

    fn accounts(&self) -> Accounts {
        self.nodes[&THREE].accounts.clone()
    }

    /// The proofs that node 3 has against this member. Each must verify by itself.
    fn proofs_against(&self, token: Token, twice: Twice) -> [TradeProof; 2] {
        let ledger = self.nodes[&THREE].ledger.as_ref().unwrap();
        let (_, found) = ledger
            .contradictions()
            .find(|(it, _)| *it == token)
            .unwrap();
        assert_eq!(found.what, twice);
        found.statements.each_ref().map(|bytes| {
            let proof = TradeProof::decode(bytes).unwrap();
            assert!(proof.verify(cluster(), |it, _| Some(self.nodes[&it].key.public())));
            proof
        })
    }
}

/// The entry must be refused for this reason, and change nothing.
fn assert_refused(world: &World, entry: &[Batch], why: WrongTrade) {
    let mut accounts = world.accounts();
    assert_eq!(accounts.settle_batches(9, NOW_MS, entry), Err(why));
    assert_eq!(accounts, world.accounts());
}

#[test]
fn no_altered_byte_of_an_entry_moves_credits() {
    let world = world(Mode::Batches);
    let bytes = world.agreed(&offers(1, &[10, 20, 30])).encode();
    for (place, bit) in (0..bytes.len()).flat_map(|place| [(place, 1), (place, 0x40)]) {
        let mut altered = bytes.clone();
        altered[place] ^= bit;
        if let Ok(batch) = Batch::decode(&altered) {
            let mut accounts = world.accounts();
            let _ = accounts.settle_batches(9, NOW_MS, &[batch]);
            assert_eq!(accounts, world.accounts(), "byte {place}");
        }
    }
    let mut accounts = world.accounts();
    let genuine = [Batch::decode(&bytes).unwrap()];
    assert_eq!(accounts.settle_batches(9, NOW_MS, &genuine), Ok(()));
    assert_eq!(accounts.balance(ONE), Some(Wh(99_940)));
}

#[test]
fn signatures_do_not_carry_over_to_a_reordered_truncated_or_other_batch() {
    let world = world(Mode::Batches);
    let genuine = world.agreed(&offers(1, &[10, 20, 30]));
    let (whole, unanswered) = (genuine.encode(), genuine.without_answers().encode());
    let signature = |end: usize| end - 96..end;
    for other in [
        &[20, 10, 30][..],
        &[10, 20],
        &[10, 20, 30, 40],
        &[10, 20, 31],
    ] {
        let other = world.agreed(&offers(1, other));
        let offers_end = other.without_answers().encode().len() - 1;
        let mut bytes = other.encode();
        bytes[signature(offers_end)].copy_from_slice(&whole[signature(unanswered.len() - 1)]);
        assert_refused(
            &world,
            &[Batch::decode(&bytes).unwrap()],
            WrongTrade::OfferSignature,
        );
        let mut bytes = other.encode();
        let end = bytes.len();
        bytes[signature(end)].copy_from_slice(&whole[signature(whole.len())]);
        assert_refused(
            &world,
            &[Batch::decode(&bytes).unwrap()],
            WrongTrade::AnswerSignature,
        );
    }
}

#[test]
fn one_invalid_batch_voids_its_entry() {
    let world = world(Mode::Batches);
    let (good, offered) = (world.agreed(&offers(1, &[10])), offers(2, &[10, 20]));
    let by_leader = world.offered(THREE, 1, &offered);
    let invented = world.answered(TWO, 2, by_leader.batch(), &[YES, YES]);
    let unanswered = world.offered(ONE, 2, &offered).batch().clone();
    let yes_of_leader = world.answered(THREE, 1, &unanswered, &[YES, YES]);
    let cancelled = Some(Reply::Refused(TradeRefusal::Cancelled));
    let cancelled_by_other = world.answered(TWO, 2, &unanswered, &[None, cancelled]);
    let mut endless = offered;
    endless.iter_mut().for_each(|it| it.expires_ms = u64::MAX);
    for (bad, why) in [
        (invented.batch(), WrongTrade::OfferSignature),
        (yes_of_leader.batch(), WrongTrade::AnswerSignature),
        (cancelled_by_other.batch(), WrongTrade::AnswerSignature),
        (&unanswered, WrongTrade::Unanswered),
        (&world.agreed(&endless), WrongTrade::Offer),
    ] {
        assert_refused(&world, &[good.clone(), bad.clone()], why);
    }
}

#[test]
fn an_id_is_decided_once_across_batches_entries_and_formats() {
    let world = world(Mode::Batches);
    let (mut accounts, all) = (world.accounts(), offers(1, &[1, 10, 100, 1_000]));
    let single = |offer: Offer| {
        let (one, two) = (&world.nodes[&ONE].key, &world.nodes[&TWO].key);
        let answer = Answer::sign(cluster(), two, &offer, Incarnation(1), Reply::Accepted);
        Settlement {
            offer,
            offered: offer.sign(cluster(), one),
            answer: Some(answer),
        }
    };
    accounts.settle(5, NOW_MS, &single(all[0]));
    let (front, back) = (world.agreed(&all[..3]), world.agreed(&all[1..]));
    let entry = [front.clone(), back, front.clone()];
    assert_eq!(accounts.settle_batches(6, NOW_MS, &entry), Ok(()));
    assert_eq!(accounts.settle_batches(7, NOW_MS, &entry), Ok(()));
    let expiry = [front.without_answers()];
    assert_eq!(accounts.settle_batches(8, EXPIRES_MS + 1, &expiry), Ok(()));
    let repeated = accounts.settle(9, NOW_MS, &single(all[2]));
    assert_eq!(repeated, Judgement::Decided(Decision::Settled));
    assert_eq!(accounts.trades_total(), 4);
    assert_eq!(accounts.balance(ONE), Some(Wh(100_000 - 1_111)));
}

#[test]
fn the_signatures_of_a_batch_of_one_do_not_settle_a_single_trade() {
    let world = world(Mode::Batches);
    let (offer, key) = (offers(1, &[10])[0], &world.nodes[&ONE].key);
    let batch = world.agreed(&[offer]);
    let mut single = Settlement {
        offer,
        offered: batch.offer_signature(cluster()).1,
        answer: Some(Answer {
            incarnation: Incarnation(1),
            reply: Reply::Accepted,
            signature: batch.answer_signature(cluster()).unwrap().1,
        }),
    };
    let judged = world.accounts().judge(NOW_MS, &single);
    assert_eq!(judged, Judgement::Wrong(WrongTrade::OfferSignature));
    single.offered = offer.sign(cluster(), key);
    let judged = world.accounts().judge(NOW_MS, &single);
    assert_eq!(judged, Judgement::Wrong(WrongTrade::AnswerSignature));
    let mut bytes = batch.without_answers().encode();
    let end = bytes.len() - 1;
    bytes[end - 64..end].copy_from_slice(&single.offered.0);
    let batch = Batch::decode(&bytes).unwrap();
    assert_refused(&world, &[batch], WrongTrade::OfferSignature);
}

#[test]
fn a_late_batch_expires_and_one_of_an_ended_session_is_void() {
    let mut world = world(Mode::Batches);
    let entry = [world.agreed(&offers(1, &[10, 20]))];
    let mut accounts = world.accounts();
    assert_eq!(accounts.settle_batches(9, EXPIRES_MS + 1, &entry), Ok(()));
    let decisions = accounts.trades().iter().map(|record| record.decision);
    assert!(decisions.eq([Decision::Expired; 2]));
    world.kill(TWO);
    world.start(TWO);
    world.catch_up(THREE);
    let mut accounts = world.accounts();
    assert_eq!(accounts.settle_batches(9, NOW_MS, &entry), Ok(()));
    assert_eq!(accounts.trades_total(), 0);
}

#[test]
fn two_offers_with_one_id_in_different_messages_are_proven() {
    let mut world = world(Mode::Batches);
    let first = world.offered(ONE, 1, &offers(1, &[10, 20, 30]));
    let second = world.offered(ONE, 2, &offers(2, &[20, 31, 40]));
    [first, second]
        .iter()
        .for_each(|it| world.receive(THREE, it));
    let [one, other] = world.proofs_against(ONE, Twice::Offers);
    assert_eq!(one.offer.id, other.offer.id);
    assert_eq!((one.offer.amount, other.offer.amount), (Wh(30), Wh(31)));
    assert_eq!(world.nodes[&THREE].ledger.as_ref().unwrap().open_count(), 3);
}

#[test]
fn a_changed_answer_is_proven_and_a_repeated_one_is_not() {
    let mut world = world(Mode::Batches);
    let offered = world.offered(ONE, 1, &offers(1, &[10, 20, 30]));
    let replies = [[None, YES, None], [YES, YES, None], [None, NO, YES]];
    for (sequence, replies) in (1..).zip(replies) {
        assert_eq!(world.lines_with("refuses"), 0);
        let frame = world.answered(TWO, sequence, offered.batch(), &replies);
        world.receive(THREE, &frame);
    }
    let proofs = world.proofs_against(TWO, Twice::Answers);
    let replies = proofs.map(|proof| proof.answer.map(|(_, reply, _)| reply));
    assert_eq!(replies, [YES, NO]);
}

#[test]
fn an_answer_to_offers_that_their_proposer_never_signed_is_refused() {
    let mut world = world(Mode::Batches);
    let invented = world.offered(TWO, 1, &offers(1, &[50_000]));
    let frame = world.answered(TWO, 1, invented.batch(), &[YES]);
    world.receive(THREE, &frame);
    assert_eq!(
        world.lines_with("3: refuses 2: an offer that its proposer did not sign"),
        1
    );
    assert!(world.rest().is_empty());
}

#[test]
fn a_batch_at_level_1_is_neither_delivered_nor_answered() {
    let mut world = world(Mode::BatchesLater);
    let frame = world.offered(ONE, 1, &offers(1, &[10, 20]));
    [TWO, THREE]
        .into_iter()
        .for_each(|to| world.receive(to, &frame));
    world.ask_all(TWO, &[order(Side::Sell, THREE, 1)]);
    world.advance(2_000);
    assert_eq!(world.lines_with("hears 1-"), 0);
    assert!(world.batches.is_empty(), "no honest node sent a batch");
    assert_eq!(world.accounts().trades_total(), 1);
}

#[test]
fn the_batches_of_one_member_take_bounded_memory() {
    let mut world = world(Mode::Batches);
    let frame = |world: &World, sequence: u64| {
        world.offered(ONE, sequence, &offers(sequence * 256, &[1; 256]))
    };
    for sequence in (1..=33).chain(35..235) {
        let frame = frame(&world, sequence);
        world.receive(THREE, &frame);
    }
    let ledger = world.nodes[&THREE].ledger.as_ref().unwrap();
    assert_eq!(ledger.open_count(), 8_192);
    assert_eq!(ledger.stats().refused["too many open trades"], 1);
    let held_bytes = ledger.buffered() * frame(&world, 1).batch().size_bytes();
    assert!((15 << 20..=16 << 20).contains(&held_bytes), "{held_bytes}");
}
