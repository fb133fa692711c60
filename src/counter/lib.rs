//! The built-in application: a counter with idempotency keys and client sessions, and the accounts of the ledger.
//! [`Counter`] is its state machine, and [`Replica`] gives access to it in a running log. The state machine is
//! deterministic, and the crate does I/O only through the log.

mod alarm;
mod history;
mod increment;
mod keys;
mod quota;
mod replica;
mod request;
mod sessions;
mod state;

#[cfg(test)]
mod conserved;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod tests;

pub use alarm::{Alarm, AlarmKind};
pub use increment::{Add, Added, COUNT_MAX, Operation, WriteKey, Written};
pub use keys::KEYS_LEN_MAX;
pub use quota::ClientId;
pub use replica::{CounterState, Replica, register};
pub use request::{Reply, Request};
pub use sessions::{SESSION_TTL_MS, SESSION_WINDOW, SESSIONS_LEN_MAX, SessionId};
pub use state::{Command, Counter, Decided, OPERATIONS_LEN_MAX, Response, SETTLE_BATCHES_MAX};
