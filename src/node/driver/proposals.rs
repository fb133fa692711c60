//! The queue of the ledger's entries. One task writes them to the log in order, and those that have queued
//! meanwhile share one sync. Consecutive batches of trades also share an entry.

use std::time::Duration;
use synod_counter::{Command, Replica, SETTLE_BATCHES_MAX};
use synod_ledger::Settlement;
use synod_log::Proposal;
use synod_log::wall_ms;
use synod_wire::batch::Batch;
use synod_wire::{Incarnation, Token};
use tokio::sync::mpsc;

/// The time to commit one entry. After that, the core that wanted it asks again.
pub(crate) const PROPOSE_DEADLINE: Duration = Duration::from_secs(2);
pub(crate) const BATCH_MAX: usize = 128;
const QUEUED_MAX: usize = 1_024;

pub(crate) struct Proposals(mpsc::Sender<Command>);

impl Proposals {
    /// The receiver is for [`write_in_order`].
    pub(crate) fn new() -> (Self, mpsc::Receiver<Command>) {
        let (sender, queue) = mpsc::channel(QUEUED_MAX);
        (Self(sender), queue)
    }

    /// Returns false if the queue is full.
    #[must_use]
    pub(crate) fn settle(&self, settlement: Settlement) -> bool {
        self.push(Command::Settle(settlement))
    }

    /// Returns false if the queue is full.
    #[must_use]
    pub(crate) fn settle_batch(&self, batch: Batch) -> bool {
        self.push(Command::SettleBatches(vec![batch]))
    }

    /// Voids an incarnation's messages after `last`. The ledger repeats this until the log shows it.
    pub(crate) fn close(&self, token: Token, incarnation: Incarnation, last: u64) {
        self.push(Command::Close {
            token,
            incarnation,
            last,
        });
    }

    fn push(&self, entry: Command) -> bool {
        let taken = self.0.try_send(entry).is_ok();
        if !taken {
            tracing::debug!("the proposal queue is full; the entry will be retried");
        }
        taken
    }
}

pub(super) async fn write_in_order(log: Replica, mut queue: mpsc::Receiver<Command>) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let commands = merge(retain_due(&log, std::mem::take(&mut batch)));
        let logged = commands
            .iter()
            .filter(|_| tracing::enabled!(tracing::Level::DEBUG));
        let names: Vec<Vec<String>> = logged.map(names).collect();
        let proposals = commands.into_iter().map(Proposal::Command).collect();
        let written = log.propose_in_order(proposals, PROPOSE_DEADLINE).await;
        for (names, outcome) in names.iter().zip(written) {
            for name in names {
                match &outcome {
                    Ok(at) => tracing::debug!("entry {name} at {}", at.index),
                    Err(why) => tracing::debug!("entry {name} failed: {why}"),
                }
            }
        }
    }
}

/// The ledger's clock may be slightly ahead of the one that stamps entries, and the log may have moved on.
pub(crate) fn retain_due(log: &Replica, mut commands: Vec<Command>) -> Vec<Command> {
    log.read_local(|state| {
        let (accounts, now_ms) = (&state.accounts, wall_ms().max(state.log.log_time_ms));
        commands.retain_mut(|command| match command {
            Command::SettleBatches(batches) => {
                batches.retain(|batch| accounts.awaits_batch(batch, now_ms));
                !batches.is_empty()
            }
            Command::Settle(settlement) => accounts.awaits(settlement, now_ms),
            Command::Close {
                token, incarnation, ..
            } => accounts.may_close(*token, *incarnation),
            _ => true,
        });
    });
    commands
}

fn merge(commands: Vec<Command>) -> Vec<Command> {
    let mut merged = Vec::new();
    for command in commands {
        match (merged.last_mut(), command) {
            (Some(Command::SettleBatches(last)), Command::SettleBatches(next))
                if last.len() + next.len() <= SETTLE_BATCHES_MAX =>
            {
                last.extend(next);
            }
            (_, command) => merged.push(command),
        }
    }
    merged
}

/// For the debug log, which has a line for each trade.
fn names(command: &Command) -> Vec<String> {
    let settle = |id| format!("Settle {id}");
    match command {
        Command::Settle(settlement) => vec![settle(settlement.offer.id)],
        Command::SettleBatches(batches) => {
            batches.iter().flat_map(Batch::ids).map(settle).collect()
        }
        Command::Close { token, .. } => vec![format!("Close {token}")],
        _ => Vec::new(),
    }
}

#[cfg(test)]
pub(super) mod tests;
