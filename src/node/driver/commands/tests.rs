//! A list of orders is queued as a whole, wakes its client once, and leaves no ticket behind.

use super::*;
use futures_util::FutureExt;
use synod_ledger::Declined;
use synod_wire::trade::Side;
use synod_wire::{Incarnation, Offer, Terms, Token, Wh};

fn order(waits: bool) -> (Order, bool) {
    let order = Order {
        side: Side::Sell,
        with: Token(2),
        amount: Wh(1),
        terms: Terms::default(),
    };
    (order, waits)
}

fn offer() -> Offer {
    Offer {
        id: TradeId {
            proposer: Token(1),
            incarnation: Incarnation(1),
            sequence: 1,
        },
        side: Side::Sell,
        with: Token(2),
        amount: Wh(1),
        expires_ms: 1,
        first: None,
        terms: Terms::default(),
    }
}

#[test]
fn a_client_is_woken_when_its_last_order_has_a_final_result() {
    let (queue, _driver) = CommandQueue::new();
    let list = queue.submit(&[order(false), order(true)]).unwrap();
    let (offer, why) = (offer(), Declined::Zero);
    for ticket in [Some(1), Some(2)] {
        queue.tell(&Notification::Offered { ticket, offer });
    }
    // The first order does not wait, so its offer was final.
    queue.tell(&Notification::Declined { ticket: 1, why });
    assert_eq!(list.orders.woken().now_or_never(), None);
    queue.tell(&Notification::Declined { ticket: 2, why });
    assert_eq!(list.orders.woken().now_or_never(), Some(()));
    let expected = [Progress::Offered(offer), Progress::Declined(why)];
    assert_eq!(list.orders.take(), expected.map(Some));
    assert!(lock(&queue.waiting).is_empty());
}

#[test]
fn a_list_that_does_not_fit_is_refused_whole_and_a_client_that_leaves_frees_its_tickets() {
    let (queue, driver) = CommandQueue::new();
    let first = queue.submit(&vec![order(true); TICKETS_MAX - 1]).unwrap();
    assert!(queue.submit(&[order(true); 2]).is_none());
    assert_eq!(driver.len(), TICKETS_MAX - 1);
    drop(first);
    assert!(lock(&queue.waiting).is_empty());
    assert!(queue.submit(&[order(true); 2]).is_some());
}
