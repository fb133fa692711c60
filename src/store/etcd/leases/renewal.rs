//! Serves keep-alives. A node sends them to the leader in batches, and the leader stores them in a quorum's memory.

use super::messages::{Key, Query, Request, Status};
use super::{LEADER_POLL, Lessor, TIMEOUT, is_quorum};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use std::collections::BTreeSet;

use synod_wire::Token;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

pub(super) const BATCH_LEN_MAX: usize = 4_096;

pub(super) type Waiting = (Query, oneshot::Sender<Status>);

impl Lessor {
    /// Waits for a leader's answer, however long that takes. Returns `None` if this node stops.
    pub(crate) async fn ask(&self, query: Query) -> Option<Status> {
        let (reply, status) = oneshot::channel();
        self.queue.send((query, reply)).await.ok()?;
        status.await.ok()
    }

    /// One batch is in flight while the next one fills.
    pub(super) async fn send_batches(&self, mut queue: mpsc::Receiver<Waiting>) {
        let mut batch = Vec::new();
        loop {
            if batch.is_empty() {
                batch.extend(queue.recv().await);
            }
            batch.extend(
                std::iter::from_fn(|| queue.try_recv().ok()).take(BATCH_LEN_MAX - batch.len()),
            );
            let sending = async {
                let leader = self.node.leader()?;
                let queries = batch.iter().map(|(query, _)| *query).collect();
                self.send::<Vec<Status>>(leader, Request::Queries(queries))
                    .await
            };
            match self.under_one_leader(sending).await.flatten() {
                Some(statuses) if statuses.len() == batch.len() => {
                    for ((_, reply), status) in batch.drain(..).zip(statuses) {
                        reply.send(status).ok();
                    }
                }
                Some(_) | None => {
                    sleep(LEADER_POLL).await;
                    batch.retain(|(_, reply)| !reply.is_closed());
                }
            }
        }
    }

    /// The leader's part. The confirmation follows the quorum's replies, so a successor asks those voters only later.
    pub(super) async fn answer(&self, queries: &[Query]) -> Option<Vec<Status>> {
        let term = self.own_term().filter(|_| queries.len() <= BATCH_LEN_MAX)?;
        let keys = Vec::from_iter(queries.iter().filter_map(|query| match query {
            Query::KeepAlive(key) => Some(*key),
            Query::TimeToLive(_) => None,
        }));
        let voters = {
            let mut table = self.table();
            if !table.has_collected(term) {
                // The collection could overwrite a renewal that has not reached the voters yet.
                self.wanted.notify_one();
                return None;
            }
            table.renew(&keys);
            table.voters.clone()
        };
        if !keys.is_empty() {
            self.replicate(keys, &voters).await?;
        }
        self.confirm(term).await?;
        let table = self.table();
        let statuses = || {
            self.log()
                .with_state(|state| queries.iter().map(|it| table.status(state, *it)).collect())
        };
        (table.voters == voters && table.has_collected(term)).then(statuses)
    }

    async fn replicate(&self, keys: Vec<Key>, voters: &[BTreeSet<Token>]) -> Option<()> {
        let request = postcard::to_stdvec(&Request::Renewed(keys)).ok()?;
        // A voter that is slower than the quorum may miss the request. The invariant allows that.
        let send = |&to: &Token| {
            self.log()
                .send_message(to, request.clone(), TIMEOUT)
                .map(move |reply| reply.map(|_| to))
        };
        let others = BTreeSet::from_iter(voters.iter().flatten().filter(|it| **it != self.token));
        let mut replies: FuturesUnordered<_> = others.into_iter().map(send).collect();
        let mut stored = BTreeSet::from([self.token]);
        while !is_quorum(voters, |it| stored.contains(it)) {
            stored.extend(replies.next().await?);
        }
        Some(())
    }
}
