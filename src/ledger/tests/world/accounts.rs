//! Each outcome of a settlement, the conservation of credits, and overflow.

use proptest::prelude::*;
use synod_ledger::{
    Accounts, Decision, Judgement, Session, Settlement, TradeRecord, Window, WrongTrade,
};
use synod_wire::terms::OrderKey;
use synod_wire::trade::{Answer, Reply, Side, Signature, TradeRefusal};
use synod_wire::{ClusterId, Hash, Incarnation, Offer, SessionKey, Terms, Token, TradeId, Wh};

const NOW: u64 = 1_000;

fn cluster() -> ClusterId {
    ClusterId(Hash([5; 32]))
}

fn key(token: u64, incarnation: u64) -> SessionKey {
    let mut secret = [1; 32];
    secret[0] = u8::try_from(token).unwrap();
    secret[1] = u8::try_from(incarnation).unwrap();
    SessionKey::from_bytes(&secret).unwrap()
}

fn session(token: u64, incarnation: u64) -> (Token, Session) {
    let session = Session {
        incarnation: Incarnation(incarnation),
        key: key(token, incarnation).public(),
    };
    (Token(token), session)
}

/// 1, 2 and 3, in their second incarnation; 4 has left.
fn accounts(credit: u64) -> Accounts {
    let mut accounts = Accounts::default();
    accounts.genesis(cluster(), Wh(credit));
    assert!(accounts.members((1..=4).map(|t| session(t, 1))));
    assert!(accounts.members((1..=3).map(|t| session(t, 2))));
    accounts
}

fn offer(side: Side, with: u64, amount: u64) -> Offer {
    Offer {
        id: TradeId {
            proposer: Token(1),
            incarnation: Incarnation(2),
            sequence: 1,
        },
        side,
        with: Token(with),
        amount: Wh(amount),
        expires_ms: NOW,
        first: None,
        terms: synod_wire::Terms::default(),
    }
}

fn signed(offer: Offer, reply: Option<Reply>) -> Settlement {
    let mine = key(1, offer.id.incarnation.0);
    let incarnation = Incarnation(2);
    let theirs = key(u8::try_from(offer.with.0).unwrap().into(), 2);
    Settlement {
        offered: offer.sign(cluster(), &mine),
        answer: reply.map(|r| Answer::sign(cluster(), &theirs, &offer, incarnation, r)),
        offer,
    }
}

fn sale(amount: u64) -> Settlement {
    signed(offer(Side::Sell, 2, amount), Some(Reply::Accepted))
}

fn answered_by(token: u64, incarnation: u64) -> Settlement {
    let mut s = sale(10);
    let key = key(token, incarnation);
    let incarnation = Incarnation(incarnation);
    s.answer = Some(Answer::sign(
        cluster(),
        &key,
        &s.offer,
        incarnation,
        Reply::Accepted,
    ));
    s
}

fn of_incarnation(incarnation: u64) -> Settlement {
    let mut offer = offer(Side::Sell, 2, 10);
    offer.id.incarnation = Incarnation(incarnation);
    signed(offer, Some(Reply::Accepted))
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of rows")]
fn each_kind_of_settlement_gets_its_outcome_when_applied() {
    let decided = Judgement::Decided;
    let wrong = Judgement::Wrong;
    let short = Reply::Refused(TradeRefusal::InsufficientCredits);
    let unsigned = |mut s: Settlement| {
        s.offered = Signature([9; 64]);
        s
    };
    let altered = |mut s: Settlement| {
        s.offer.amount = Wh(11);
        s
    };
    let reply_altered = |mut s: Settlement| {
        s.answer.as_mut().unwrap().reply = Reply::Accepted;
        s
    };
    let to = |with, reply| signed(offer(Side::Sell, with, 10), reply);
    let yes = Some(Reply::Accepted);
    let mut of_one_who_left = sale(10);
    of_one_who_left.offer.id.proposer = Token(4);
    let rows: Vec<(&str, u64, Settlement, Judgement)> = vec![
        ("a sale", NOW, sale(10), decided(Decision::Settled)),
        (
            "all that there is",
            NOW,
            sale(100),
            decided(Decision::Settled),
        ),
        (
            "one too much",
            NOW,
            sale(101),
            decided(Decision::Refused(TradeRefusal::InsufficientCredits)),
        ),
        (
            "a purchase",
            NOW,
            signed(offer(Side::Buy, 2, 10), yes),
            decided(Decision::Settled),
        ),
        (
            "refused",
            NOW,
            signed(offer(Side::Buy, 2, 10), Some(short)),
            decided(Decision::Refused(TradeRefusal::InsufficientCredits)),
        ),
        ("too late", NOW + 1, sale(10), decided(Decision::Expired)),
        (
            "refused too late",
            NOW + 1,
            signed(offer(Side::Buy, 2, 10), Some(short)),
            decided(Decision::Expired),
        ),
        (
            "nobody answered",
            NOW + 1,
            to(2, None),
            decided(Decision::Expired),
        ),
        (
            "nobody answered yet",
            NOW,
            to(2, None),
            wrong(WrongTrade::Unanswered),
        ),
        (
            "the other side left",
            NOW + 1,
            to(4, None),
            decided(Decision::Expired),
        ),
        (
            "the other side left, not expired",
            NOW,
            to(4, None),
            Judgement::Void,
        ),
        (
            "the other side agreed and left",
            NOW,
            to(4, yes),
            Judgement::Void,
        ),
        ("the proposer left", NOW, of_one_who_left, Judgement::Void),
        (
            "never a member",
            NOW + 1,
            to(9, None),
            wrong(WrongTrade::Party),
        ),
        ("with oneself", NOW, to(1, yes), wrong(WrongTrade::Offer)),
        ("of nothing", NOW, sale(0), wrong(WrongTrade::Offer)),
        ("an ended proposer", NOW, of_incarnation(1), Judgement::Void),
        (
            "an ended proposer, expired",
            NOW + 1,
            of_incarnation(1),
            Judgement::Void,
        ),
        (
            "a coming proposer",
            NOW,
            of_incarnation(3),
            wrong(WrongTrade::Party),
        ),
        ("an ended answer", NOW, answered_by(2, 1), Judgement::Void),
        (
            "a coming answer",
            NOW,
            answered_by(2, 3),
            wrong(WrongTrade::Party),
        ),
        (
            "another's answer",
            NOW,
            answered_by(3, 2),
            wrong(WrongTrade::AnswerSignature),
        ),
        (
            "not the proposer",
            NOW,
            unsigned(sale(10)),
            wrong(WrongTrade::OfferSignature),
        ),
        (
            "another amount",
            NOW,
            altered(sale(10)),
            wrong(WrongTrade::OfferSignature),
        ),
        (
            "another reply",
            NOW,
            reply_altered(signed(offer(Side::Buy, 2, 10), Some(short))),
            wrong(WrongTrade::AnswerSignature),
        ),
    ];
    for (name, time, settlement, expected) in rows {
        let mut accounts = accounts(100);
        assert_eq!(
            accounts.judge(time, &settlement),
            expected,
            "{name}: judged"
        );
        let before = accounts.clone();
        assert_eq!(
            accounts.settle(7, time, &settlement),
            expected,
            "{name}: applied"
        );
        let decided = matches!(expected, Judgement::Decided(_));
        assert_eq!(
            accounts.trades().len(),
            usize::from(decided),
            "{name}: recorded"
        );
        assert_eq!(
            accounts == before,
            !decided,
            "{name}: only a decision changes anything"
        );
        let moved = expected == Judgement::Decided(Decision::Settled);
        let same = accounts.balances().eq(before.balances());
        assert_eq!(same, !moved, "{name}: only a settled trade moves credits");
        // A second entry with the same id is a no-op, whatever it contains.
        let once = accounts.clone();
        if decided {
            assert_eq!(accounts.settle(8, 0, &sale(1)), expected, "{name}: again");
            assert_eq!(accounts, once, "{name}: again");
        }
    }
}

#[test]
fn before_genesis_nothing_is_decided() {
    let mut accounts = Accounts::default();
    let judged = accounts.settle(1, NOW, &sale(10));
    assert_eq!(judged, Judgement::Wrong(WrongTrade::Party));
}

#[test]
fn a_payee_whose_balance_would_not_fit_gets_nothing() {
    // Even if one member gets the whole supply, nothing overflows, because the sum fits.
    let mut accounts = Accounts::default();
    accounts.genesis(cluster(), Wh(u64::MAX / 2));
    assert!(accounts.members((1..=2).map(|t| session(t, 2))));
    assert_eq!(
        accounts.settle(1, NOW, &sale(u64::MAX / 2)),
        Judgement::Decided(Decision::Settled)
    );
    assert_eq!(accounts.balance(Token(2)), Some(Wh(u64::MAX - 1)));
    assert_eq!(accounts.balance(Token(1)), Some(Wh(0)));
    // A third member's credit would overflow, so it gets none, and the call reports that.
    assert!(!accounts.members((1..=3).map(|t| session(t, 2))));
    assert_eq!(accounts.balance(Token(3)), None);
    assert_eq!(accounts.issued(), Wh(u64::MAX - 1));
}

#[test]
fn credits_belong_to_the_token_whatever_its_incarnation() {
    let mut accounts = accounts(100);
    assert_eq!(
        accounts.settle(1, NOW, &sale(30)),
        Judgement::Decided(Decision::Settled)
    );
    assert!(accounts.members((1..=4).map(|t| session(t, 3))));
    let balances: Vec<u64> = accounts.balances().map(|(_, wh)| wh.0).collect();
    assert_eq!(balances, [70, 130, 100, 100]);
    assert_eq!(accounts.issued(), Wh(400));
}

#[test]
fn only_the_first_close_counts() {
    let mut accounts = accounts(100);
    accounts.close(Token(1), Incarnation(2), 5);
    accounts.close(Token(1), Incarnation(2), 9);
    assert_eq!(accounts.closed(Token(1), Incarnation(2)), Some(5));
    assert_eq!(accounts.closed(Token(1), Incarnation(1)), None);
}

/// A stale disk restores a request, and its node offers it under another id.
#[test]
fn a_request_is_decided_once_under_any_id() {
    let mut accounts = accounts(100);
    let first = offer(Side::Sell, 2, 30);
    let accepted = Some(Reply::Accepted);
    let settled = accounts.settle(1, NOW, &signed(first, accepted));
    assert_eq!(settled, Judgement::Decided(Decision::Settled));
    let member_list = [session(1, 3), session(2, 2), session(3, 2)];
    assert!(accounts.members(member_list.into_iter()));
    let id = TradeId {
        incarnation: Incarnation(3),
        ..first.id
    };
    let again = Offer {
        id,
        first: Some((Incarnation(2), 1)),
        ..first
    };
    let refused = Decision::Refused(TradeRefusal::Again);
    let judged = accounts.settle(2, NOW, &signed(again, accepted));
    assert_eq!(judged, Judgement::Decided(refused));
    assert_eq!(accounts.balance(Token(2)), Some(Wh(130)));
    assert_eq!(accounts.ending(&again).map(|r| r.decision), Some(refused));
    let later = Offer {
        id: TradeId { sequence: 2, ..id },
        first: Some((Incarnation(3), 9)),
        ..first
    };
    let wrong = Judgement::Wrong(WrongTrade::Offer);
    assert_eq!(accounts.settle(3, NOW, &signed(later, accepted)), wrong);
}

/// A client retries a request after its node has forgotten it.
#[test]
fn an_idempotency_key_is_decided_once() {
    let mut accounts = accounts(100);
    let name = |text| Terms {
        name: Some(OrderKey::of(text)),
        ..Terms::default()
    };
    let offer = |sequence, text| {
        let mut offer = offer(Side::Sell, 2, 10);
        (offer.id.sequence, offer.terms) = (sequence, name(text));
        offer
    };
    let settled = Judgement::Decided(Decision::Settled);
    let again = Judgement::Decided(Decision::Refused(TradeRefusal::Again));
    for (sequence, text, judged) in [(1, "a", settled), (2, "a", again), (3, "b", settled)] {
        let trade = signed(offer(sequence, text), Some(Reply::Accepted));
        assert_eq!(accounts.settle(sequence, NOW, &trade), judged, "{sequence}");
    }
    assert_eq!(accounts.balance(Token(1)), Some(Wh(80)));
    let ended = accounts.ending(&offer(9, "a")).map(|record| record.index);
    assert_eq!(ended, Some(1));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, failure_persistence: None, ..ProptestConfig::default() })]

    /// `Accounts` asserts the sum after every entry. This test also compares the balances with a model.
    #[test]
    fn random_trades_keep_the_sum(trades in prop::collection::vec((1u64..=3, 1u64..=3, 0u64..200, any::<bool>(), any::<bool>()), 1..12)) {
        let mut accounts = accounts(100);
        let mut own = [100u64; 3];
        for (place, (from, to, amount, buy, late)) in trades.into_iter().enumerate() {
            let offer = Offer {
                id: TradeId { proposer: Token(from), incarnation: Incarnation(2), sequence: place as u64 + 1 },
                side: if buy { Side::Buy } else { Side::Sell },
                with: Token(to),
                amount: Wh(amount),
                expires_ms: NOW,
                first: None,
 terms: synod_wire::Terms::default(),
            };
            let settlement = Settlement {
                offered: offer.sign(cluster(), &key(from, 2)),
                answer: Some(Answer::sign(cluster(), &key(to, 2), &offer, Incarnation(2), Reply::Accepted)),
                offer,
            };
            accounts.settle(place as u64, NOW + u64::from(late), &settlement);
            let (payer, payee) = if buy { (to, from) } else { (from, to) };
            let (payer, payee) = (payer as usize - 1, payee as usize - 1);
            if from != to && amount > 0 && !late && own[payer] >= amount {
                own[payer] -= amount;
                own[payee] += amount;
            }
            let balances: Vec<u64> = accounts.balances().map(|(_, wh)| wh.0).collect();
            prop_assert_eq!(&balances[..3], &own[..]);
            prop_assert_eq!(balances.iter().sum::<u64>(), 400);
        }
    }
}

/// Accounts that archive, and their archive.
struct Archiving(Accounts, Vec<TradeRecord>);

impl Archiving {
    fn of(mut accounts: Accounts, recent: usize) -> Self {
        accounts.start_archiving(Window::new(3.try_into().unwrap(), recent));
        let mut archiving = Self(accounts, Vec::new());
        archiving.archive();
        archiving
    }

    fn archive(&mut self) {
        self.0.archive(|number, block| {
            assert_eq!(number * 3, self.1.len() as u64);
            self.1.extend(block);
        });
    }

    fn settle(&mut self, index: u64, time_ms: u64, settlement: &Settlement) -> Judgement {
        let judgement = self.0.settle(index, time_ms, settlement);
        self.archive();
        judgement
    }

    fn history(&self) -> Vec<TradeRecord> {
        let first = usize::try_from(self.0.first_position()).unwrap();
        [&self.1[..first], self.0.trades()].concat()
    }
}

fn numbered(sequence: u64, side: Side, amount: u64, reply: Option<Reply>) -> Settlement {
    let mut offer = offer(side, 2, amount);
    offer.id.sequence = sequence;
    offer.terms.name = sequence
        .is_multiple_of(2)
        .then(|| OrderKey::of(&sequence.to_string()));
    signed(offer, reply)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// The settlements repeat ids, with other content too.
    #[test]
    fn archiving_changes_no_decision_and_no_position(
        steps in prop::collection::vec((1..40_u64, any::<bool>(), 1..80_u64, 0..4_u8), 1..80),
        (raised_at, recent) in (0..30_usize, 0..5_usize),
    ) {
        let (mut whole, mut windowed) = (accounts(100), None);
        for (step, (sequence, sells, amount, kind)) in steps.into_iter().enumerate() {
            if step == raised_at {
                windowed = Some(Archiving::of(whole.clone(), recent));
            }
            let side = if sells { Side::Sell } else { Side::Buy };
            let reply = (kind > 0).then_some(Reply::Accepted);
            let settlement = numbered(sequence, side, amount, reply);
            let (id, index, time_ms) = (settlement.offer.id, step as u64, NOW + step as u64 / 60);
            let is_repeat = whole.is_decided(&id);
            let expected = whole.settle(index, time_ms, &settlement);
            let Some(windowed) = &mut windowed else { continue };
            let is_archived = is_repeat && windowed.0.decision(&id).is_none();
            let expected = if is_archived { Judgement::Void } else { expected };
            prop_assert_eq!(windowed.settle(index, time_ms, &settlement), expected);
            prop_assert_eq!(windowed.0.is_decided(&id), whole.is_decided(&id));
            prop_assert_eq!(windowed.history(), whole.trades());
            prop_assert!(windowed.0.balances().eq(whole.balances()));
            prop_assert!(windowed.0.trades().len() < recent + 3);
        }
    }
}

#[test]
fn a_settlement_that_is_repeated_long_afterwards_adds_no_record() {
    let mut accounts = Archiving::of(accounts(100), 0);
    let (old, day_ms) = (
        numbered(1, Side::Sell, 10, Some(Reply::Accepted)),
        86_400_000,
    );
    accounts.settle(1, NOW, &old);
    for day in 1..=9 {
        let expired = numbered(day * 5_000, Side::Sell, 1, None);
        let judgement = accounts.settle(day + 1, day * day_ms, &expired);
        assert_eq!(judgement, Judgement::Decided(Decision::Expired));
    }
    assert_eq!(accounts.settle(11, 9 * day_ms, &old), Judgement::Void);
    assert!(accounts.0.size_bytes() < 1_000);
    assert!(accounts.0.has_spoken(Token(1), Incarnation(2)));
    // Nor after its proposer has left and come back, or restarted.
    for members in [
        vec![session(2, 2)],
        vec![session(1, 2), session(2, 2)],
        vec![session(1, 3), session(2, 2)],
    ] {
        assert!(accounts.0.members(members.into_iter()));
        assert_eq!(accounts.settle(12, 9 * day_ms, &old), Judgement::Void);
    }
    assert_eq!(accounts.0.trades_total(), 10);
}

#[test]
fn closings_of_replaced_incarnations_are_dropped_only_when_archiving() {
    let mut whole = accounts(100);
    (1..=2).for_each(|token| whole.close(Token(token), Incarnation(2), 7));
    let mut windowed = Archiving::of(whole.clone(), 0).0;
    for (accounts, expected) in [(&mut whole, Some(7)), (&mut windowed, None)] {
        assert!(accounts.members([session(1, 3), session(2, 2)].into_iter()));
        assert_eq!(accounts.closed(Token(1), Incarnation(2)), expected);
        assert_eq!(accounts.closed(Token(2), Incarnation(2)), Some(7));
    }
}
