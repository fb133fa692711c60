//! Tests that look inside Raft: openraft's storage suite, the behaviour of openraft that the log relies on, and power loss.

mod background;
mod power;
mod reorganisations;
mod signed;
mod suite;
mod transfer;
mod traps;

impl super::Log {
    pub(crate) fn takes_entries(&self) -> bool {
        self.0.raft.as_leader().is_ok()
    }
}
