//! Stamps entries with the leader's time and hands them to Raft. Entries that are proposed together share an fsync.

#[cfg(test)]
mod tests;

use super::error::{ProposeError, not_leader, unavailable, unknown};
use super::types::Types;
use super::{Inner, Log};
use crate::format::entry::Entry;
use crate::format::level::FeatureLevel;
use crate::format::types::log_index;
use crate::format::values;
use crate::machines::Responses;
use crate::runtime::wall_ms;
use crate::state::Outcome;
use crate::util::lock;
use futures_util::future::BoxFuture;
use openraft::alias::CommittedLeaderIdOf;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use std::sync::atomic::Ordering;
use std::time::Duration;
use synod_wire::Term;
use tokio::time::{Instant, timeout_at};

/// The pause before a write is retried that found no lease, as happens right after an election.
const LEASE_RETRY: Duration = Duration::from_millis(5);

/// The most entries that are proposed together.
pub const PROPOSE_LEN_MAX: usize = 256;

/// An entry that is committed and applied on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Committed<R> {
    /// Its index.
    pub index: u64,
    /// What applying it did.
    pub outcome: Outcome<R>,
}

/// The encoded body of an entry, or the reason why it has none.
type Body = Result<values::Body, String>;
type Results<E> = Vec<Result<Committed<Responses>, E>>;

/// The future result of an entry that was handed to Raft.
type Pending = openraft::alias::OneshotReceiverOf<Types, ClientWriteResult<Types>>;

/// The newest time that this leader has given an entry in its current term. It is reset for each term, so that a clock
/// which was wrong earlier has no effect beyond the entries that reached the log.
#[derive(Debug, Default)]
pub(super) struct Stamp {
    leadership: Option<Term>,
    newest_ms: u64,
}

impl Stamp {
    /// The earliest time for the next entry, so that times never decrease along the log.
    fn earliest(&mut self, leadership: Option<Term>, log_time_ms: u64) -> u64 {
        if self.leadership != leadership {
            (self.leadership, self.newest_ms) = (leadership, 0);
        }
        self.newest_ms.max(log_time_ms)
    }
}

/// Why an entry was not written.
enum Unwritten {
    /// No quorum has acknowledged this leader recently, or yet: try again.
    Lease,
    /// A retry would not help.
    Final(ProposeError),
}

impl From<ProposeError> for Unwritten {
    fn from(why: ProposeError) -> Self {
        Self::Final(why)
    }
}

impl Log {
    /// As [`crate::Handle::propose_in_order`].
    pub(crate) fn append(
        &self,
        bodies: Vec<Result<Vec<u8>, String>>,
        deadline: Duration,
    ) -> BoxFuture<'_, Results<ProposeError>> {
        let bodies = bodies.into_iter().map(|it| it.map(Into::into)).collect();
        self.0.out.delays_notice.store(false, Ordering::Relaxed);
        self.0.append(bodies, deadline, &|| true)
    }
}

impl Inner {
    /// Writes entries in order. Without a lease it tries again, until the deadline and while `may_retry` allows it.
    pub(super) fn append<'a>(
        &'a self,
        bodies: Vec<Body>,
        deadline: Duration,
        may_retry: &'a (dyn Fn() -> bool + Sync),
    ) -> BoxFuture<'a, Results<ProposeError>> {
        Box::pin(async move {
            let until = Instant::now() + deadline;
            loop {
                let results = self.write_all(&bodies, until).await;
                let is_lease = |r: &Result<_, Unwritten>| matches!(r, Err(Unwritten::Lease));
                // Retry only if nothing was written, or the order would change.
                let again = !results.is_empty() && results.iter().all(is_lease);
                if again && Instant::now() + LEASE_RETRY < until {
                    tokio::time::sleep(LEASE_RETRY).await;
                    if may_retry() {
                        continue;
                    }
                }
                let told = |why| match why {
                    Unwritten::Final(why) => why,
                    Unwritten::Lease => unavailable("no quorum has responded recently"),
                };
                return results.into_iter().map(|r| r.map_err(told)).collect();
            }
        })
    }

    pub(super) fn not_leader(&self) -> ProposeError {
        let leader = self.raft.metrics().borrow_watched().current_leader;
        not_leader(leader)
    }

    async fn write_all(&self, bodies: &[Body], until: Instant) -> Results<Unwritten> {
        let handed_over = self.hand_over_all(bodies, until).await;
        let mut results = Vec::with_capacity(handed_over.len());
        for pending in handed_over {
            results.push(match pending {
                Ok(pending) => match timeout_at(until, pending).await {
                    Ok(Ok(answer)) => written(answer).inspect(|it| self.check_written(it.index)),
                    Ok(Err(_)) => Err(unknown("Raft stopped").into()),
                    Err(_) => Err(unknown("no quorum responded before the deadline").into()),
                },
                Err(why) => Err(why),
            });
        }
        results
    }

    /// Holds the stamp until Raft has all entries, so that no entry with an earlier time gets a later index.
    async fn hand_over_all(
        &self,
        bodies: &[Body],
        until: Instant,
    ) -> Vec<Result<Pending, Unwritten>> {
        let Ok(mut stamp) = timeout_at(until, self.stamp.lock()).await else {
            let late =
                || Err(unavailable("the write waited behind others until the deadline").into());
            return bodies.iter().map(|_| late()).collect();
        };
        let mut handed_over = Vec::with_capacity(bodies.len());
        for (place, body) in bodies.iter().enumerate() {
            handed_over.push(if place < PROPOSE_LEN_MAX {
                self.hand_over(&mut stamp, body, until).await
            } else {
                Err(unavailable(format!(
                    "at most {PROPOSE_LEN_MAX} entries are proposed together, found {}",
                    bodies.len()
                ))
                .into())
            });
        }
        handed_over
    }

    async fn hand_over(
        &self,
        stamp: &mut Stamp,
        body: &Body,
        until: Instant,
    ) -> Result<Pending, Unwritten> {
        self.ensure_elected().map_err(|_| self.not_leader())?;
        let leader = self.raft.as_leader();
        let leader = leader.map_err(|to| not_leader(to.leader_id))?;
        let leadership = lock(&self.out.leadership).map(|(term, _)| term);
        let earliest = stamp.earliest(leadership, self.log_state(|state| state.log_time_ms));
        let body = body.as_ref().map_err(unavailable)?;
        let (time_ms, level) = (wall_ms().max(earliest), self.out.level());
        let entry = match level >= FeatureLevel::V4 {
            true => Entry::with_values(time_ms, body),
            false => Entry::new(time_ms, &body.bytes),
        };
        let (found, len_max) = (entry.as_bytes().len(), entry.len_max(level));
        if found > len_max {
            let why = format!("the entry has {found} bytes, at most {len_max} are written");
            return Err(unavailable(why).into());
        }
        if !self.holds_lease() && self.leads() {
            return Err(Unwritten::Lease);
        }
        stamp.newest_ms = entry.time_ms();
        let leadership = leader.to_committed_leader_id();
        Ok(self.write_in(leadership, entry, until).await?)
    }

    /// Writes only under this Raft leadership. If it was lost and won again meanwhile, the log may have changed.
    async fn write_in(
        &self,
        leadership: CommittedLeaderIdOf<Types>,
        entry: Entry,
        until: Instant,
    ) -> Result<Pending, ProposeError> {
        let (responder, answer) = ProgressResponder::complete_only();
        let write = self.raft.write(entry).with_leader(leadership);
        match timeout_at(until, write.responder(responder)).await {
            Ok(Ok(())) => Ok(answer),
            Ok(Err(why)) => Err(unavailable(why.to_string())),
            Err(_) => Err(unknown("Raft accepted no more entries before the deadline")),
        }
    }
}

fn written(answer: ClientWriteResult<Types>) -> Result<Committed<Responses>, Unwritten> {
    match answer {
        Ok(done) => Ok(Committed {
            index: log_index(Some(done.log_id)),
            outcome: done.data.outcome.expect("the applier sets it"),
        }),
        Err(ClientWriteError::ForwardToLeader(to)) if to.reason == ForwardReason::LeaseExpired => {
            Err(Unwritten::Lease)
        }
        Err(ClientWriteError::ForwardToLeader(to)) => Err(not_leader(to.leader_id).into()),
        Err(ClientWriteError::LogEntryDiscarded(to)) => {
            Err(unknown(format!("the leader changed: {to}")).into())
        }
        Err(other) => Err(unavailable(other.to_string()).into()),
    }
}
