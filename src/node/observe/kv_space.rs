//! Reports the key-value store's NOSPACE alarm, full namespaces and full memory to the log and the webhook.

use crate::observe::alerts::{Notifier, Topic};
use crate::observe::messages::Severity;
use std::sync::Arc;
use std::time::Duration;
use synod_etcd::Metrics;
use synod_wire::Token;

const CHECK_EVERY: Duration = Duration::from_secs(2);
/// `/status` lists it among its alarms, and `synod check` recognises it by the word NOSPACE.
pub(crate) const FULL: &str = "the key-value store has reached its quota (NOSPACE) and refuses puts. Delete keys and compact, or \
    raise --kv-quota. Then run etcdctl alarm disarm";
const NAMESPACE_FULL: &str = "an application's namespace is full and refuses puts. The application must delete keys and \
    disarm its alarm, or the cluster needs a higher --kv-app-quota or --kv-all-apps-quota";

/// `/status` lists it among its alarms, and `synod check` recognises it by the word `memory_full`.
pub(crate) fn memory_full(member: Token) -> String {
    format!(
        "the store fills the memory of node {member} (memory_full), so puts that do not fit are refused. Delete keys, \
         or restart that node with more memory"
    )
}

/// Runs until it is aborted.
pub(crate) async fn run(me: Token, metrics: impl Fn() -> Metrics, notifier: Arc<Notifier>) {
    let (mut full, mut full_namespaces) = (false, 0);
    let mut full_member = None;
    loop {
        tokio::time::sleep(CHECK_EVERY).await;
        let now = metrics();
        if std::mem::replace(&mut full_namespaces, now.namespaces_no_space) < full_namespaces {
            notifier.report(me, Severity::Warn, NAMESPACE_FULL);
            notifier.raise(Topic::NamespaceNoSpace, NAMESPACE_FULL);
        }
        if std::mem::replace(&mut full_member, now.full_member) != full_member {
            match full_member {
                Some(member) => {
                    let text = memory_full(member);
                    notifier.report(me, Severity::Warn, &text);
                    notifier.raise(Topic::MemoryFull(member), &text);
                }
                None => notifier.report(me, Severity::Info, "there is memory for puts again"),
            }
        }
        let was_full = std::mem::replace(&mut full, now.no_space);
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

    #[tokio::test(start_paused = true)]
    async fn each_alarm_raises_one_alert() {
        let (notifier, (metrics, shown)) = (
            Arc::<Notifier>::default(),
            tokio::sync::watch::channel(Metrics::default()),
        );
        let mut topics = notifier.topics();
        tokio::spawn(run(Token(1), move || shown.borrow().clone(), notifier));
        let (shared, app) = (Some("kv_no_space"), Some("kv_namespace_no_space"));
        for (state, alert) in [
            ((false, 0), None),
            ((true, 0), shared),
            ((false, 1), app),
            ((false, 2), app),
            ((true, 1), shared),
            ((true, 0), None),
        ] {
            metrics.send_modify(|it| (it.no_space, it.namespaces_no_space) = state);
            tokio::time::sleep(CHECK_EVERY * 5).await;
            assert_eq!(topics.try_recv().ok().map(|it| it.0.name()), alert);
            assert!(topics.is_empty());
        }
        metrics.send_modify(|it| it.full_member = Some(Token(2)));
        tokio::time::sleep(CHECK_EVERY * 5).await;
        assert_eq!(topics.try_recv().unwrap().0.name(), "memory_full");
        assert!(topics.is_empty());
    }
}
