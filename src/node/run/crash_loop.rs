//! Slows down a node that keeps failing under `--auto-restart`. Each start costs RPC requests, and Docker restarts
//! at once a container that has run for ten seconds. `identity::boot::restarts` protects the wallet.

use crate::datadir::DataDir;
use crate::observe::status::{Missing, Phase, SharedStatus};
use std::sync::Arc;
use std::time::Duration;

/// The number of starts since the last clean stop or long run. Counting starts also covers a kill by the kernel.
const FILE: &str = "starts.json";
const FAILURES_BEFORE_PAUSE: u32 = 10;
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(30 * 60);
const STABLE_AFTER: Duration = Duration::from_secs(10 * 60);

/// Counts this start, and waits if the previous ones have failed.
pub(super) async fn begin(disk: &DataDir, status: &SharedStatus) {
    let failures: u32 = disk.read_json(FILE).ok().flatten().unwrap_or(0);
    if let Err(why) = disk.write_json(FILE, &failures.saturating_add(1)) {
        tracing::warn!("{why}");
    }
    let Some(pause) = pause_after(failures) else {
        return;
    };
    let missing = Missing {
        what: "the next start",
        expected: format!("a pause of {} s", pause.as_secs()),
        found: format!("{failures} failed runs in a row"),
        remedy: "The node's log has the cause. To skip the pause, stop and start the container or its CVM".to_owned(),
    };
    status.wait(Phase::WaitingForChain, missing);
    tokio::time::sleep(pause).await;
}

pub(super) async fn reset_when_stable(disk: Arc<DataDir>) {
    tokio::time::sleep(STABLE_AFTER).await;
    reset(&disk);
}

pub(super) fn reset(disk: &DataDir) {
    if let Err(why) = disk.remove(FILE) {
        tracing::warn!("{why}");
    }
}

fn pause_after(failures: u32) -> Option<Duration> {
    let factor = 2u32.saturating_pow(failures.checked_sub(FAILURES_BEFORE_PAUSE)?);
    Some(PAUSE_MIN.saturating_mul(factor).min(PAUSE_MAX))
}
