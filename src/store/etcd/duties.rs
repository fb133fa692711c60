//! The leader's duties: it expires leases, replicates its quota and compacts. With nothing to do, it writes nothing.
//! Expiry has its own loop, so that it cannot starve compaction.

pub(crate) mod expiry;
pub(crate) mod namespaces;

use crate::settings::{Retention, Settings};
use crate::shared::{Shared, TICK, now_ms};
use std::time::Duration;
use synod_kv::{Command, Kv, Namespaces};
use synod_log::{FeatureLevel, Handle, Log, StateRef};
use tokio::time::Instant;

/// The time between two compactions, unless the quota is near.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(10);

/// Runs for ever, and acts while this node leads.
pub(crate) async fn run(shared: &Shared, log: &Handle<Kv>) {
    let mut compacted = None;
    loop {
        let has_more = is_leading(shared, log) && step(shared, log, &mut compacted).await;
        if !has_more {
            shared.capacity.sleep_until_wanted(TICK).await;
        }
    }
}

fn is_leading(shared: &Shared, log: &Log) -> bool {
    shared.node.leader() == Some(shared.settings.token)
        && log.feature_level() >= FeatureLevel::REQUIRED
}

fn is_older(at: Option<Instant>, age: Duration) -> bool {
    at.is_none_or(|at| at.elapsed() >= age)
}

/// Writes at most one command, and returns whether the next may follow at once.
async fn step(shared: &Shared, log: &Handle<Kv>, compacted: &mut Option<Instant>) -> bool {
    let history_bytes_max = shared.capacity.history_bytes_max(log);
    let settings = &shared.settings;
    let decided_bytes =
        log.with_state(|state| Some(state.get::<Namespaces>().quota_decision()?.shared_bytes));
    let quota_bytes = decided_bytes.unwrap_or(settings.quota_bytes);
    let Some(command) =
        log.read_local(|kv| next_command(kv, settings, quota_bytes, *compacted, history_bytes_max))
    else {
        return false;
    };
    let response = log.submit_as_leader(command.clone()).await;
    match (&response, command) {
        (Err(why), command) => {
            tracing::debug!(%why, ?command, "the leader could not maintain the key-value store")
        }
        (Ok(Ok(_)), Command::Compact { .. }) => {
            shared.compactions.add(1);
            *compacted = Some(Instant::now());
        }
        (Ok(_), _) => {}
    }
    matches!(response, Ok(Ok(_)))
}

/// Whether writes must not drop history.
fn keeps_history(settings: &Settings) -> bool {
    settings.retention == Retention::Off
}

fn next_command(
    kv: &StateRef<Kv>,
    settings: &Settings,
    quota_bytes: u64,
    compacted: Option<Instant>,
    history_bytes_max: u64,
) -> Option<Command> {
    if kv.keeps_history() != keeps_history(settings) {
        return Some(Command::KeepHistory(!kv.keeps_history()));
    }
    if kv.quota_bytes() != quota_bytes {
        return Some(Command::SetQuota { bytes: quota_bytes });
    }
    let turn_ms = is_older(compacted, COMPACTION_INTERVAL).then(|| now_ms(kv.log));
    compaction(kv, settings.retention, turn_ms, history_bytes_max)
}

/// The next step in compacting a store. Retention applies only if there is a `turn_ms`, which is the current time.
/// History that exceeds the free part of the quota, or `history_bytes_max`, does not wait for that.
fn compaction(
    kv: &Kv,
    retention: Retention,
    turn_ms: Option<u64>,
    history_bytes_max: u64,
) -> Option<Command> {
    if kv.is_sweeping() {
        return Some(Command::Sweep);
    }
    if retention == Retention::Off || kv.history_bytes() == 0 {
        return None;
    }
    let oldest = kv.compacted_revision().max(1);
    let free_bytes = kv.quota_bytes().saturating_sub(kv.used_bytes());
    let revision = match kv.history_bytes() > free_bytes.min(history_bytes_max) {
        // Dropping only the older half spares the watchers that are slightly behind.
        true => oldest + (kv.revision() - oldest + 1) / 2,
        false => retention_limit(kv, retention, turn_ms?),
    };
    (revision > oldest).then_some(Command::Compact { revision })
}

/// The oldest revision that has to be kept at this time.
fn retention_limit(kv: &Kv, retention: Retention, now_ms: u64) -> i64 {
    match retention {
        Retention::Off | Retention::Space => 0,
        Retention::Age(age) => {
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            kv.revision_at(now_ms.saturating_sub(age_ms))
        }
        Retention::Revisions(count) => kv.revision().saturating_sub_unsigned(count),
    }
}
