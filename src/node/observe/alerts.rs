//! Messages and alerts for the operator. Messages go to prompts and the event stream, and alerts go to the webhook.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use synod_wire::Token;
use tokio::sync::{broadcast, mpsc};

/// Lines that a slow reader may be behind.
const LINES_MAX: usize = 512;
/// Lines of this process that a late reader may still have.
const KEPT_MAX: usize = 128;
/// Alerts that wait for the webhook.
const ALERTS_MAX: usize = 64;

/// Trouble that an operator hears of wherever he is (`webhook`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Alert {
    /// The registration ends, and with it the vote.
    AttestationExpires,
    /// The wallet pays fewer elections than it should, or none today.
    GasLow,
    /// Nothing can be written here until somebody makes room.
    DiskFull,
    /// A member is not heard any more.
    Suspected(Token),
    /// We led, and somebody else does, or nobody.
    Deposed,
    /// A member restarted with less than it had.
    OlderDisk(Token),
    /// A member's log is another one than that of the others.
    Diverged(Token),
    /// An entry of the log did not fit and did nothing; who led then.
    Alarm(Option<Token>),
}

impl Alert {
    /// As told.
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

    /// Whom it is about; none = ourselves.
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
    /// Intel's current or coming TCB level demotes this platform.
    TcbUpdate,
    /// This node does not see the cluster commit writes.
    WritesStalled,
    WritesResumed,
}

impl From<Alert> for Topic {
    fn from(alert: Alert) -> Self {
        Self::Alert(alert)
    }
}

impl Topic {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Alert(alert) => alert.name(),
            Self::TcbUpdate => "tcb_update",
            Self::WritesStalled => "writes_stalled",
            Self::WritesResumed => "writes_resumed",
        }
    }

    pub(crate) fn about(self) -> Option<Token> {
        match self {
            Self::Alert(alert) => alert.about(),
            Self::TcbUpdate | Self::WritesStalled | Self::WritesResumed => None,
        }
    }
}

/// The queue to the webhook.
enum AlertQueue {
    Alerts(mpsc::Sender<(Alert, String)>),
    Topics(mpsc::Sender<(Topic, String)>),
}

/// Delivers messages and alerts to their subscribers.
pub struct Notifier {
    lines: broadcast::Sender<String>,
    kept: Mutex<VecDeque<String>>,
    alerts: Mutex<Option<AlertQueue>>,
}

impl Default for Notifier {
    fn default() -> Self {
        Self {
            lines: broadcast::channel(LINES_MAX).0,
            kept: Mutex::default(),
            alerts: Mutex::default(),
        }
    }
}

impl Notifier {
    /// A line for people, already prefixed.
    pub fn say(&self, line: String) {
        // held while the line is sent: who subscribes has each line once, among the kept or from the channel
        let mut kept = self.kept();
        if kept.len() == KEPT_MAX {
            kept.pop_front();
        }
        kept.push_back(line.clone());
        // nobody listens: the log has it too
        let _ = self.lines.send(line);
    }

    /// The last lines of this process so far, and those from now on.
    pub fn lines(&self) -> (Vec<String>, broadcast::Receiver<String>) {
        let kept = self.kept();
        (kept.iter().cloned().collect(), self.lines.subscribe())
    }

    /// From now on alerts go there; those that find no room are dropped, since the log has them too.
    pub fn alerts(&self) -> mpsc::Receiver<(Alert, String)> {
        let (sender, alerts) = mpsc::channel(ALERTS_MAX);
        *self.alert_queue() = Some(AlertQueue::Alerts(sender));
        alerts
    }

    /// Like [`Self::alerts`], for every topic.
    pub(crate) fn topics(&self) -> mpsc::Receiver<(Topic, String)> {
        let (sender, topics) = mpsc::channel(ALERTS_MAX);
        *self.alert_queue() = Some(AlertQueue::Topics(sender));
        topics
    }

    /// Tell whoever wants to hear of trouble.
    pub fn alert(&self, alert: Alert, text: &str) {
        self.raise(alert.into(), text);
    }

    pub(crate) fn raise(&self, topic: Topic, text: &str) {
        let text = text.to_owned();
        let dropped = match (&*self.alert_queue(), topic) {
            (Some(AlertQueue::Topics(queue)), _) => queue.try_send((topic, text)).is_err(),
            (Some(AlertQueue::Alerts(queue)), Topic::Alert(alert)) => {
                queue.try_send((alert, text)).is_err()
            }
            (Some(AlertQueue::Alerts(_)) | None, _) => false,
        };
        if dropped {
            tracing::warn!(
                alert = topic.name(),
                "the webhook queue is full; alert dropped"
            );
        }
    }

    fn alert_queue(&self) -> MutexGuard<'_, Option<AlertQueue>> {
        self.alerts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn kept(&self) -> MutexGuard<'_, VecDeque<String>> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
