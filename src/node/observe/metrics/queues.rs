//! How much waits at this node, and for what. Each of these queues is bounded; one that only grows is a fault.

use super::Named;

/// Lengths at this moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Queues {
    /// Clients whose increments have no place in an entry yet.
    pub increments: u64,
    /// Entries that are on their way to the disk.
    pub unsynced: u64,
    /// Causal messages that wait for others.
    pub held_back: u64,
    /// Trades that the log has not decided.
    pub undecided: u64,
}

impl Queues {
    pub(super) fn gauges(&self) -> [Named; 4] {
        [
            (
                "increments_waiting",
                "Increments waiting to be batched into a log entry",
                self.increments,
            ),
            (
                "entries_unsynced",
                "Log entries not yet synced to disk",
                self.unsynced,
            ),
            (
                "messages_held_back",
                "Messages buffered for causal delivery",
                self.held_back,
            ),
            (
                "trades_undecided",
                "Trades delivered to this node whose outcome is not committed yet",
                self.undecided,
            ),
        ]
    }
}
