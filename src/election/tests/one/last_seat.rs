//! The contract has one voter, but its log still counts others that are gone. It wins every election and can never
//! lead. Each election costs gas, so it backs off.

use crate::{elected, identity};
use synod_election::{Cluster, Effect, Event, RaftStatus, Settings};
use synod_wire::{LogPosition, Term, Token};

const ME: Token = Token(1);
const HOUR_MS: u64 = 3_600_000;

#[test]
fn a_node_that_wins_and_cannot_lead_pays_for_few_elections() {
    let settings = Settings::lan();
    let submit_ms = settings.submit_ms;
    let mut cluster = Cluster::new(settings, identity(ME, 1, false), 0);
    let facts = RaftStatus {
        position: LogPosition {
            raft_term: 1,
            index: 5,
        },
        bootstrapped: true,
        // The term of an earlier leader, one of the departed voters.
        log_term: Some((Term(1), Token(3))),
        ..RaftStatus::default()
    };
    let mut term = 2;
    let mut paid = Vec::new();
    for now in (0..HOUR_MS).step_by(100) {
        if now % 1_000 == 0 {
            cluster.handle(now, Event::Chain(elected(ME, term, now / 1_000, &[(1, 1)])));
        }
        cluster.handle(now, Event::Tick(facts.clone()));
        while let Some(effect) = cluster.poll() {
            if matches!(effect, Effect::Elect(_)) {
                term += 1;
                paid.push(now);
            }
        }
    }
    assert!(paid.len() > 5, "it gives up: {paid:?}");
    let longest = HOUR_MS / (submit_ms << 5);
    assert!(
        (paid.len() as u64) < longest + 10,
        "{} of {longest}: {paid:?}",
        paid.len()
    );
}
