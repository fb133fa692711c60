//! Messages and alerts for the operator. Messages go to prompts and the event stream, and alerts go to the webhook.

use crate::{lock, observe::messages::Severity};

use sha2::{Digest, Sha256};
use std::collections::VecDeque;
use std::sync::Mutex;
use synod_wire::Token;
use tokio::sync::{broadcast, mpsc};

/// How far a subscriber may fall behind.
const LINES_MAX: usize = 512;
/// Recent messages that a new subscriber receives.
const HISTORY_MAX: usize = 128;
/// Alerts that wait for the webhook.
const ALERTS_MAX: usize = 64;

/// A condition that is sent to the webhook.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alert {
    /// The registration is about to expire, and with it this node's vote.
    AttestationExpires,
    /// The wallet can pay for too few elections.
    GasLow,
    /// The disk is full.
    DiskFull,
    /// A member has missed its heartbeats.
    Suspected(Token),
    /// This node is no longer the leader.
    Deposed,
    /// A member restarted with a shorter log.
    OlderDisk(Token),
    /// A member's log has diverged.
    Diverged(Token),
    /// An invalid log entry was applied as a no-op. The token is the leader that wrote it.
    Alarm(Option<Token>),
}

impl Alert {
    /// The `event` field of the webhook's body.
    pub fn name(self) -> &'static str {
        match self {
            Self::AttestationExpires => "attestation_expires",
            Self::GasLow => "gas_low",
            Self::DiskFull => "disk_full",
            Self::Suspected(_) => "suspected",
            Self::Deposed => "deposed",
            Self::OlderDisk(_) => "older_disk",
            Self::Diverged(_) => "diverged",
            Self::Alarm(_) => "alarm",
        }
    }

    /// The member concerned. `None` is this node.
    pub fn about(self) -> Option<Token> {
        match self {
            Self::Suspected(token) | Self::OlderDisk(token) | Self::Diverged(token) => Some(token),
            Self::Alarm(leader) => leader,
            Self::AttestationExpires | Self::GasLow | Self::DiskFull | Self::Deposed => None,
        }
    }
}

/// What a webhook call is about. [`Alert`] is public and exhaustive, so further kinds go here.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Topic {
    Alert(Alert),
    /// An entry of the list of conditions: its code, and the member that it concerns.
    Condition(&'static str, Option<Token>),
    /// This node does not see the cluster commit writes.
    WritesStalled,
    WritesResumed,
    /// A member's program cannot run at the cluster's feature level.
    Incompatible(Token),
    /// Part of the trade history on this node's disk is damaged or missing.
    HistoryDamaged,
    /// A hash is inside its delay. The digest of the text keeps one such alert from suppressing another.
    UpgradePending([u8; 32]),
}

impl From<Alert> for Topic {
    fn from(alert: Alert) -> Self {
        Self::Alert(alert)
    }
}

impl Topic {
    pub(crate) fn upgrade_pending(text: &str) -> Self {
        Self::UpgradePending(Sha256::digest(text).into())
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Alert(alert) => alert.name(),
            Self::Condition(code, _) => code,
            Self::WritesStalled => "writes_stalled",
            Self::WritesResumed => "writes_resumed",
            Self::Incompatible(_) => "incompatible",
            Self::HistoryDamaged => "history_damaged",
            Self::UpgradePending(_) => "upgrade_pending",
        }
    }

    pub(crate) fn about(self) -> Option<Token> {
        match self {
            Self::Alert(alert) => alert.about(),
            Self::Condition(_, member) => member,
            Self::Incompatible(token) => Some(token),
            Self::WritesStalled
            | Self::WritesResumed
            | Self::HistoryDamaged
            | Self::UpgradePending(_) => None,
        }
    }
}

/// Delivers messages and alerts to their subscribers.
pub struct Notifier {
    lines: broadcast::Sender<String>,
    history: Mutex<VecDeque<String>>,
    alerts: Mutex<Option<mpsc::Sender<(Topic, String)>>>,
}

impl Default for Notifier {
    fn default() -> Self {
        Self {
            lines: broadcast::channel(LINES_MAX).0,
            history: Mutex::default(),
            alerts: Mutex::default(),
        }
    }
}

impl Notifier {
    /// Logs a message of node `me`, and publishes it unless it is for debugging.
    pub(crate) fn report(&self, me: Token, severity: Severity, text: &str) {
        self.report_apart(me, severity, text, text);
    }

    /// Like [`Self::report`], with another text for the log, which the host and others can read.
    pub(crate) fn report_apart(&self, me: Token, severity: Severity, logged: &str, private: &str) {
        match severity {
            Severity::Warn => tracing::warn!("Node {me}: {logged}"),
            Severity::Info => tracing::info!("Node {me}: {logged}"),
            Severity::Debug => return tracing::debug!("Node {me}: {logged}"),
        }
        self.say(format!("Node {me}: {private}"));
    }

    /// Publishes a message that already has its `Node N:` prefix.
    pub fn say(&self, line: String) {
        // Sending under the lock gives a new subscriber each message exactly once.
        let mut history = lock(&self.history);
        if history.len() == HISTORY_MAX {
            history.pop_front();
        }
        history.push_back(line.clone());
        // Without a subscriber, the message is still in the log.
        let _ = self.lines.send(line);
    }

    /// Returns the recent messages, and subscribes to later ones.
    pub fn lines(&self) -> (Vec<String>, broadcast::Receiver<String>) {
        let history = lock(&self.history);
        (history.iter().cloned().collect(), self.lines.subscribe())
    }

    /// Subscribes to all alerts, and replaces the previous subscriber.
    pub(crate) fn topics(&self) -> mpsc::Receiver<(Topic, String)> {
        let (sender, receiver) = mpsc::channel(ALERTS_MAX);
        *lock(&self.alerts) = Some(sender);
        receiver
    }

    /// Raises an alert. It is dropped if the webhook's queue is full.
    pub fn alert(&self, alert: Alert, text: &str) {
        self.raise(alert.into(), text);
    }

    pub(crate) fn raise(&self, topic: Topic, text: &str) {
        if lock(&self.alerts)
            .as_ref()
            .is_some_and(|sender| sender.try_send((topic, text.to_owned())).is_err())
        {
            tracing::warn!(
                alert = topic.name(),
                "the webhook queue is full; alert dropped"
            );
        }
    }
}
