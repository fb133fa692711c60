//! Scripted runs. The properties of random runs are checked in these too.

mod anchors;
mod compromised;
mod expiry;
mod hand_over;
mod history;
mod leases;
mod limits;
mod membership;
mod memory;
mod partitions;
mod pruning;
mod recovery;
mod replication;
mod require_leader;
mod rounds;
mod starvation;

use crate::history::Property;
use crate::world::{Config, World, simulate};

#[track_caller]
fn passes(config: Config, scenario: impl AsyncFnOnce(&World) + 'static) {
    assert_eq!(simulate(1, || config, scenario).violation, None);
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
