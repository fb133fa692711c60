//! The snapshot of feature level 2. It shares the keys and sessions with the live state, so taking it is cheap.

use super::Counter;
use crate::alarm::Alarm;
use crate::increment::Operation;
use crate::keys::{Keys, Records};
use crate::sessions::Sessions;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use synod_ledger::Accounts;

/// The state of a [`Counter`], without the indexes that can be rebuilt.
#[derive(Serialize, Deserialize)]
pub struct Snapshot {
    value: u64,
    operations: VecDeque<Operation>,
    operations_total: u64,
    keys: Records,
    sessions: Sessions,
    alarms: VecDeque<Alarm>,
    accounts: Accounts,
}

impl Snapshot {
    pub(super) fn of(counter: &Counter) -> Self {
        Self {
            value: counter.value,
            operations: counter.operations.clone(),
            operations_total: counter.operations_total,
            keys: counter.keys.snapshot(),
            sessions: counter.sessions.clone(),
            alarms: counter.alarms.clone(),
            accounts: counter.accounts.clone(),
        }
    }

    pub(super) fn restore(self) -> Result<Counter, &'static str> {
        let counter = Counter {
            value: self.value,
            operations: self.operations,
            operations_total: self.operations_total,
            keys: Keys::restore(self.keys)?,
            sessions: self.sessions,
            alarms: self.alarms,
            accounts: self.accounts,
        };
        counter.checked()
    }
}
