//! The leader's duties: it expires leases, replicates its quota and compacts. With nothing to do, it writes nothing.

pub mod namespaces;

use crate::settings::{Retention, Settings};
use crate::shared::{Shared, TICK, now_ms};
use std::time::Duration;
use synod_kv::{Command, Kv, Response};
use synod_log::{Handle, Log, StateMachine as _, StateRef};
use tokio::time::Instant;

/// After this long without being able to write, the leader renews all leases, because their owners could not.
const OUTAGE_MIN: Duration = Duration::from_secs(1);
/// The time between two compactions, unless the quota is near.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(10);

/// When this node last did something.
#[derive(Default)]
struct Last {
    led: Option<Instant>,
    compacted: Option<Instant>,
}

/// Runs for ever, and acts while this node leads.
pub async fn run(shared: &Shared, log: &Handle<Kv>) {
    let mut last = Last::default();
    loop {
        let has_more = is_leading(shared, log) && step(shared, log, &mut last).await;
        if !has_more {
            tokio::time::sleep(TICK).await;
        }
    }
}

fn is_leading(shared: &Shared, log: &Log) -> bool {
    shared.node.leader() == Some(shared.settings.token) && log.feature_level() >= Kv::LEVEL
}

fn is_older(at: Option<Instant>, age: Duration) -> bool {
    at.is_none_or(|at| at.elapsed() >= age)
}

/// Writes at most one command, and returns whether the next may follow at once.
async fn step(shared: &Shared, log: &Handle<Kv>, last: &mut Last) -> bool {
    let Some(command) = log.read_local(|kv| next_command(kv, &shared.settings, last)) else {
        last.led = Some(Instant::now());
        return false;
    };
    let began = Instant::now();
    // The command queues behind the keep-alives that have already arrived.
    let response = match log.submit(command.clone()).await {
        Ok(response) => response,
        Err(why) => {
            tracing::debug!(%why, ?command, "the leader could not maintain the key-value store");
            return false;
        }
    };
    last.led = Some(began);
    match (command, response) {
        (_, Err(_)) => return false,
        (_, Ok(Response::Expired { leases, .. })) => {
            shared.leases_expired.add(leases);
            return leases > 0;
        }
        (Command::Compact { .. }, Ok(_)) => {
            shared.compactions.add(1);
            last.compacted = Some(began);
        }
        // If the disk is always this slow, leases still have to expire.
        (Command::RenewLeases, Ok(_)) => last.led = Some(Instant::now()),
        _ => {}
    }
    true
}

fn next_command(kv: &StateRef<Kv>, settings: &Settings, last: &Last) -> Option<Command> {
    if let Some(expiry_ms) = kv.next_expiry_ms() {
        if is_older(last.led, OUTAGE_MIN) {
            return Some(Command::RenewLeases);
        }
        if expiry_ms <= now_ms(kv.log) {
            return Some(Command::Expire);
        }
    }
    if kv.quota_bytes() != settings.quota_bytes {
        let bytes = settings.quota_bytes;
        return Some(Command::SetQuota { bytes });
    }
    let turn_ms = is_older(last.compacted, COMPACTION_INTERVAL).then(|| now_ms(kv.log));
    compaction(kv, settings.retention, turn_ms, u64::MAX)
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
        Retention::Off => 0,
        Retention::Age(age) => {
            let age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
            kv.revision_at(now_ms.saturating_sub(age_ms))
        }
        Retention::Revisions(count) => kv.revision().saturating_sub_unsigned(count),
    }
}
