//! Reports the key-value store's NOSPACE alarm to the log and the webhook.

use crate::observe::alerts::{Notifier, Topic};
use crate::observe::messages::Severity;
use std::sync::Arc;
use std::time::Duration;
use synod_wire::Token;

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// `/status` lists it among its alarms, and `synod check` recognises it by the word NOSPACE.
pub(crate) const FULL: &str = "the key-value store has reached its quota (NOSPACE) and refuses puts. Delete keys and compact, or \
    raise --kv-quota. Then run etcdctl alarm disarm";

/// Runs until it is aborted.
pub(crate) async fn run(me: Token, is_full: impl Fn() -> bool, notifier: Arc<Notifier>) {
    let mut full = false;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let was_full = std::mem::replace(&mut full, is_full());
        if full && !was_full {
            notifier.report(me, Severity::Warn, FULL);
            notifier.raise(Topic::KvNoSpace, FULL);
        } else if was_full && !full {
            notifier.report(me, Severity::Info, "the key-value store accepts puts again");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicBool, Ordering};

    #[tokio::test(start_paused = true)]
    async fn each_alarm_raises_one_alert() {
        let (notifier, full) = (Arc::<Notifier>::default(), Arc::<AtomicBool>::default());
        let (mut topics, shown) = (notifier.topics(), Arc::clone(&full));
        tokio::spawn(run(
            Token(1),
            move || shown.load(Ordering::Relaxed),
            notifier,
        ));
        for (is_full, alerts) in [(false, 0), (true, 1), (false, 1), (true, 2)] {
            full.store(is_full, Ordering::Relaxed);
            tokio::time::sleep(CHECK_EVERY * 5).await;
            assert_eq!(topics.len(), alerts);
        }
        assert_eq!(topics.recv().await.unwrap().0.name(), "kv_no_space");
    }
}
