//! Waiting for the chain, the provider and the nodes.

use anyhow::Result;
use std::time::{Duration, Instant};

const REPORT_INTERVAL: Duration = Duration::from_secs(20);

/// The deployment cannot go on until somebody signs, or until the upgrade delay ends.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Paused(pub String);

/// Repeats `attempt` until it succeeds, and reports from time to time why it fails.
pub(super) async fn until<T>(
    timeout: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let (began, mut reported) = (Instant::now(), Instant::now());
    loop {
        let why = match attempt().await {
            Ok(value) => return Ok(value),
            Err(why) => why,
        };
        if began.elapsed() >= timeout {
            return Err(why.context(format!("gave up after {} s", timeout.as_secs())));
        }
        if reported.elapsed() >= REPORT_INTERVAL {
            reported = Instant::now();
            synod_command::output::warn(&format!(
                "waiting: {}",
                synod_command::output::plain(&format!("{why:#}"))
            ));
        }
        let pause =
            (began.elapsed() / 4).clamp(Duration::from_millis(200), Duration::from_secs(10));
        tokio::time::sleep(pause).await;
    }
}
