//! Turns the list of conditions into log lines and webhook alerts.

use crate::observe::alerts::{Notifier, Topic};
use crate::observe::messages::Severity;
use crate::observe::volumes::Problem;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_api::types::Condition;
use synod_wire::Token;
use tokio::time::Instant;

/// The codes that are raised from the list. The other alerts report an event, and are raised where it happens.
const ALERTS: &[&str] = &[
    "anchor_conflict",
    "anchor_overdue",
    "backup_failed",
    "backup_overdue",
    "contradiction",
    crate::observe::import::ABANDONED,
    "kv_namespace_no_space",
    "kv_no_space",
    "log_damaged",
    "log_stopped",
    "memory_full",
    "no_confidence",
    "tcb_update",
    super::members::LOST,
    Problem::NotServed.code(),
    Problem::BucketStuck.code(),
    Problem::CheckpointOverdue.code(),
];
const REPEAT_EVERY: Duration = Duration::from_secs(12 * 3_600);
/// A restarted node dates unanchored entries at the last anchor, so it often sees a short overdue period.
const OVERDUE_DELAY_MAX: Duration = Duration::from_secs(60);
/// A failover of an application ends sooner.
const VOLUME_DELAY: Duration = Duration::from_secs(60);

#[derive(Clone, Copy)]
struct Schedule {
    due: Instant,
    is_raised: bool,
}

/// The listed conditions, by topic and cause.
#[derive(Default)]
pub(crate) struct Alerting(BTreeMap<(Topic, String), Schedule>);

impl Alerting {
    /// Raises each new condition, repeats those that last, and logs those that have ended.
    pub(crate) fn update(
        &mut self,
        me: Token,
        notifier: &Notifier,
        conditions: &[Condition],
        anchor_interval: Duration,
    ) {
        let (mut before, now) = (std::mem::take(&mut self.0), Instant::now());
        for condition in conditions {
            let Some(&code) = ALERTS.iter().find(|it| **it == condition.code) else {
                continue;
            };
            let topic = Topic::Condition(code, condition.node.map(Token));
            let delay = match code {
                "anchor_overdue" => anchor_interval.min(OVERDUE_DELAY_MAX),
                "backup_failed" if !condition.is_critical() => continue,
                _ if code.starts_with("volume_") => VOLUME_DELAY,
                _ => Duration::ZERO,
            };
            let key = (topic, condition.cause.clone());
            let mut schedule = before.remove(&key).unwrap_or(Schedule {
                due: now + delay,
                is_raised: false,
            });
            if now >= schedule.due {
                let text = condition.to_string();
                notifier.report(me, Severity::Warn, &text);
                notifier.raise(topic, &text);
                (schedule.due, schedule.is_raised) = (now + REPEAT_EVERY, true);
            }
            self.0.insert(key, schedule);
        }
        for ((topic, _), schedule) in before {
            if schedule.is_raised && !self.0.keys().any(|(listed, _)| *listed == topic) {
                let text = format!("the condition {} has ended", topic.name());
                notifier.report(me, Severity::Info, &text);
            }
        }
    }
}
