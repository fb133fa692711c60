//! Reports stalled writes to the webhook, and notices when the driver itself is blocked, for example on a hung disk.
//! It runs in a task of its own, because a blocked driver would leave its last status standing.

use crate::driver::stalls::stuck_disk;
use crate::observe::alerts::{Notifier, Topic};
use crate::observe::status::{Phase, SharedStatus};
use std::sync::Arc;
use std::time::Duration;

/// Rounds are counted instead of time, so a pause of the whole process is not taken for a fault.
const ROUND: Duration = Duration::from_millis(250);
const BLOCKED_AFTER_ROUNDS: u64 = 12;
const ALERT_AFTER_ROUNDS: u64 = 12;
/// A little over the minute in which the webhook drops repeated alerts, so a second stall is never hidden.
const REPEAT_EVERY_ROUNDS: u64 = 260;

/// Runs until it is aborted.
pub(crate) async fn run(status: Arc<SharedStatus>, notifier: Arc<Notifier>) {
    let (mut published, mut blocked_rounds, mut stalled_rounds) = (0, 0, 0);
    loop {
        tokio::time::sleep(ROUND).await;
        let before = std::mem::replace(&mut published, status.publications());
        blocked_rounds = if before == published {
            blocked_rounds + 1
        } else {
            0
        };
        if blocked_rounds == BLOCKED_AFTER_ROUNDS {
            status.update(|snapshot| snapshot.is_leading = false);
            status.show_commits(false);
            status.wait(Phase::ReadOnly, stuck_disk("a blocked event loop"));
        }
        if let Some(summary) =
            status.look(|snapshot| snapshot.is_stalled().then(|| snapshot.summary.clone()))
        {
            stalled_rounds += 1;
            if stalled_rounds % REPEAT_EVERY_ROUNDS == ALERT_AFTER_ROUNDS {
                notifier.raise(Topic::WritesStalled, &summary);
            }
        } else if status.look(|snapshot| snapshot.phase == Phase::Serving)
            && std::mem::take(&mut stalled_rounds) >= ALERT_AFTER_ROUNDS
        {
            notifier.raise(Topic::WritesResumed, "writes are committed again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_blocked_driver_stops_reporting_writes_and_raises_the_webhook() {
        let (status, notifier) = (
            Arc::new(SharedStatus::default()),
            Arc::new(Notifier::default()),
        );
        let mut topics = notifier.topics();
        let publish = || {
            status.enter(Phase::Serving, "leads term 1");
            status.update(|snapshot| snapshot.is_leading = true);
            status.count_publication();
        };
        tokio::spawn(run(Arc::clone(&status), notifier));
        for _ in 0..100 {
            publish();
            tokio::time::sleep(ROUND).await;
        }
        assert!(status.read().takes_writes() && topics.is_empty());

        assert_eq!(topics.recv().await.unwrap().0, Topic::WritesStalled);
        assert!(!status.read().takes_writes());
        publish();
        assert_eq!(topics.recv().await.unwrap().0, Topic::WritesResumed);
    }
}
