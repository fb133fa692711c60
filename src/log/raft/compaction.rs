//! Compacts the log up to the second-newest snapshot, so that a member that lags only a little receives entries instead
//! of a snapshot.

use super::Inner;
use super::membership::matched;
use super::types::Types;
use crate::format::types::log_index;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver as _;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::timeout;

/// Reacts to new snapshots until the log is closed or dropped.
pub async fn run(log: Weak<Inner>) {
    let Some(inner) = log.upgrade() else { return };
    let (mut metrics, mut closed) = (inner.raft.metrics(), inner.closed.subscribe());
    let mut snapshots = inner.out.snapshots.news();
    drop(inner);
    let mut written = *snapshots.borrow_and_update();
    // The newest snapshot that Raft knows, and the index up to which it was told to purge.
    let (mut announced, mut purged) = (written.last, 0);
    loop {
        // The metrics change a dozen times for each entry, so they are watched only while there is work.
        let is_behind = written.last != announced || purged < written.last_but_one;
        let more = tokio::select! {
            changed = metrics.changed(), if is_behind => changed.is_ok(),
            changed = snapshots.changed() => changed.is_ok(),
            _ = closed.changed() => false,
        };
        let Some(log) = log.upgrade().filter(|_| more) else {
            return;
        };
        written = *snapshots.borrow_and_update();
        let trigger = log.raft.trigger();
        if written.last != announced {
            match trigger.snapshot().await {
                Ok(()) => announced = written.last,
                Err(why) => tracing::debug!(%why, "cannot notify Raft of the snapshot"),
            }
        }
        // Raft purges nothing before it has looked at the snapshot, which it does in its own time.
        let upto = written.last_but_one;
        if purged < upto && log_index(log.metrics().snapshot) >= upto {
            match trigger.purge_log(upto - 1).await {
                Ok(()) => purged = upto,
                Err(why) => tracing::debug!(%why, "cannot compact the log"),
            }
        }
    }
}

impl Inner {
    /// Before a newcomer gets the log. Where no entry has gone yet he would be sent all of them, and check signatures that the others have checked. So at this
    /// leader those before the newest snapshot go first, and he gets that, if most members vouch for it, and what follows. False: it is being written.
    ///
    /// They stay while a voter lacks some of them, and the newcomer gets all: a state needs the word of others, and whoever could give it may be the next to fail.
    pub async fn make_way(&self, deadline: Duration) -> bool {
        let is_due = self.log_state(|state| state.schedule.is_due());
        if is_due || timeout(deadline, self.out.snapshots.idle()).await.is_err() {
            return false;
        }
        let newest = self.out.snapshots.last().map(|(last, _)| last);
        let Some(last) = newest.filter(|_| self.out.store.purged().is_none()) else {
            return true;
        };
        let me = self.token.0;
        let may_go = move |metrics: &RaftMetrics<Types>| {
            let mut voters = metrics.membership_config.voter_ids();
            let all_have = voters.all(|id| id == me || matched(metrics, id) >= Some(last.into()));
            // Raft lets nothing go before it has heard of the snapshot
            all_have && metrics.snapshot >= Some(last.into())
        };
        let waiting = self.raft.wait(Some(deadline));
        let what = "compacting up to the newest snapshot that all voters have reached";
        let gone = match waiting.metrics(may_go, what).await {
            Ok(_) => {
                let purging = self.raft.trigger().purge_log(last.index).await;
                purging.map_err(|why| why.to_string())
            }
            Err(why) => Err(why.to_string()),
        };
        if let Err(why) = gone {
            tracing::debug!(%why, "the log is not compacted, so new members receive every entry");
        }
        true
    }
}
