//! What passes between a [`Controller`](crate::Controller) and the loop that takes its turns.

use crate::host::{Contracts, Host};
use std::sync::Arc;
use synod_election::Notice;
use synod_log::{Fence, Log};
use synod_wire::{Clock, Message, Token};
use tokio::sync::watch;
use tokio::time::Instant;

/// What the controller is connected to.
pub struct Parts {
    /// The replicated log.
    pub log: Log,
    /// Its fencing, which must count time from `epoch` too.
    pub fence: Arc<Fence>,
    /// The process.
    pub host: Box<dyn Host>,
    /// The contracts.
    pub contracts: Arc<dyn Contracts>,
    /// All times in milliseconds count from here.
    pub epoch: Instant,
    /// True while the node ends its own registration.
    pub leaving: watch::Receiver<bool>,
}

/// Why a turn began.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wake {
    /// Only time has passed.
    Deadline,
    /// The log has changed.
    Log,
    /// Anything else has happened.
    Event,
}

/// What the caller does for the election core.
#[expect(
    clippy::large_enum_variant,
    reason = "carried out at once, never stored"
)]
pub enum Output {
    /// Signs and sends a message to one member, or to all.
    Send(Option<Token>, Message),
    /// Passes a leader's vector clock to the ledger, as [`synod_election::Effect::Baseline`].
    Baseline(Token, Clock),
    /// Tells the operator.
    Notice(Notice),
}
