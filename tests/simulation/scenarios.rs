//! Scripted runs. The properties of random runs are checked in these too.

mod anchors;
mod availability;
mod compromised;
mod expiry;
mod false_views;
mod hand_over;
mod history;
mod leases;
mod limits;
mod membership;
mod memory;
mod overlap;
mod partitions;
mod pruning;
mod recovery;
mod reorganisations;
mod repair;
mod replication;
mod require_leader;
mod rounds;
mod signing;
mod starvation;

use crate::client::Client;
use crate::history::Property;
use crate::scheduler::{now_ms, sleep_ms};
use crate::world::{Config, World, simulate};
use std::time::Duration;
use synod_wire::Token;

#[track_caller]
fn passes(config: Config, scenario: impl AsyncFnOnce(&World) + 'static) {
    let seed = crate::seeds::selected().start;
    assert_eq!(simulate(seed, || config, scenario).violation, None);
}

#[track_caller]
fn violates(property: Property, config: Config, scenario: impl AsyncFnOnce(&World) + 'static) {
    let violation = simulate(1, || config, scenario).violation;
    assert_eq!(
        violation.as_ref().map(|it| it.0),
        Some(property),
        "{violation:?}"
    );
}

/// Writes through a node for this long, and returns the longest time without an acknowledgement.
async fn longest_pause_ms(node: Token, duration_ms: u64) -> u64 {
    let (client, began) = (Client::at(node), now_ms());
    let (mut last, mut longest) = (began, 0);
    while now_ms() < began + duration_ms {
        let put = tokio::time::timeout(Duration::from_millis(200), client.put("key", 8, 0)).await;
        longest = longest.max(now_ms() - last);
        if matches!(put, Ok(Ok(_))) {
            last = now_ms();
        }
        sleep_ms(100).await;
    }
    longest
}
