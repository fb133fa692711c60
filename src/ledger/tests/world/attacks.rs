//! Attacks by a compromised member whose frames all verify. Token 3 is compromised, and 1 and 2 are honest. The tests
//! deliver every event themselves.

use std::sync::Arc;
use synod_ledger::*;
use synod_wire::message::*;
use synod_wire::signed::{FrameSigner, Opener, Sessions, Windows};
use synod_wire::trade::Side;
use synod_wire::*;

const EPOCH_MS: u64 = 1_000_000;
const SOON: u64 = EPOCH_MS + 30_000;

fn cluster() -> ClusterId {
    ClusterId(Hash([7; 32]))
}

fn key(token: u64) -> Arc<SessionKey> {
    let mut secret = [1; 32];
    secret[0] = token as u8;
    Arc::new(SessionKey::from_bytes(&secret).unwrap())
}

struct All;

impl Sessions for All {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        Some((Incarnation(1), key(token.0).public()))
    }
}

fn machine(me: u64) -> Ledger {
    let identity = Identity {
        token: Token(me),
        incarnation: Incarnation(1),
        cluster: cluster(),
        session: key(me),
    };
    Ledger::new(Settings::default(), identity)
}

/// A ledger and its accounts.
struct Node {
    me: u64,
    ledger: Ledger,
    accounts: Accounts,
    leader: u64,
}

impl Node {
    fn new(me: u64, leader: u64) -> Self {
        let mut accounts = Accounts::default();
        accounts.genesis(cluster(), Wh(100_000));
        let listed = |token| {
            let (incarnation, key) = (Incarnation(1), key(token).public());
            (Token(token), Session { incarnation, key })
        };
        accounts.members((1..=3).map(listed));
        let mut node = Self {
            me,
            ledger: machine(me),
            accounts,
            leader,
        };
        node.tick(0);
        node
    }

    fn tell(&mut self, now: u64, event: Event) -> Vec<Effect> {
        self.ledger.handle(now, &self.accounts, event);
        std::iter::from_fn(|| self.ledger.poll()).collect()
    }

    fn tick(&mut self, now: u64) -> Vec<Effect> {
        let facts = Facts {
            wall_ms: EPOCH_MS + now,
            log_time_ms: EPOCH_MS + now,
            leader: Some(Token(self.leader)),
            is_leading: self.leader == self.me,
            may_speak: true,
            rng: now * 7 + 3,
        };
        self.tell(now, Event::Tick(facts))
    }

    fn hear(&mut self, now: u64, frame: &[u8]) -> Vec<Effect> {
        let (me, bytes) = (Token(self.me), frame.to_vec());
        let opener = Opener {
            cluster: cluster(),
            me,
        };
        let message = opener.open(frame, &All, &mut Windows::default()).unwrap();
        self.tell(now, Event::Frame { message, bytes })
    }

    fn sell(&mut self, now: u64, with: u64) -> Vec<Effect> {
        let order = Order {
            side: Side::Sell,
            with: Token(with),
            amount: Wh(1),
            terms: synod_wire::Terms::default(),
        };
        self.tell(now, Event::Order { ticket: 1, order })
    }

    fn at(&self, token: u64) -> u64 {
        self.ledger.clock().tick(Token(token)).sequence
    }

    fn refused(&self, label: &str) -> u64 {
        let stats = self.ledger.stats();
        stats.refused.get(label).copied().unwrap_or_default()
    }
}

fn clock(entries: &[(u64, u64, u64)]) -> Clock {
    let mut clock = Clock::default();
    for (token, incarnation, sequence) in entries {
        let (incarnation, sequence) = (Incarnation(*incarnation), *sequence);
        let tick = Tick {
            incarnation,
            sequence,
        };
        assert!(clock.set(Token(*token), tick));
    }
    clock
}

/// Node 3's offer to buy, which depends on the messages in `after`.
fn request(
    sequence: u64,
    with: u64,
    amount: u64,
    expires_ms: u64,
    after: &[(u64, u64, u64)],
) -> Vec<u8> {
    let offer = Offer {
        id: TradeId {
            proposer: Token(3),
            incarnation: Incarnation(1),
            sequence,
        },
        side: Side::Buy,
        with: Token(with),
        amount: Wh(amount),
        expires_ms,
        first: None,
        terms: synod_wire::Terms::default(),
    };
    let entries = [after, &[(3, 1, sequence)]].concat();
    let message = Message::TradeRequest(TradeRequest {
        clock: clock(&entries),
        signature: offer.sign(cluster(), &key(3)),
        offer,
    });
    FrameSigner::new(cluster(), Token(3), Incarnation(1)).sign(&key(3), None, &message)
}

fn sent(effects: &[Effect]) -> Vec<Vec<u8>> {
    let frame = |effect: &Effect| match effect {
        Effect::Spread { frame, .. } => Some(frame.clone()),
        _ => None,
    };
    effects.iter().filter_map(frame).collect()
}

fn offered(effects: &[Effect]) -> Offer {
    let mut offers = effects.iter().filter_map(|effect| match effect {
        Effect::Notification(Notification::Offered { offer, .. }) => Some(*offer),
        _ => None,
    });
    offers.next().unwrap()
}

fn asks(effects: &[Effect]) -> usize {
    let ask = |effect: &&Effect| matches!(effect, Effect::Ask { .. });
    effects.iter().filter(ask).count()
}

/// Node 2 answers leader 1's requests until a session is closed. Returns the member that is closed first.
fn first_closed(lead: &mut Node, honest: &mut Node, until: u64) -> Option<Token> {
    for now in (160..until).step_by(20) {
        let mut effects = lead.tick(now);
        for frame in sent(&honest.tick(now)) {
            effects.extend(lead.hear(now, &frame));
        }
        for effect in effects {
            match effect {
                Effect::Ask { to, range } if to == Token(2) => {
                    let question = Message::CausalAsk(range);
                    let mut frame_signer = FrameSigner::new(cluster(), Token(1), Incarnation(1));
                    let frame = frame_signer.sign(&key(1), Some(to), &question);
                    for effect in honest.hear(now, &frame) {
                        if let Effect::Relay { frames, .. } = effect {
                            frames.iter().for_each(|f| drop(lead.hear(now, f)));
                        }
                    }
                }
                Effect::Close {
                    token,
                    incarnation,
                    last,
                } => {
                    for node in [&mut *lead, honest] {
                        node.accounts.close(token, incarnation, last);
                    }
                    return Some(token);
                }
                _ => {}
            }
        }
    }
    None
}

/// Node 3 sends node 2 and the leader different messages with one number, and with this clock.
fn equivocated(after: &[(u64, u64, u64)]) {
    let (mut lead, mut honest) = (Node::new(1, 1), Node::new(2, 1));
    let answer = sent(&honest.hear(10, &request(1, 2, 1_000, SOON, &[])));
    assert_eq!(answer.len(), 1, "2 answers");
    lead.hear(12, &answer[0]);
    lead.hear(150, &request(1, 2, 2_000, SOON, after));
    let closed = first_closed(&mut lead, &mut honest, 11_000);
    assert_eq!(closed, Some(Token(3)));
    lead.tick(11_000);
    for now in (11_000..60_000).step_by(100) {
        for frame in sent(&honest.tick(now)) {
            lead.hear(now, &frame);
        }
        let closes = lead.tick(now);
        let closes = closes.iter().any(|e| matches!(e, Effect::Close { .. }));
        assert!(!closes, "nobody else is closed");
    }
    assert_eq!((lead.at(2), lead.ledger.buffered()), (1, 0));
    assert_eq!(sent(&honest.sell(60_000, 1)).len(), 1, "2 may still trade");
}

#[test]
fn equivocation_does_not_silence_the_member_that_was_answered() {
    equivocated(&[(2, 1, 300)]);
}

#[test]
fn a_dependency_cycle_closes_the_member_that_caused_it() {
    equivocated(&[(2, 1, 1)]);
}

/// Node 3 sends only node 2 a message with a high number, then claims to have discarded the rest, or goes silent.
#[test]
fn a_false_message_to_one_member_silences_no_honest_member() {
    for (number, says_so) in [(300, true), (1_000, true), (300, false), (1_000, false)] {
        let (mut lead, mut honest) = (Node::new(1, 1), Node::new(2, 1));
        honest.hear(10, &request(number, 1, 1_000, SOON, &[]));
        if says_so {
            let base = Message::CausalBase {
                incarnation: Incarnation(1),
                first: number,
            };
            let mut frame_signer = FrameSigner::new(cluster(), Token(3), Incarnation(1));
            honest.hear(20, &frame_signer.sign(&key(3), Some(Token(2)), &base));
        }
        let end = if says_so { 30 } else { 40_000 };
        for now in (100..end).step_by(100) {
            honest.tick(now);
        }
        assert_eq!(honest.at(3), number, "2 believes it");
        let offered = sent(&honest.sell(end, 1));
        lead.tick(end);
        let answered = sent(&lead.hear(end, &offered[0])).len();
        assert_eq!(answered, 1, "{number}, {says_so}: 1 answers 2");
    }
}

/// Node 3 sends only node 2 more messages than are kept, and retransmits none. Node 2 can show the newest one, so the
/// log closes the right session.
#[test]
fn a_member_that_received_many_private_messages_is_not_silenced() {
    let (mut lead, mut honest) = (Node::new(1, 1), Node::new(2, 1));
    let last = Settings::default().kept_per_author_max as u64 + 100;
    for sequence in 1..=last {
        honest.hear(10, &request(sequence, 1, 1, SOON, &[]));
    }
    assert_eq!(honest.at(3), last);
    lead.hear(30, &sent(&honest.sell(20, 1))[0]);
    assert_eq!(lead.refused("implausible clock"), 1, "1 knows of none");
    let closed = first_closed(&mut lead, &mut honest, 13_000);
    assert_eq!(closed, Some(Token(3)));
    for now in (13_000..16_000).step_by(100) {
        lead.tick(now);
        for frame in sent(&honest.tick(now)) {
            lead.hear(now, &frame);
        }
    }
    assert_eq!((lead.at(2), lead.ledger.buffered()), (1, 0));
}

/// Node 3 sends nodes 1 and 2 different offers with one number. Node 1 learns of the other from node 2's answer.
#[test]
fn two_offers_with_one_number_are_kept_with_both_signatures() {
    let (mut one, mut two) = (Node::new(1, 1), Node::new(2, 1));
    let answer = sent(&two.hear(10, &request(1, 2, 1_000, SOON, &[])));
    one.hear(12, &answer[0]);
    one.hear(150, &request(1, 2, 2_000, SOON, &[]));
    let (token, proof) = one.ledger.contradictions().next().unwrap();
    assert_eq!(
        (token, proof.what, proof.sequence),
        (Token(3), Twice::Offers, 1)
    );
    let amounts = proof.statements.each_ref().map(|body| {
        let Ok(Message::TradeRequest(t)) = Message::decode(Kind::TradeRequest, body) else {
            panic!("{body:?}")
        };
        assert!(t.offer.verify(cluster(), &key(3).public(), &t.signature));
        t.offer.amount.0
    });
    // The answer waits for the message that it depends on.
    assert_eq!(amounts, [2_000, 1_000]);
    // If both arrive as whole frames, those are kept.
    two.hear(20, &request(1, 2, 2_000, SOON, &[]));
    let (token, proof) = two.ledger.contradictions().next().unwrap();
    assert_eq!((token, proof.what), (Token(3), Twice::Frames));
}

/// A key can sign one message in many ways. That is neither a second message nor proof of equivocation.
#[test]
fn a_message_that_is_signed_anew_is_the_same_message() {
    let mut two = Node::new(2, 1);
    let frame = request(1, 2, 1_000, SOON, &[]);
    assert_eq!(sent(&two.hear(10, &frame)).len(), 1, "2 answers");
    let (cluster, me) = (cluster(), Token(2));
    let opener = Opener { cluster, me };
    let message = opener.open(&frame, &All, &mut Windows::default());
    let message = message.unwrap();
    let mut bytes = frame;
    *bytes.last_mut().unwrap() ^= 1;
    two.tell(20, Event::Frame { message, bytes });
    let contradictions = two.ledger.contradictions().count();
    assert_eq!((contradictions, two.refused("equivocation")), (0, 0));
    assert_eq!(two.ledger.stats().duplicates, 1);
}

/// The offer has expired by node 2's clock, but not by the leader's. If node 2 released the credits it could promise
/// them again, and the log would still settle the first trade.
#[test]
fn credits_stay_reserved_if_the_local_clock_is_ahead_of_the_leaders() {
    let mut two = Node::new(2, 1);
    let promised = sent(&two.hear(10, &request(1, 2, 60_000, SOON, &[])));
    assert_eq!(promised.len(), 1);
    let facts = Facts {
        wall_ms: SOON + 20_000,
        log_time_ms: SOON - 1,
        leader: Some(Token(1)),
        may_speak: true,
        ..Facts::default()
    };
    two.tell(20, Event::Tick(facts));
    assert_eq!(two.ledger.reserved(&two.accounts), Wh(60_000));
    let answered = two.hear(30, &request(2, 2, 60_000, SOON + 60_000, &[]));
    let short = trade::Reply::Refused(trade::TradeRefusal::InsufficientCredits);
    let refuses = |e: &Effect| matches!(e, Effect::Notification(Notification::Answered(_, reply)) if *reply == short);
    assert!(answered.iter().any(refuses), "{answered:?}");
}

/// Node 3 offers to nodes 1 and 2 under one id. The log decides the leader's trade, and node 2 frees its credits.
#[test]
fn the_counterparty_of_an_equivocated_offer_learns_that_it_will_not_settle() {
    let (mut one, mut two) = (Node::new(1, 1), Node::new(2, 1));
    let agreed = sent(&two.hear(10, &request(1, 2, 2_000, SOON, &[])));
    assert_eq!(
        (agreed.len(), two.ledger.reserved(&two.accounts)),
        (1, Wh(2_000))
    );
    let effects = one.hear(10, &request(1, 1, 1_000, SOON, &[]));
    let settlement = effects.iter().find_map(|effect| match effect {
        Effect::Settle(settlement) => Some(*settlement),
        _ => None,
    });
    let settlement = settlement.expect("1 leads, and has agreed");
    let settled = Judgement::Decided(Decision::Settled);
    assert_eq!(two.accounts.settle(9, EPOCH_MS + 20, &settlement), settled);
    let told = two.tick(20);
    let outdone = |effect: &&Effect| {
        matches!(effect, Effect::Notification(Notification::Outdone { offer, by })
            if (offer.with, offer.amount, by.with) == (Token(2), Wh(2_000), Token(1)))
    };
    assert_eq!(told.iter().filter(outdone).count(), 1, "{told:?}");
    assert!(
        told.contains(&Effect::Reported(9)),
        "not again after a restart"
    );
    assert_eq!(two.ledger.reserved(&two.accounts), Wh(0));
    let again = two.tick(1_000);
    assert_eq!(again.iter().filter(outdone).count(), 0, "once");
}

/// Node 3 exceeds the limit on open offers, and none is decided. Node 1 still gets its answer.
pub(crate) fn check_flood(offers: u64) {
    let mut two = Node::new(2, 3);
    for sequence in 1..=offers {
        two.hear(10, &request(sequence, 2, 1, SOON, &[]));
    }
    let open = |node: &Node, proposer| {
        let open = node.ledger.open();
        open.filter(|t| t.offer.id.proposer == Token(proposer))
            .count()
    };
    let most = Settings::default().open_per_author_max;
    assert_eq!(open(&two, 3), most);
    assert!(two.ledger.buffered() <= Settings::default().held_per_author_max);
    let mut one = Node::new(1, 3);
    let offered = sent(&one.sell(20, 2));
    let answered = two.hear(30, &offered[0]);
    let accepts = |e: &Effect| matches!(e, Effect::Notification(Notification::Answered(_, reply)) if *reply == synod_wire::trade::Reply::Accepted);
    assert!(answered.iter().any(accepts), "{answered:?}");
}

#[test]
fn unknown_tokens_cause_no_retransmission_request() {
    let mut lead = Node::new(1, 1);
    for n in 0..100 {
        lead.hear(1, &request(1, 2, 1, SOON, &[(1_000_000 + n, 0, 1_000)]));
    }
    let asked: usize = (20..1_000)
        .step_by(20)
        .map(|now| asks(&lead.tick(now)))
        .sum();
    assert_eq!((asked, lead.refused("implausible clock")), (0, 100));
}

#[test]
fn each_sender_has_at_most_one_hint() {
    let mut lead = Node::new(1, 1);
    lead.accounts.members((1..=30).map(|token| {
        let (incarnation, key) = (Incarnation(1), key(token).public());
        (Token(token), Session { incarnation, key })
    }));
    for token in (2..=30).filter(|token| *token != 3) {
        lead.hear(1, &request(1, 2, 1, SOON, &[(token, 1, 1_000)]));
    }
    let asked: usize = (20..1_020)
        .step_by(20)
        .map(|now| asks(&lead.tick(now)))
        .sum();
    assert!((1..=6).contains(&asked), "{asked} questions in a second");
}

#[test]
fn skip_ignores_a_sequence_number_that_only_another_member_claims() {
    let (mut follower, mut two) = (Node::new(1, 3), Node::new(2, 3));
    follower.hear(10, &request(1, 1, 1_000, SOON, &[(2, 1, 512)]));
    assert_eq!(follower.ledger.buffered(), 1);
    for now in (100..40_000).step_by(100) {
        follower.tick(now);
    }
    assert_eq!((follower.at(2), follower.ledger.buffered()), (0, 0));
    let offered = sent(&follower.sell(40_000, 2));
    two.tick(40_000);
    assert_eq!(sent(&two.hear(40_000, &offered[0])).len(), 1, "2 answers");
}

#[test]
fn an_endless_offer_is_not_answered_and_reserves_nothing() {
    let mut two = Node::new(2, 1);
    let last = EPOCH_MS + OFFER_TTL_MAX_MS;
    for (sequence, expires_ms) in [(1, u64::MAX), (2, last + 11)] {
        let effects = two.hear(10, &request(sequence, 2, 99_000, expires_ms, &[]));
        assert_eq!(sent(&effects).len(), 0);
    }
    assert_eq!(two.refused("offer"), 2);
    assert_eq!(two.ledger.reserved(&two.accounts), Wh(0));
    let effects = two.hear(10, &request(3, 2, 99_000, last + 10, &[]));
    assert_eq!(sent(&effects).len(), 1, "the longest one is answered");
    assert_eq!(two.ledger.reserved(&two.accounts), Wh(99_000));
    // The log decides another offer with this id, so this one is never decided.
    two.tick(OFFER_TTL_MAX_MS + 20_000);
    assert_eq!(two.ledger.reserved(&two.accounts), Wh(99_000));
    two.tick(OFFER_TTL_MAX_MS + 31_000);
    assert_eq!(two.ledger.reserved(&two.accounts), Wh(0));
    assert_eq!(two.ledger.open().count(), 0);
}

#[test]
fn the_log_settles_no_offer_that_lives_too_long_and_ends_it_unanswered() {
    let accounts = Node::new(1, 1).accounts;
    let settlement = |expires_ms| {
        let offer = Offer {
            id: TradeId {
                proposer: Token(3),
                incarnation: Incarnation(1),
                sequence: 1,
            },
            side: Side::Buy,
            with: Token(2),
            amount: Wh(1),
            expires_ms,
            first: None,
            terms: synod_wire::Terms::default(),
        };
        let reply = trade::Reply::Accepted;
        let answer = trade::Answer::sign(cluster(), &key(2), &offer, Incarnation(1), reply);
        Settlement {
            offered: offer.sign(cluster(), &key(3)),
            answer: Some(answer),
            offer,
        }
    };
    let judge = |expires| accounts.judge(EPOCH_MS, &settlement(expires));
    let last = EPOCH_MS + OFFER_TTL_MAX_MS;
    assert_eq!(judge(last), Judgement::Decided(Decision::Settled));
    for expires in [last + 1, u64::MAX] {
        assert_eq!(judge(expires), Judgement::Wrong(WrongTrade::Offer));
        let (answer, ended) = (None, Judgement::Decided(Decision::Expired));
        let unanswered = Settlement {
            answer,
            ..settlement(expires)
        };
        assert_eq!(accounts.judge(EPOCH_MS, &unanswered), ended);
    }
}

#[test]
fn a_baseline_counts_only_for_members_and_within_the_logs_bound() {
    let lies = [
        clock(&[(2, 999, 1)]),
        clock(&[(2, 1, 1 << 40)]),
        clock(&(100..132).map(|token| (token, 1, 1)).collect::<Vec<_>>()),
    ];
    for lie in lies {
        let (mut joiner, mut two) = (Node::new(1, 3), Node::new(2, 3));
        joiner.tell(1, Event::Baseline(lie));
        assert_eq!(joiner.ledger.clock(), &Clock::default());
        let offered = sent(&joiner.sell(2, 2));
        assert_eq!(offered.len(), 1, "there is room in its clock");
        assert_eq!(sent(&two.hear(3, &offered[0])).len(), 1, "2 answers");
    }
    let mut joiner = Node::new(1, 3);
    joiner.tell(1, Event::Baseline(clock(&[(2, 1, 1_500), (99, 1, 1)])));
    assert_eq!((joiner.at(2), joiner.at(99)), (1_500, 0));
}

/// A stale outbox has a request's first id, and the log has decided its second one.
#[test]
fn an_old_outbox_pays_nothing_twice() {
    let mut one = Node::new(1, 2);
    let order = Order {
        side: Side::Sell,
        with: Token(2),
        amount: Wh(30),
        terms: synod_wire::Terms::default(),
    };
    let id = |incarnation| TradeId {
        proposer: Token(1),
        incarnation: Incarnation(incarnation),
        sequence: 1,
    };
    let first = Offer {
        id: id(0),
        side: order.side,
        with: order.with,
        amount: order.amount,
        expires_ms: SOON,
        first: None,
        terms: synod_wire::Terms::default(),
    };
    let second = Offer {
        id: id(1),
        first: Some((Incarnation(0), 1)),
        ..first
    };
    let reply = trade::Reply::Accepted;
    let settlement = Settlement {
        offered: second.sign(cluster(), &key(1)),
        answer: Some(trade::Answer::sign(
            cluster(),
            &key(2),
            &second,
            Incarnation(1),
            reply,
        )),
        offer: second,
    };
    let settled = one.accounts.settle(1, EPOCH_MS, &settlement);
    assert_eq!(settled, Judgement::Decided(Decision::Settled));
    let offered = Some(first);
    one.tell(
        10,
        Event::Restore(vec![Intent {
            order,
            offered,
            cancelled: false,
        }]),
    );
    for now in (20..2_000).step_by(20) {
        assert_eq!(sent(&one.tick(now)).len(), 0, "nothing is offered anew");
    }
    assert_eq!(one.accounts.balance(Token(1)), Some(Wh(99_970)));
    assert_eq!(one.ledger.reserved(&one.accounts), Wh(0));
}

/// A client that got no response retries with the same idempotency key.
#[test]
fn a_retried_request_is_offered_once() {
    let mut one = Node::new(1, 2);
    let named = |text| Order {
        side: Side::Sell,
        with: Token(2),
        amount: Wh(30),
        terms: Terms {
            name: Some(terms::OrderKey::of(text)),
            ..Terms::default()
        },
    };
    let mut ask = |ticket, order| one.tell(10, Event::Order { ticket, order });
    let offer = offered(&ask(1, named("a")));
    let again = Notification::AskedBefore { ticket: 2, offer };
    assert_eq!(ask(2, named("a")), [Effect::Notification(again)]);
    assert_eq!(sent(&ask(3, named("b"))).len(), 1, "another wish");
}

/// No leader receives the offer, so it is repeated until one does.
#[test]
fn an_offer_is_repeated_more_slowly_as_soon_as_it_is_answered() {
    let copies = |answered: bool| -> Vec<u64> {
        let (mut one, mut two) = (Node::new(1, 3), Node::new(2, 3));
        let request = sent(&one.sell(10, 2)).remove(0);
        if answered {
            let answer = sent(&two.hear(12, &request)).remove(0);
            one.hear(14, &answer);
        }
        let times = (20..60_000).step_by(20);
        times
            .filter(|now| sent(&one.tick(*now)).contains(&request))
            .collect()
    };
    assert_eq!(copies(false)[..6], [320, 620, 920, 1_220, 1_520, 3_020]);
    let slow = copies(true);
    assert_eq!(slow[..4], [320, 1_820, 3_320, 4_820]);
    assert!(slow.last() > Some(&58_000), "{slow:?}");
}

/// A reorganisation reverts a registration. The next session has the same incarnation, and would reuse its trade ids.
#[test]
fn session_whose_trade_ids_are_already_in_the_log_makes_no_offers() {
    let mut one = Node::new(1, 2);
    let (offer, reply) = (offered(&one.sell(10, 2)), trade::Reply::Accepted);
    let answer = trade::Answer::sign(cluster(), &key(2), &offer, Incarnation(1), reply);
    let settlement = Settlement {
        offered: offer.sign(cluster(), &key(1)),
        answer: Some(answer),
        offer,
    };
    let settled = one.accounts.settle(1, EPOCH_MS, &settlement);
    assert_eq!(settled, Judgement::Decided(Decision::Settled));
    one.tick(20);
    assert_eq!(sent(&one.sell(30, 2)).len(), 1, "whoever said it goes on");
    one.ledger = machine(1);
    one.tick(40);
    let (ticket, why) = (1, Declined::Closed);
    let declined = Effect::Notification(Notification::Declined { ticket, why });
    assert_eq!(one.sell(50, 2), [declined]);
}

/// Node 3 accepts node 2's later offer first, and leader 1 receives the answers in the opposite order.
#[test]
fn a_leader_settles_in_the_order_in_which_answers_were_given() {
    let (mut lead, mut two) = (Node::new(1, 1), Node::new(2, 1));
    let mut offers = Vec::new();
    for effects in [two.sell(10, 3), two.sell(10, 3)] {
        lead.hear(20, &sent(&effects)[0]);
        offers.push(offered(&effects));
    }
    let answered = |sequence, offer: Offer| {
        let reply = trade::Reply::Accepted;
        let confirm = TradeConfirm {
            clock: clock(&[(2, 1, 2), (3, 1, sequence)]),
            offered: offer.sign(cluster(), &key(2)),
            answer: trade::Answer::sign(cluster(), &key(3), &offer, Incarnation(1), reply),
            offer,
        };
        let mut frame_signer = FrameSigner::new(cluster(), Token(3), Incarnation(1));
        frame_signer.sign(&key(3), None, &Message::TradeConfirm(confirm))
    };
    let mut settled = |frame: &[u8]| -> Vec<TradeId> {
        let settle = |effect: &Effect| match effect {
            Effect::Settle(settlement) => Some(settlement.offer.id),
            _ => None,
        };
        lead.hear(30, frame).iter().filter_map(settle).collect()
    };
    let early = settled(&answered(2, offers[0]));
    assert!(early.is_empty(), "it waits for the one before: {early:?}");
    let ids = [offers[1].id, offers[0].id];
    assert_eq!(settled(&answered(1, offers[1])), ids);
}
