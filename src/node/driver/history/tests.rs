//! Searches the archive of a real log with one voter.

use super::*;
use crate::driver::commands::{Ask, Progress};
use crate::driver::proposals::tests::bootstrapped;
use crate::driver::testing::{Fixture, ME, ONE, key};
use synod_counter::Command;
use synod_ledger::{Identity, Settings, Settlement};
use synod_log::{FeatureLevel, Proposal};
use synod_wire::terms::OrderKey;
use synod_wire::trade::Side;
use synod_wire::{ClusterId, Incarnation, Offer, Terms, TradeId, Wh};

const SOON: Duration = Duration::from_secs(30);
const BOOT: Incarnation = Incarnation(1);

fn order(key: Option<u64>) -> Order {
    Order {
        side: Side::Sell,
        with: ONE,
        amount: Wh(1),
        terms: Terms {
            name: key.map(|key| OrderKey::of(&key.to_string())),
            ..Terms::default()
        },
    }
}

fn expiry(cluster: ClusterId, sequence: u64) -> Proposal<Command> {
    let order = order(Some(sequence));
    let offer = Offer {
        id: TradeId {
            proposer: ME,
            incarnation: BOOT,
            sequence,
        },
        side: order.side,
        with: order.with,
        amount: order.amount,
        expires_ms: 1,
        first: None,
        terms: order.terms,
    };
    Proposal::Command(Command::Settle(Settlement {
        offer,
        offered: offer.sign(cluster, &key()),
        answer: None,
    }))
}

/// Submits the orders, and returns for each the sequence number that has its key, or `Err` if that is unknown.
async fn search(
    history: &mut History,
    ledger: &Ledger,
    keys: &[Option<u64>],
) -> Vec<Result<Option<u64>, ()>> {
    (0..)
        .zip(keys)
        .for_each(|(n, key)| history.order(n, order(*key)));
    let (log, mut found) = (history.log.clone(), Vec::new());
    loop {
        found.extend(log.read_local(|state| history.release(&state.accounts)));
        if found.len() == keys.len() {
            break;
        }
        history.poll(0, ledger);
        let outcome = tokio::time::timeout(SOON, history.next()).await.unwrap();
        assert!(outcome.is_empty(), "the ledger has no query");
    }
    let result = |(place, (ticket, order, search)): (u64, (u64, Order, Search))| {
        assert_eq!(ticket, place, "orders keep their order");
        let sequence = search.found.map(|record| record.offer.id.sequence);
        log.read_local(|state| history.suffices(&state.accounts, &order, &search))
            .then_some(sequence)
            .ok_or(())
    };
    (0..).zip(found).map(result).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_are_searched_in_order_and_a_damaged_block_makes_its_keys_unknown() {
    let (dir, node) = (tempfile::tempdir().unwrap(), Fixture::new());
    let log = bootstrapped(dir.path()).await;
    let cluster = log.read_local(|state| state.log.cluster).unwrap();
    log.propose(Proposal::raise(FeatureLevel::V2), SOON)
        .await
        .unwrap();
    for batch in 0..48 {
        let entries = (0..64).map(|n| expiry(cluster, batch * 64 + n));
        let written = log.propose_in_order(entries.collect(), SOON).await;
        assert!(written.iter().all(Result::is_ok), "{written:?}");
    }
    let me = Identity {
        token: ME,
        incarnation: BOOT,
        cluster,
        session: key().into(),
    };
    let ledger = Ledger::new(Settings::default(), me);
    let mut history = History::new(node.cx(), log.clone());
    let keys = [Some(7), None, Some(1_000_000), Some(1_023)];
    let found = search(&mut history, &ledger, &keys).await;
    assert_eq!(found, [Ok(Some(7)), Ok(None), Ok(None), Ok(Some(1_023))]);

    // A block is read from memory until it is synced.
    let (mut alerts, deadline) = (node.cx.commands.notifier.topics(), Instant::now() + SOON);
    while log.read_block_now(0).is_ok() {
        assert!(Instant::now() < deadline);
        std::fs::write(dir.path().join("archive"), b"edited").unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let found = search(&mut history, &ledger, &keys).await;
    assert_eq!(found, [Err(()), Ok(None), Ok(None), Err(())]);
    history.poll(POLL_MS, &ledger);
    assert_eq!(alerts.try_recv().unwrap().0, Topic::HistoryDamaged);
    log.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_order_that_has_waited_too_long_is_refused_instead_of_offered() {
    let (dir, mut node) = (tempfile::tempdir().unwrap(), Fixture::new());
    let log = bootstrapped(dir.path()).await;
    let mut history = History::new(node.cx(), log.clone());
    let mut client = node.cx.commands.trade(order(None)).unwrap();
    let Ok(Ask::Trade { ticket, order }) = node.asks.try_recv() else {
        panic!("the order is queued");
    };
    history.orders.push_back(WaitingOrder {
        ticket,
        order,
        since: Instant::now() - ORDER_WITHIN,
        search: Some(Search::default()),
        is_retry: false,
    });
    let released = log.read_local(|state| history.release(&state.accounts));
    assert!(released.is_empty() && history.orders.is_empty());
    assert_eq!(client.try_recv(), Ok(Progress::Declined(Declined::Busy(1))));
    log.close().await;
}
