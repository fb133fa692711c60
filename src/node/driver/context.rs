//! What the parts of the driver share: this node's identity, and the handles through which they report to the rest of
//! the node. None of it needs a socket, a chain or Raft.

use crate::config::Config;
use crate::contract::watcher::PollControl;
use crate::datadir::DataDir;
use crate::driver::commands::CommandQueue;
use crate::observe::alerts::Alert;
use crate::observe::messages::Severity;
use crate::observe::metrics::Metrics;
use crate::observe::status::SharedStatus;
use std::sync::Arc;
use synod_counter::{CounterState, Replica};
use synod_log::{Fence, Handle};
use synod_wire::{Incarnation, SessionKey};

#[derive(Clone)]
pub(crate) struct Context {
    pub config: Arc<Config>,
    pub incarnation: Incarnation,
    pub session: Arc<SessionKey>,
    pub disk: Arc<DataDir>,
    /// This node has started on a log from a backup.
    pub holds_backup: bool,
    pub status: Arc<SharedStatus>,
    pub metrics: Arc<Metrics>,
    pub commands: Arc<CommandQueue>,
    pub gate: Arc<Fence>,
    pub polls: Arc<PollControl>,
}

impl Context {
    pub(crate) fn say(&self, severity: Severity, text: &str) {
        let notifier = &self.commands.notifier;
        notifier.report(self.config.token, severity, text);
    }

    pub(crate) fn alert(&self, alert: Alert, text: &str) {
        self.commands.notifier.alert(alert, text);
    }
}

/// Reads the applied state. Applying waits meanwhile, so `read` must do no I/O.
pub(super) trait Applied {
    fn read_local<R>(&self, read: impl FnOnce(&CounterState) -> R) -> R;
}

impl Applied for Replica {
    fn read_local<R>(&self, read: impl FnOnce(&CounterState) -> R) -> R {
        Handle::read_local(self, read)
    }
}
