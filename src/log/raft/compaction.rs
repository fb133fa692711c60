//! Entries go when two snapshots stand behind them: up to the last but one. Whoever lacks fewer gets entries, and not the whole state.

use crate::engine::Inner;
use crate::machine::read;
use crate::members::matched;
use crate::raft::{Types, outside};
use openraft::RaftMetrics;
use std::time::Duration;
use tokio::time::timeout;

/// The newest snapshots on disk, by their last entries; 0 = none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Written {
    pub last_but_one: u64,
    pub last: u64,
}

impl Written {
    /// Another one is there.
    pub fn and(self, last: u64) -> Self {
        let last_but_one = if last == self.last {
            self.last_but_one
        } else {
            self.last
        };
        Self { last_but_one, last }
    }
}

/// What the engine has been told of it.
pub struct Compaction {
    told: u64,
    let_go: u64,
}

impl Compaction {
    /// An engine that opened with these has seen them.
    pub fn since(written: Written) -> Self {
        Self {
            told: written.last,
            let_go: 0,
        }
    }

    /// Something is left to do when the engine has moved on.
    pub fn is_behind(&self, written: Written) -> bool {
        written.last != self.told || self.let_go < written.last_but_one
    }

    /// Upon any change. The engine looks at a snapshot in its own time, and lets nothing go before that: so it is asked when it has.
    pub async fn go_on(&mut self, engine: &Inner, written: Written) {
        let trigger = engine.raft.trigger();
        if written.last != self.told {
            match trigger.snapshot().await {
                Ok(()) => self.told = written.last,
                Err(why) => tracing::debug!(%why, "cannot notify Raft of the snapshot"),
            }
        }
        let upto = written.last_but_one;
        if self.let_go >= upto || outside(engine.metrics().snapshot) < upto {
            return;
        }
        match trigger.purge_log(upto - 1).await {
            Ok(()) => self.let_go = upto,
            Err(why) => tracing::debug!(%why, "cannot compact the log"),
        }
    }
}

impl Inner {
    /// Before a newcomer gets the log. Where no entry has gone yet he would be sent all of them, and check signatures that the others have checked. So at this
    /// leader those before the newest snapshot go first, and he gets that, if most members vouch for it, and what follows. False: it is being written.
    ///
    /// They stay while a voter lacks some of them, and the newcomer gets all: a state needs the word of others, and whoever could give it may be the next to fail.
    pub async fn make_way(&self, deadline: Duration) -> bool {
        let is_due = read(&self.out.state).pace.is_due();
        if is_due || timeout(deadline, self.snapshots.idle()).await.is_err() {
            return false;
        }
        let newest = self.snapshots.last().map(|(last, _)| last);
        let Some(last) = newest.filter(|_| self.out.store.purged().is_none()) else {
            return true;
        };
        let me = self.token.0;
        let may_go = move |metrics: &RaftMetrics<Types>| {
            let mut voters = metrics.membership_config.voter_ids();
            let all_have = voters.all(|id| id == me || matched(metrics, id) >= Some(last));
            // the engine lets nothing go before it has heard of the snapshot
            all_have && metrics.snapshot >= Some(last)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_but_one_is_known_however_seldom_somebody_looks() {
        let written = [300, 600, 600, 900]
            .into_iter()
            .fold(Written::default(), Written::and);
        let (last_but_one, last) = (600, 900);
        assert_eq!(written, Written { last_but_one, last });
    }
}
