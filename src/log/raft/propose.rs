//! Entries on their way into the log. Only the office writes. Entries that are
//! proposed together are handed to the engine back to back, so that they share an fsync.

#[cfg(test)]
mod tests;

use crate::engine::{Engine, Inner, wall_ms};
use crate::entry::{Body, ENTRY_LEN_MAX, Entry};
use crate::gate::lock;
use crate::machine::read;
use crate::raft::Types;
use crate::state::Outcome;
use openraft::alias::CommittedLeaderIdOf;
use openraft::errors::{ClientWriteError, ForwardReason};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use std::time::Duration;
use synod_wire::{Term, Token};
use tokio::time::{Instant, timeout_at};

/// A write that met an expired lease right after winning is tried again after this.
const LEASE_RETRY: Duration = Duration::from_millis(5);

/// So many entries are proposed together at most.
pub const PROPOSE_LEN_MAX: usize = 256;

/// A written entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Where it stands.
    pub index: u64,
    /// What applying it did.
    pub outcome: Outcome,
}

/// An entry was not written, or nobody knows.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// Somebody else leads. Nothing was written.
    #[error("this node is not the leader; it follows {leader:?}")]
    NotLeader {
        /// Whom the engine follows.
        leader: Option<Token>,
    },
    /// No quorum answers. Nothing was written.
    #[error("not written: {why}")]
    Unavailable {
        /// In words.
        why: String,
    },
    /// It may still be committed; look at the log before trying again.
    #[error("outcome unknown, it may still be committed: {why}")]
    Unknown {
        /// In words.
        why: String,
    },
}

/// What the engine will say about an entry that it was handed.
type Pending = openraft::alias::OneshotReceiverOf<Types, ClientWriteResult<Types>>;

/// The newest time that we gave to an entry, in the office that we hold. What an earlier one of ours wrote is in the log, or nowhere: a clock that was wrong
/// then says nothing now.
#[derive(Debug, Default)]
pub struct Stamp {
    office: Option<Term>,
    newest_ms: u64,
}

impl Stamp {
    /// Log order is time order: the next entry of this office is no earlier than this.
    fn earliest(&mut self, office: Option<Term>, log_time_ms: u64) -> u64 {
        if self.office != office {
            (self.office, self.newest_ms) = (office, 0);
        }
        self.newest_ms.max(log_time_ms)
    }
}

/// Why an entry was not written.
enum Unwritten {
    /// No quorum has acknowledged this leader recently, or yet: try again.
    Lease,
    /// For good.
    Final(ProposeError),
}

impl From<ProposeError> for Unwritten {
    fn from(why: ProposeError) -> Self {
        Self::Final(why)
    }
}

impl Engine {
    /// Entries in this log that the disk has not synced yet.
    pub fn entries_unsynced(&self) -> u64 {
        self.0.out.store.unsynced()
    }

    /// Writes an entry and waits until it is applied here.
    pub async fn propose(&self, body: Body, deadline: Duration) -> Result<Committed, ProposeError> {
        let mut results = self.propose_in_order(vec![body], deadline).await;
        results.pop().expect("one entry has one result")
    }

    /// Writes entries back to back and waits once for all of them. Those that are written stand in the log in this
    /// order (others may stand between them); each has its own result, in this order too.
    pub async fn propose_in_order(
        &self,
        bodies: Vec<Body>,
        deadline: Duration,
    ) -> Vec<Result<Committed, ProposeError>> {
        let until = Instant::now() + deadline;
        loop {
            let results = self.0.write_all(&bodies, until).await;
            let is_lease = |r: &Result<_, Unwritten>| matches!(r, Err(Unwritten::Lease));
            // only when nothing at all was written: else the order would break
            let again = !results.is_empty() && results.iter().all(is_lease);
            if again && Instant::now() + LEASE_RETRY < until {
                tokio::time::sleep(LEASE_RETRY).await;
                continue;
            }
            let told = |why| match why {
                Unwritten::Final(why) => why,
                Unwritten::Lease => unavailable("no quorum has responded recently"),
            };
            return results.into_iter().map(|r| r.map_err(told)).collect();
        }
    }
}

impl Inner {
    async fn write_all(
        &self,
        bodies: &[Body],
        until: Instant,
    ) -> Vec<Result<Committed, Unwritten>> {
        let handed_over = self.hand_over_all(bodies, until).await;
        let mut results = Vec::with_capacity(handed_over.len());
        for pending in handed_over {
            results.push(match pending {
                Ok(pending) => match timeout_at(until, pending).await {
                    Ok(Ok(answer)) => written(answer),
                    Ok(Err(_)) => Err(unknown("Raft stopped").into()),
                    Err(_) => Err(unknown("no quorum responded before the deadline").into()),
                },
                Err(why) => Err(why),
            });
        }
        results
    }

    /// Nobody else's entry gets an earlier time and a later place: the stamp is held until all are handed over.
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
                Err(unavailable(&format!(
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
        let not_leader = |leader| ProposeError::NotLeader { leader };
        self.in_office()
            .map_err(|_| not_leader(self.look().engine_leader))?;
        let leader = self
            .raft
            .as_leader()
            .map_err(|to| not_leader(to.leader_id.map(Token)))?;
        let office = lock(&self.out.office).map(|(term, _)| term);
        let earliest = stamp.earliest(office, read(&self.out.state).log_time_ms);
        let entry = Entry {
            time_ms: wall_ms().max(earliest),
            body: body.clone(),
        };
        let found = entry.encode().len();
        if found > ENTRY_LEN_MAX {
            return Err(unavailable(&format!(
                "a {} entry of {found} bytes, at most {ENTRY_LEN_MAX} are written",
                body.name()
            ))
            .into());
        }
        if !self.holds_lease() && self.leads() {
            return Err(Unwritten::Lease);
        }
        stamp.newest_ms = entry.time_ms;
        let office = leader.to_committed_leader_id();
        Ok(self.write_in(office, entry, until).await?)
    }

    /// Only in this office of the engine: one that was lost and won again meanwhile may have another log.
    async fn write_in(
        &self,
        office: CommittedLeaderIdOf<Types>,
        entry: Entry,
        until: Instant,
    ) -> Result<Pending, ProposeError> {
        let (responder, answer) = ProgressResponder::complete_only();
        let write = self
            .raft
            .write(entry)
            .with_leader(office)
            .responder(responder);
        match timeout_at(until, write).await {
            Ok(Ok(())) => Ok(answer),
            Ok(Err(why)) => Err(unavailable(&why.to_string())),
            Err(_) => Err(unknown("Raft accepted no more entries before the deadline")),
        }
    }
}

fn written(answer: ClientWriteResult<Types>) -> Result<Committed, Unwritten> {
    match answer {
        Ok(done) => Ok(Committed {
            index: done.log_id.index.saturating_add(1),
            outcome: done.data,
        }),
        Err(ClientWriteError::ForwardToLeader(to)) if to.reason == ForwardReason::LeaseExpired => {
            Err(Unwritten::Lease)
        }
        Err(ClientWriteError::ForwardToLeader(to)) => Err(ProposeError::NotLeader {
            leader: to.leader_id.map(Token),
        }
        .into()),
        Err(ClientWriteError::LogEntryDiscarded(to)) => {
            Err(unknown(&format!("the leader changed: {to}")).into())
        }
        Err(other) => Err(unavailable(&other.to_string()).into()),
    }
}

pub(crate) fn unknown(why: &str) -> ProposeError {
    ProposeError::Unknown {
        why: why.to_owned(),
    }
}

pub(crate) fn unavailable(why: &str) -> ProposeError {
    ProposeError::Unavailable {
        why: why.to_owned(),
    }
}
