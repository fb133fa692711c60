//! Batches of trades in a cluster of three: one entry decides them all, and each has a receipt of its own.

use crate::trades::trade;
use crate::virtual_time::in_virtual_time;
use crate::world::*;
use std::ops::Range;
use synod_counter::{AlarmKind, Command, Counter, Replica, Response, SETTLE_BATCHES_MAX};
use synod_ledger::{Accounts, Settlement, Window, WrongTrade};
use synod_log::{FeatureLevel, Outcome, Proposal, StateMachine};
use synod_proof::{Operation, Series};
use synod_wire::batch::Batch;
use synod_wire::signed::FrameSigner;
use synod_wire::terms::{Note, Price};
use synod_wire::trade::Reply;
use synod_wire::{Clock, Incarnation, Offer, Token, Wh};

/// Node 1 sells node 2 one Wh for each sequence. `signer` signs the offers.
fn agreed(sequences: Range<u64>, signer: u64) -> Batch {
    agreed_at(None, sequences, signer)
}

fn agreed_at(price: Option<Price>, sequences: Range<u64>, signer: u64) -> Batch {
    let mut template = trade(1).offer;
    template.terms.price = price;
    template.amount = Wh(1);
    template.terms.note = Note::from_line("say \"hi\"").unwrap();
    let number = |sequence| {
        let mut offer = template;
        offer.id.sequence = sequence;
        offer
    };
    let offers: Vec<Offer> = sequences.map(number).collect();
    let frame_signer = |token| FrameSigner::new(CLUSTER, Token(token), Incarnation(1));
    let offered = frame_signer(1).sign_offers(&key(signer), Clock::default(), &offers);
    let (offered, replies) = (offered.unwrap(), vec![Some(Reply::Accepted); offers.len()]);
    let answered =
        frame_signer(2).sign_answers(&key(2), Clock::default(), offered.batch(), replies);
    answered.unwrap().batch().clone()
}

async fn settle(log: &Replica, batches: Vec<Batch>) -> Option<Response> {
    let proposal = Proposal::Command(Command::SettleBatches(batches));
    match log.propose(proposal, TIMEOUT).await.ok()?.outcome {
        Outcome::Applied(response) => Some(response),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_entry_of_batches_needs_level_2_settles_once_and_proves_each_trade() {
    in_virtual_time(async {
        let world = World::bootstrapped_at(synod_log::FeatureLevel::V1).await;
        let leader = world.engine(1).clone();
        let entry = vec![agreed(1..4, 1), agreed(4..9, 1)];
        assert_eq!(settle(&leader, entry.clone()).await, None);
        world.raise().await;
        for decided in [8, 0] {
            let response = settle(&leader, entry.clone()).await;
            assert_eq!(response, Some(Response::Decided(decided)));
        }
        let good = agreed(9..11, 1);
        let entry = vec![good.clone(), agreed(11..13, 3)];
        let Some(Response::Refused(alarm)) = settle(&leader, entry).await else {
            panic!("an invented batch took effect");
        };
        assert_eq!(
            alarm.kind,
            AlarmKind::WrongTrade(WrongTrade::OfferSignature)
        );
        for count in [0, SETTLE_BATCHES_MAX + 1] {
            assert_eq!(settle(&leader, vec![good.clone(); count]).await, None);
        }
        let long = postcard::to_stdvec(&Command::SettleBatches(vec![good.clone(); 17])).unwrap();
        assert!(postcard::from_bytes::<Command>(&long).is_err());
        let follower = world.engine(2).clone();
        let submitted = follower.submit(Command::SettleBatches(vec![good])).await;
        assert!(submitted.is_err(), "only the leader settles: {submitted:?}");
        world.agree(0).await;
        for token in 1..=3 {
            let log = world.engine(token).clone();
            let accounts = log.read_local(|state| state.accounts.clone());
            assert_eq!(accounts.balance(Token(2)), Some(Wh(100_008)));
            for (position, record) in (0..).zip(accounts.trades()) {
                assert_eq!(accounts.position(&record.offer.id), Some(position));
                let id = log.find_operation(Series::Trades, position).await.unwrap();
                let (operation, inclusion) = log.prove_operation(id, id.index).await.unwrap();
                let Operation::Trade(proven) = operation else {
                    panic!("{operation:?}");
                };
                assert_eq!(
                    (proven.sequence, proven.note.as_str()),
                    (position + 1, "say \"hi\"")
                );
                assert_eq!((id.index, inclusion.position), (record.index, position + 1));
                assert_eq!(record.root, accounts.trades()[7].root);
            }
            assert_ne!(accounts.trades()[0].root, synod_wire::Hash::ZERO);
        }
        world.end().await;
    });
}

#[test]
fn only_level_3_carries_a_precise_price_and_a_snapshot_remembers_that() {
    let level = |text| {
        let priced = agreed_at(Price::from_decimal(text), 2..3, 1);
        Counter::level(&Command::SettleBatches(vec![agreed(1..2, 1), priced]))
    };
    assert_eq!(
        ["0.03", "0.0275"].map(level),
        [FeatureLevel::V2, FeatureLevel::V3]
    );

    let mut single = trade(1);
    single.offer.terms.price = Price::from_decimal("0.0275");
    let bytes = postcard::to_stdvec(&single).unwrap();
    assert!(postcard::from_bytes::<Settlement>(&bytes).is_err());

    let mut before = Accounts::default();
    before.start_archiving(Window::new(1.try_into().unwrap(), 1));
    let mut after = before.clone();
    after.allow_precise_prices();
    assert_ne!(before, after);
    for accounts in [before, after] {
        let bytes = postcard::to_stdvec(&accounts).unwrap();
        assert_eq!(postcard::from_bytes(&bytes), Ok(accounts));
    }
}
