//! Lets a command wait out an endpoint's outage. A node does not: it reports the outage at once and polls again.

use std::time::Duration;

/// How long one request waits. It covers the longest `Retry-After` that is honoured.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(70);

tokio::task_local! {
    static ON_WAIT: fn(&str);
}

/// The running task's listener, if its requests wait out outages.
pub(super) fn listener() -> Option<fn(&str)> {
    ON_WAIT.try_with(|on_wait| *on_wait).ok()
}

/// Runs `work`, and repeats each of its reads for up to 70 s after server errors, timeouts, lost connections and rate
/// limits. `on_wait` gets a message for the user when a request is delayed. Spawned tasks do not inherit this.
pub async fn waiting_out_outages<T>(on_wait: fn(&str), work: impl Future<Output = T>) -> T {
    ON_WAIT.scope(on_wait, work).await
}
