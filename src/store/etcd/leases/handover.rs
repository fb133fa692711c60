//! Moves deadlines between nodes. A new leader collects them from the voters, and followers then copy the leader's.

use super::messages::{Key, Page, Request, Source};
use super::table::PAGE_LEN;
use super::{CLOCK_POLL, LEADER_POLL, Lessor, TIMEOUT, is_quorum};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_wire::Token;
use tokio::time::{sleep, timeout};

/// How long the leader waits for further voters once a quorum has reported. One of the first may have restarted.
const STRAGGLER_WAIT: Duration = Duration::from_millis(100);
/// More than the store's limits on leases allow.
const PAGES_MAX: usize = 64;
/// Stands for a lease that a node has not reported. Such a lease gets its full time.
const UNKNOWN_MS: i64 = i64::MAX;

type Report = BTreeMap<Key, i64>;

impl Lessor {
    pub(super) async fn keep_informed(&self) {
        loop {
            match (self.own_term(), self.node.leader()) {
                (Some(term), _) if !self.table().has_collected(term) => {
                    _ = self.under_one_leader(self.collect(term)).await
                }
                (Some(term), _) if !self.table().is_informed() => {
                    _ = self.under_one_leader(self.revalidate(term)).await
                }
                (None, Some(leader)) if self.is_active() && !self.table().is_in_step() => {
                    _ = self.under_one_leader(self.copy_from(leader)).await
                }
                _ => {}
            }
            timeout(CLOCK_POLL, self.wanted.notified()).await.ok();
        }
    }

    /// Waits until this leader has collected the deadlines. After a change of the voters, nobody would report them.
    pub(super) async fn until_collected(&self) {
        while self.is_active() && self.table().has_leases_to_collect() {
            self.wanted.notify_one();
            sleep(LEADER_POLL).await;
        }
    }

    /// Lets the leader report its deadlines again after a change of the voters. It has seen every renewal of its term,
    /// so it only has to rule out a later term, as it does for a follower's copy.
    async fn revalidate(&self, term: u64) -> Option<()> {
        let mark = self.table().mark();
        self.confirm(term).await?;
        self.table().revalidate(mark);
        Some(())
    }

    async fn collect(&self, term: u64) -> Option<()> {
        let mark = Some(self.table().mark()).filter(|it| it.term == term)?;
        let (voters, applied) = (mark.voters.clone(), mark.applied);
        let ask =
            |from| async move { Some((from, self.fetch(from, Source::Voter, applied).await?)) };
        let mut asking: FuturesUnordered<_> = BTreeSet::from_iter(voters.iter().flatten().copied())
            .into_iter()
            .map(ask)
            .collect();
        let mut reports = BTreeMap::new();
        while !is_quorum(&voters, |it| reports.contains_key(it)) {
            reports.extend(asking.next().await?);
        }
        while let Ok(Some(report)) = timeout(STRAGGLER_WAIT, asking.next()).await {
            reports.extend(report);
        }
        self.table().adopt(mark, Source::Voter, |key| {
            time_left_ms(&voters, |voter| reports.get(voter)?.get(key).copied())
        });
        Some(())
    }

    async fn copy_from(&self, leader: Token) -> Option<()> {
        // A grant that this node applied after the copy would get its full time, however old it is.
        self.log().read_barrier(None, TIMEOUT).await.ok()?;
        let mark = self.table().mark();
        let report = self.fetch(leader, Source::Leader, mark.applied).await?;
        self.table().adopt(mark, Source::Leader, |key| {
            report.get(key).copied().unwrap_or(UNKNOWN_MS)
        });
        Some(())
    }

    async fn fetch(&self, from: Token, source: Source, applied: u64) -> Option<Report> {
        let mut report = Report::new();
        for _ in 0..PAGES_MAX {
            let after = report.keys().next_back().copied();
            let page: Page = self
                .send(
                    from,
                    Request::Deadlines {
                        source,
                        applied,
                        after,
                    },
                )
                .await?;
            let is_last = page.len() != PAGE_LEN;
            report.extend(page);
            if is_last {
                break;
            }
        }
        Some(report)
    }

    pub(super) async fn page(
        &self,
        source: Source,
        applied: u64,
        after: Option<Key>,
    ) -> Option<Page> {
        // Both nodes then mean the same lease by an id, and know the same voters.
        self.log().wait_applied(applied, TIMEOUT).await.ok()?;
        if source == Source::Voter {
            let table = self.table();
            return Some(if table.is_informed() {
                table.page(after)
            } else {
                Page::new()
            });
        }
        let term = self.own_term()?;
        self.confirm(term).await?;
        let table = self.table();
        table.has_collected(term).then(|| table.page(after))
    }
}

/// The longest time in any one quorum is long enough, because that quorum overlaps with the one that stored the last
/// renewal. This picks the quorum for which it is the shortest.
fn time_left_ms(voters: &[BTreeSet<Token>], reported: impl Fn(&Token) -> Option<i64>) -> i64 {
    let of_set = |set: &BTreeSet<Token>| {
        let mut times = Vec::from_iter(set.iter().filter_map(&reported));
        times.sort_unstable();
        times.get(set.len() / 2).copied().unwrap_or(UNKNOWN_MS)
    };
    voters.iter().map(of_set).max().unwrap_or(UNKNOWN_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_left_covers_every_renewal_that_a_quorum_may_have() {
        let left = |sets: &[&[u64]], times: &[i64]| {
            let sets = Vec::from_iter(
                sets.iter()
                    .map(|set| set.iter().copied().map(Token).collect()),
            );
            time_left_ms(&sets, |voter| times.get(voter.0 as usize).copied())
        };
        assert_eq!(left(&[&[0, 1, 2]], &[5, 9, 7]), 7);
        assert_eq!(left(&[&[0, 1, 2]], &[5, 9]), 9);
        assert_eq!(left(&[&[0, 1, 2]], &[5]), UNKNOWN_MS);
        assert_eq!(left(&[&[0, 1, 2, 3]], &[5, 6, 7, 8]), 7);
        assert_eq!(left(&[&[0, 1, 2], &[1, 2, 3]], &[5, 5, 9, 9]), 9);
    }
}
