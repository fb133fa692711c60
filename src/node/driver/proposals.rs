//! The queue of the ledger's entries. One task writes them to the log in order, and a batch shares one sync.

use crate::clock::wall_ms;
use std::time::Duration;
use synod_counter::{Body, Engine};
use synod_ledger::Settlement;
use synod_wire::{Incarnation, Token};
use tokio::sync::mpsc;

/// The time to commit one entry. After that, the core that wanted it asks again.
pub(crate) const PROPOSE_DEADLINE: Duration = Duration::from_secs(2);
pub(crate) const BATCH_MAX: usize = 128;
const QUEUED_MAX: usize = 1_024;

pub(crate) struct Proposals(mpsc::Sender<Body>);

impl Proposals {
    /// The receiver is for [`write_in_order`].
    pub fn new() -> (Self, mpsc::Receiver<Body>) {
        let (sender, queue) = mpsc::channel(QUEUED_MAX);
        (Self(sender), queue)
    }

    /// Returns false if the queue is full.
    #[must_use]
    pub fn settle(&self, settlement: Settlement) -> bool {
        self.push(Body::Settle(settlement))
    }

    /// Voids an incarnation's messages after `last`. The ledger repeats this until the log shows it.
    pub fn close(&self, token: Token, incarnation: Incarnation, last: u64) {
        self.push(Body::Close {
            token,
            incarnation,
            last,
        });
    }

    fn push(&self, entry: Body) -> bool {
        let taken = self.0.try_send(entry).is_ok();
        if !taken {
            tracing::debug!("the proposal queue is full; the entry will be retried");
        }
        taken
    }
}

pub(super) async fn write_in_order(engine: Engine, mut queue: mpsc::Receiver<Body>) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let bodies = retain_due(&engine, std::mem::take(&mut batch));
        let names: Vec<String> = bodies.iter().map(name).collect();
        let written = engine.propose_in_order(bodies, PROPOSE_DEADLINE).await;
        for (name, outcome) in names.iter().zip(written) {
            match outcome {
                Ok(at) => tracing::debug!("entry {name} at {}: {:?}", at.index, at.outcome),
                Err(why) => tracing::debug!("entry {name} failed: {why}"),
            }
        }
    }
}

/// The ledger's clock may be slightly ahead of the one that stamps entries, and the log may have moved on.
pub(crate) fn retain_due(engine: &Engine, mut bodies: Vec<Body>) -> Vec<Body> {
    engine.with_state(|state| {
        let (accounts, now_ms) = (&state.accounts, wall_ms().max(state.log_time_ms));
        bodies.retain(|body| match body {
            Body::Settle(settlement) => accounts.awaits(settlement, now_ms),
            Body::Close {
                token, incarnation, ..
            } => accounts.may_close(*token, *incarnation),
            _ => true,
        });
    });
    bodies
}

fn name(body: &Body) -> String {
    match body {
        Body::Settle(settlement) => format!("Settle {}", settlement.offer.id),
        other => other.name().to_owned(),
    }
}

#[cfg(test)]
mod tests;
