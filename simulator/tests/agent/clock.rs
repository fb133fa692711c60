//! Shortens the wait for the idle timeout of a simulator that runs in the test's own runtime.

use std::time::Duration;

/// Moves tokio's clock forward by 14 s, which is just less than the timeout. The steps leave the connections time to
/// become idle.
pub async fn skip_most_of_the_idle_timeout() {
    for _ in 0..14 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        tokio::time::pause();
        tokio::time::advance(Duration::from_millis(950)).await;
        tokio::time::resume();
    }
}
