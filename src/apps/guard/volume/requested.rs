//! Ends the wait of a copy that has stopped for a requested restore.

use super::context::note;
use super::engine::Engine;
use std::convert::Infallible;
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_secs(1);
/// An owner who has gone away must not leave the application down.
const WAIT_MAX: Duration = Duration::from_secs(15 * 60);

/// Starts guard again without the restore, once another copy has carried it out, or nobody has approved it.
pub(crate) async fn end_wait(engine: &Engine) -> Infallible {
    let (status, began, mut first) = (&engine.context.session.status, Instant::now(), None);
    while status.control.is_restoring() {
        if status.is_waiting()
            && let Ok((reading, _)) = engine.look().await
        {
            let last = note(&reading).map(|it| it.restored);
            let is_over = *first.get_or_insert(last) != last || began.elapsed() >= WAIT_MAX;
            if is_over && status.is_waiting() {
                tracing::info!("this copy no longer waits for the restore");
                status.control.restart();
                break;
            }
        }
        tokio::time::sleep(POLL).await;
    }
    std::future::pending().await
}
