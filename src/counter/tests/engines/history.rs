//! The trade history moves to disk when the feature level rises, and a new member gets all of it.

use crate::virtual_time::in_virtual_time;
use crate::world::*;
use std::ops::Range;
use synod_counter::{Command, Replica, Response};
use synod_ledger::{Query, Settlement, TradeRecord};
use synod_log::{MembersStep, Outcome, PROPOSE_LEN_MAX, Proposal};
use synod_wire::terms::OrderKey;
use synod_wire::trade::Side;
use synod_wire::{Incarnation, Offer, Terms, Token, TradeId, Wh};

const ONE: Token = Token(1);

/// An offer of node 1 that has expired, which takes only one signature.
fn expiry(sequence: u64) -> Settlement {
    let offer = Offer {
        id: TradeId {
            proposer: ONE,
            incarnation: Incarnation(1),
            sequence,
        },
        side: Side::Sell,
        with: Token(2),
        amount: Wh(1),
        expires_ms: 1,
        first: None,
        terms: Terms {
            name: Some(OrderKey::of(&sequence.to_string())),
            ..Terms::default()
        },
    };
    Settlement {
        offered: offer.sign(CLUSTER, &key(1)),
        answer: None,
        offer,
    }
}

async fn decide(log: &Replica, sequences: Range<u64>) {
    for batch in Vec::from_iter(sequences).chunks(PROPOSE_LEN_MAX.min(64)) {
        let commands = batch
            .iter()
            .map(|it| Proposal::Command(Command::Settle(expiry(*it))));
        for done in log.propose_in_order(commands.collect(), TIMEOUT).await {
            done.unwrap();
        }
    }
}

async fn history(log: &Replica) -> Vec<TradeRecord> {
    eventually("the archive is complete", || {
        log.archive_status().missing == 0
    })
    .await;
    let (first, recent) = log.read_local(|state| {
        let accounts = &state.accounts;
        (accounts.first_position(), accounts.trades().to_vec())
    });
    let mut all = Vec::new();
    for from in (0..first).step_by(1_000) {
        let page = log.archived_trades(from..first.min(from + 1_000)).await;
        all.extend(page.unwrap());
    }
    [all, recent].concat()
}

#[test]
#[ignore = ".ci/search"]
fn the_history_survives_the_migration_and_reaches_a_new_member() {
    in_virtual_time(async {
        let mut world = World::new_at(synod_log::FeatureLevel::V1).await;
        world.snapshot_after = 256 << 10;
        world.bootstrap().await;
        let leader = world.engine(1).clone();
        decide(&leader, 0..3_100).await;
        let before = history(&leader).await;
        assert_eq!(leader.archive_status().blocks, 0);
        world.raise().await;
        assert_eq!(
            leader.read_local(|s| s.accounts.trades().len()),
            3_100 - 1_024
        );
        decide(&leader, 3_100..4_200).await;
        let all = history(&leader).await;
        assert_eq!((all.len(), &all[..3_100]), (4_200, &before[..]));

        let repeated = leader.propose(Proposal::Command(Command::Settle(expiry(0))), TIMEOUT);
        assert_eq!(
            repeated.await.unwrap().outcome,
            Outcome::Applied(Response::Void)
        );
        let old = all[1_500];
        let by_key = Query::by_key(ONE, old.offer.terms.name.unwrap());
        let mut by_id = Query::of(&old.offer);
        by_id.key = None;
        let unknown = Query::by_key(ONE, OrderKey::of("new"));
        let (searches, indexed) = leader.search(ONE, vec![by_key, by_id, unknown]).await;
        let found: Vec<_> = searches.iter().map(|s| (s.found, s.covered)).collect();
        assert_eq!(
            found,
            [Some(old), Some(old), None].map(|found| (found, 4_096))
        );
        assert_eq!(indexed, 4_096);

        eventually("the first trades are compacted", || {
            leader.status().begins > old.index
        })
        .await;
        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(MembersStep::Promoted(Token(4))).await;
        let newcomer = world.engine(4).clone();
        let accounts = |log: &Replica| log.read_local(|state| state.accounts.clone());
        eventually("it has the state", || {
            accounts(&newcomer) == accounts(&leader)
        })
        .await;
        assert_eq!(history(&newcomer).await, all);
        world.end().await;
    });
}
