//! Waiting for the chain, the provider and the nodes.

use anyhow::Result;
use std::time::{Duration, Instant};

const FIRST_REPORT: Duration = Duration::from_secs(5);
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
    let (began, mut report_at) = (Instant::now(), FIRST_REPORT);
    loop {
        let why = match attempt().await {
            Ok(value) => return Ok(value),
            Err(why) => why,
        };
        if began.elapsed() >= timeout {
            return Err(why.context(format!("gave up after {} s", timeout.as_secs())));
        }
        if began.elapsed() >= report_at {
            report_at = began.elapsed() + REPORT_INTERVAL;
            synod_command::output::warn(&format!(
                "waiting: {} ({} s of {} s)",
                synod_command::output::plain(&format!("{why:#}")),
                began.elapsed().as_secs(),
                timeout.as_secs()
            ));
        }
        let pause =
            (began.elapsed() / 4).clamp(Duration::from_millis(200), Duration::from_secs(10));
        tokio::time::sleep(pause).await;
    }
}
