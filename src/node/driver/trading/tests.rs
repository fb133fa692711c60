//! Follows one order from the command queue to its result.

use super::*;
use crate::datadir::Unsynced;
use crate::driver::commands::{Ask, Progress};
use crate::driver::testing::empty_state;
use crate::driver::testing::{Everybody, Fixture, ME, Recorder, Sent, THREE, join, key, led_by};
use synod_api::types::{ClockEntry, TraceEvent};
use synod_counter::Counter;
use synod_election::Cluster;
use synod_ledger::{Order, Session, Settlement};
use synod_log::State;
use synod_wire::message::TradeRequest;
use synod_wire::signed::{FrameSigner, Opener, Windows};
use synod_wire::trade::{Answer, Reply, Side};
use synod_wire::{Clock, Incarnation, Message, Offer, Terms, Tick, Wh};
use tokio::sync::mpsc;

const FOLLOWER: Role = Role {
    leader: Some(THREE),
    accepts_writes: false,
    may_trade: true,
};

struct Trader {
    node: Fixture,
    trading: Trading,
    state: State,
    cluster: Cluster,
    outbound: Outbound<Recorder>,
}

impl Trader {
    async fn new() -> Self {
        let (node, mut state) = (Fixture::new(), empty_state());
        let session = Session {
            incarnation: Incarnation(1),
            key: key().public(),
        };
        state
            .get_mut::<Counter>()
            .accounts
            .genesis(node.cx.config.cluster(), Wh(100));
        state
            .get_mut::<Counter>()
            .accounts
            .members([(ME, session), (THREE, session)].into_iter());
        let mut trader = Self {
            trading: Trading::new(node.cx(), join(), Proposals::new().0),
            cluster: node.cluster(&led_by(THREE)),
            outbound: node.outbound(),
            node,
            state,
        };
        trader.trading.tick(0, &trader.state, 1, FOLLOWER);
        // The first write creates the outbox and syncs it. Later ones only append.
        trader.trading.save(0, Outbox::rewrite);
        trader.perform(0).await;
        trader
    }

    async fn perform(&mut self, now: u64) -> Option<Unsynced> {
        let (state, cluster) = (&self.state, &self.cluster);
        self.trading
            .perform(now, state, cluster, &mut self.outbound)
            .await
    }

    async fn sell(&mut self) -> (Offer, mpsc::Receiver<Progress>) {
        let order = Order {
            side: Side::Sell,
            with: THREE,
            amount: Wh(7),
            terms: Terms::default(),
        };
        let client = self.node.cx.commands.trade(order).unwrap();
        let Ok(Ask::Trade { ticket, order }) = self.node.asks.try_recv() else {
            panic!("the order is queued");
        };
        self.trading
            .handle(0, &self.state, Event::Order { ticket, order });
        self.trading.tick(0, &self.state, 1, FOLLOWER);
        assert!(self.perform(0).await.is_none());
        (self.trading.ledger.open().next().unwrap().offer, client)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offer_is_sent_at_once_but_confirmed_only_after_the_outbox_is_synced() {
    let mut trader = Trader::new().await;
    assert_eq!(trader.trading.deadline(), u64::MAX, "idle");
    let (offer, mut client) = trader.sell().await;
    assert!(trader.outbound.network.take().contains(&Sent::Multicast));
    assert_eq!(trader.trading.deadline(), SYNC_AFTER_MS);
    let lines = trader.perform(SYNC_AFTER_MS).await.unwrap();
    assert!(client.try_recv().is_err());
    trader.trading.synced(11, lines.upto, lines.sync());
    trader.perform(11).await;
    assert_eq!(client.try_recv(), Ok(Progress::Offered(offer)));
    assert_eq!(trader.node.cx.status.read().ledger.reserved, Wh(7));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_client_that_does_not_wait_for_the_decision_hastens_the_sync() {
    let mut trader = Trader::new().await;
    let cx = trader.node.cx();
    let order = Order {
        side: Side::Sell,
        with: THREE,
        amount: Wh(7),
        terms: Terms::default(),
    };
    let clients = [true, false].map(|waits| cx.commands.submit(&[(order, waits)]).unwrap());
    for (ticket, sync_at) in [(1, SYNC_LATE_MS), (2, SYNC_AFTER_MS)] {
        let orders = |_: &Accounts| vec![(ticket, order, Search::default())];
        assert!(trader.trading.offer(0, &trader.state, orders));
        assert!(trader.perform(0).await.is_none());
        assert_eq!(trader.trading.sync_at, Some(sync_at));
    }
    assert!(clients.iter().all(|client| !client.orders.has_open()));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_applied_settlement_reaches_the_client_once_without_a_sync() {
    let mut trader = Trader::new().await;
    let (offer, mut client) = trader.sell().await;
    assert!(trader.trading.awaits_log());
    let cluster = trader.node.cx.config.cluster();
    let answer = Answer::sign(cluster, &key(), &offer, Incarnation(1), Reply::Accepted);
    let settlement = Settlement {
        offer,
        offered: offer.sign(cluster, &key()),
        answer: Some(answer),
    };
    trader
        .state
        .get_mut::<Counter>()
        .accounts
        .settle(2, wall_ms(), &settlement);
    let record = *trader
        .state
        .get_mut::<Counter>()
        .accounts
        .decision(&offer.id)
        .unwrap();
    trader.trading.tick(1, &trader.state, 2, FOLLOWER);
    assert!(trader.perform(1).await.is_none());
    assert_eq!(client.recv().await, Some(Progress::Offered(offer)));
    assert_eq!(client.recv().await, Some(Progress::Decided(record)));
    assert_eq!(client.recv().await, None);
    assert!(trader.node.cx.status.read().ledger.open.is_empty());
    assert!(!trader.trading.awaits_log() && trader.trading.sync_at.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_delays_the_confirmation_and_any_other_error_stops_the_node() {
    let mut trader = Trader::new().await;
    let (offer, mut client) = trader.sell().await;
    let upto = trader.perform(10).await.unwrap().upto;
    trader
        .trading
        .synced(20, upto, Err(io::ErrorKind::StorageFull.into()));
    trader.perform(20).await;
    assert!(client.try_recv().is_err() && trader.trading.failure.is_none());
    assert_eq!(trader.trading.deadline(), 20 + SAVE_AGAIN_MS);
    trader.perform(20 + SAVE_AGAIN_MS).await;
    assert_eq!(client.try_recv(), Ok(Progress::Offered(offer)));
    trader
        .trading
        .synced(300, u64::MAX, Err(io::Error::other("bad sector")));
    assert!(matches!(trader.trading.failure, Some(Ended::Broken(_))));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trace_says_what_a_held_message_waits_for_and_when_it_is_delivered() {
    let mut trader = Trader::new().await;
    let (ours, _client) = trader.sell().await;
    let (cx, incarnation) = (trader.node.cx(), Incarnation(1));
    let (cluster, mut clock) = (cx.config.cluster(), Clock::default());
    cx.metrics.trace.read(None);
    for sequence in [2, 1] {
        let mut offer = Offer { with: ME, ..ours };
        (offer.id.proposer, offer.id.sequence) = (THREE, sequence);
        clock.set(
            THREE,
            Tick {
                incarnation,
                sequence,
            },
        );
        let request = Message::TradeRequest(TradeRequest {
            clock: std::mem::take(&mut clock),
            signature: offer.sign(cluster, &key()),
            offer,
        });
        let bytes = FrameSigner::new(cluster, THREE, incarnation).sign(&key(), None, &request);
        let opened = Opener { cluster, me: ME }.open(&bytes, &Everybody, &mut Windows::default());
        let message = opened.unwrap();
        trader
            .trading
            .handle(1, &trader.state, Event::Frame { message, bytes });
        trader.perform(1).await;
    }
    let mut records = cx.metrics.trace.read(None).records;
    records.retain(|record| record.kind.as_deref() == Some("TRADE_REQUEST"));
    let steps = records
        .iter()
        .map(|it| (it.event, it.trade.as_deref().unwrap()));
    let expected = [
        (TraceEvent::Held, "3-1-2"),
        (TraceEvent::Delivered, "3-1-1"),
        (TraceEvent::Delivered, "3-1-2"),
    ];
    assert_eq!(steps.collect::<Vec<_>>(), expected);
    let first_of = |token: Token| ClockEntry {
        token_id: token.0,
        incarnation: 1,
        sequence: 1,
    };
    assert_eq!(records[0].waits_for, Some(vec![first_of(THREE)]));
    assert_eq!(records[0].delivered, Some(vec![first_of(ME)]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_session_repeats_an_open_offer_only_once_the_log_has_replaced_the_old_session() {
    let mut trader = Trader::new().await;
    let (old, _client) = trader.sell().await;
    let (mut cx, incarnation) = (Context::clone(&trader.node.cx), Incarnation(2));
    cx.incarnation = incarnation;
    trader
        .trading
        .change_session(1, &trader.state, cx.into(), join());
    trader.trading.tick(1, &trader.state, 1, FOLLOWER);
    trader.trading.publish(&trader.state);
    assert_eq!(trader.trading.ledger.open_count(), 0);
    assert_eq!(trader.node.cx.status.read().ledger.reserved, Wh(7));

    let session = Session {
        incarnation,
        key: key().public(),
    };
    trader
        .state
        .get_mut::<Counter>()
        .accounts
        .members([(ME, session), (THREE, session)].into_iter());
    trader.trading.tick(2, &trader.state, 2, FOLLOWER);
    let open = trader
        .trading
        .ledger
        .open()
        .map(|it| (it.offer.id.incarnation, it.offer.order()));
    assert_eq!(Vec::from_iter(open), [(incarnation, old.id)]);
}
