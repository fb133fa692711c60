//! Linearizable reads. A quorum confirms the leader, and the node applies the leader's commit index before it reads.
//! This uses ReadIndex and never a lease, because a host can stop the clock. Reads that arrive during a confirmation
//! share the next one. A follower whose leader is far away begins that one before the previous one has ended.

use super::error::{ProposeError, not_leader, unavailable};
use super::in_order::InOrder;
use super::{Inner, Log};
use crate::format::rpc::{Response, Rpc, TRACED_MAX};
use crate::util::lock;
use futures_util::future::BoxFuture;
use openraft::errors::{LinearizableReadError, RaftError};
use openraft::{LinearizerOption, ReadPolicy};
use std::sync::{Mutex, Weak};
use std::time::Duration;
use synod_wire::TraceContext;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

/// A follower stops waiting for a leader that has sent no append for this long.
const LEADER_SILENCE_MAX: Duration = Duration::from_secs(1);

const LEADER_POLL: Duration = Duration::from_millis(100);

/// A follower's next confirmation waits at most this long for the previous one. A near leader answers sooner.
const OVERLAP_AFTER: Duration = Duration::from_millis(4);
/// A follower's confirmations in flight.
const RUNNING_MAX: usize = 16;

/// The newest confirmations, and the next one.
#[derive(Default)]
pub(crate) struct Confirmations {
    next: Mutex<Next>,
    /// Each waiting reader has a receiver.
    last: watch::Sender<Results>,
    /// Wakes [`confirm_all`].
    pub wake: watch::Sender<()>,
}

/// The newest success and the newest failure, each with its number. A failure must not replace a success whose readers
/// have not run yet.
#[derive(Default)]
struct Results {
    confirmed: Option<(u64, u64)>,
    failed: Option<(u64, ProposeError)>,
}

impl Results {
    fn record(&mut self, number: u64, result: Result<u64, ProposeError>) {
        match result {
            Ok(index) => self.confirmed = Some((number, index)),
            Err(why) => self.failed = Some((number, why)),
        }
    }

    /// The result for a reader that arrived when `asked` confirmations had begun.
    fn after(&self, asked: u64) -> Option<Result<u64, &ProposeError>> {
        match (&self.confirmed, &self.failed) {
            (Some((number, index)), _) if *number > asked => Some(Ok(*index)),
            (_, Some((number, why))) if *number > asked => Some(Err(why)),
            _ => None,
        }
    }
}

/// The confirmation that will serve a read which arrives now.
#[derive(Default)]
struct Next {
    /// The number of confirmations that have begun.
    begun: u64,
    /// The trace contexts of its readers, at most [`TRACED_MAX`].
    traced: Vec<TraceContext>,
    /// The longest timeout of its readers.
    timeout: Option<Duration>,
}

impl Confirmations {
    /// Registers a reader, and returns the number of confirmations that have begun. Only a later one serves it.
    fn ask(&self, traced: Option<TraceContext>, timeout: Duration) -> u64 {
        let mut next = lock(&self.next);
        if next.timeout.is_none() {
            self.wake.send_replace(());
        }
        next.timeout = next.timeout.max(Some(timeout));
        if next.traced.len() < TRACED_MAX {
            next.traced.extend(traced);
        }
        next.begun
    }

    /// Its number, and the trace contexts and the timeout of its readers.
    fn begin(&self) -> (u64, Vec<TraceContext>, Option<Duration>) {
        let mut next = lock(&self.next);
        next.begun += 1;
        (
            next.begun,
            std::mem::take(&mut next.traced),
            next.timeout.take(),
        )
    }
}

/// Runs the confirmations, and wakes all readers of one together. It ends when the log is dropped.
pub(super) async fn confirm_all(log: Weak<Inner>, mut wake: watch::Receiver<()>) {
    while wake.changed().await.is_ok() {
        // The other tasks that are ready add their reads first.
        tokio::task::yield_now().await;
        let Some(log) = log.upgrade() else { return };
        confirm_overlapping(&log, &mut wake).await;
    }
}

/// Runs the next confirmation, and those that begin before it ends. Their results are published in order.
async fn confirm_overlapping(log: &Inner, wake: &mut watch::Receiver<()>) {
    let (last, mut running) = (&log.confirmations.last, InOrder::new());
    loop {
        if let (number, traced, Some(deadline)) = log.confirmations.begin() {
            let confirming = timeout(deadline, log.confirm(traced, deadline));
            running.push((number, deadline), Box::pin(confirming));
        }
        let overlaps_at = Instant::now() + OVERLAP_AFTER;
        loop {
            if running.is_empty() {
                return;
            }
            // The leader would gain nothing, because openraft sends a peer one heartbeat at a time.
            let may_overlap = running.len() < RUNNING_MAX && log.ensure_elected().is_err();
            let is_due = async {
                sleep_until(overlaps_at).await;
                wake.changed().await
            };
            tokio::select! {
                biased;
                () = last.closed() => return,
                ((number, deadline), confirmed) = running.next() => {
                    let result = confirmed.unwrap_or_else(|_| Err(late(deadline)));
                    last.send_modify(|last| last.record(number, result));
                }
                Ok(()) = is_due, if may_overlap => break,
            }
        }
    }
}

fn late(deadline: Duration) -> ProposeError {
    let ms = deadline.as_millis();
    unavailable(format!("no quorum confirmed the leader within {ms} ms"))
}

impl Log {
    /// Waits until this node has applied every write that was acknowledged before the call, and returns the applied
    /// index. A follower asks the leader, which logs `traced`.
    pub async fn read_barrier(
        &self,
        traced: Option<TraceContext>,
        deadline: Duration,
    ) -> Result<u64, ProposeError> {
        let index = self.0.read_index(traced, deadline).await?;
        self.wait_applied(index, deadline).await
    }

    /// Waits until this node has applied `index`, and returns the applied index.
    pub async fn wait_applied(&self, index: u64, deadline: Duration) -> Result<u64, ProposeError> {
        let mut applied = self.0.out.applied.index.clone();
        let waited = timeout(deadline, applied.wait_for(|now| *now >= index)).await;
        match waited {
            Ok(Ok(now)) => Ok(*now),
            Ok(Err(_)) => Err(unavailable("Raft has stopped")),
            Err(_) => Err(unavailable(format!(
                "this node did not apply entry {index} within {} ms; it has applied entry {}",
                deadline.as_millis(),
                *self.0.out.applied.index.borrow()
            ))),
        }
    }
}

impl Inner {
    /// The index that a read has to wait for, confirmed by a quorum after this call began.
    pub(super) fn read_index(
        &self,
        traced: Option<TraceContext>,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<u64, ProposeError>> {
        Box::pin(async move {
            let mut last = self.confirmations.last.subscribe();
            let asked = self.confirmations.ask(traced, deadline);
            let confirming = last.wait_for(|last| last.after(asked).is_some());
            let last = timeout(deadline, confirming)
                .await
                .ok()
                .and_then(Result::ok);
            let result = last.as_ref().and_then(|last| last.after(asked));
            result.ok_or_else(|| late(deadline))?.map_err(Clone::clone)
        })
    }

    async fn confirm(
        &self,
        traced: Vec<TraceContext>,
        deadline: Duration,
    ) -> Result<u64, ProposeError> {
        if self.ensure_elected().is_ok() {
            return self.confirm_leadership().await;
        }
        let rpc = match traced.is_empty() {
            true => Rpc::Read,
            false => Rpc::ReadTraced(traced),
        };
        let answer = tokio::select! {
            biased;
            answer = self.out.call_leader(rpc, deadline) => answer.map_err(|why| unavailable(why.into_reason()))?,
            // The reads that wait behind this one can then ask the next leader.
            () = self.leader_lost() => return Err(unavailable("the leader stopped responding")),
        };
        match answer {
            Response::Read(index) => Ok(index),
            _ => Err(unavailable("the leader sent an unexpected response")),
        }
    }

    /// Returns when the current leader has gone silent or has been replaced.
    async fn leader_lost(&self) {
        let silent = async {
            loop {
                tokio::time::sleep(LEADER_SILENCE_MAX).await;
                if lock(&self.last_append).is_none_or(|at| at.elapsed() >= LEADER_SILENCE_MAX) {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            () = silent => {}
            () = self.leader_replaced() => {}
        }
    }

    /// Returns soon after the fence has named another leader.
    pub(super) async fn leader_replaced(&self) {
        let leader = || self.out.fence.read(|state| state.leader);
        let asked = leader();
        while leader().is_none_or(|it| Some(it) == asked) {
            tokio::time::sleep(LEADER_POLL).await;
        }
    }

    async fn confirm_leadership(&self) -> Result<u64, ProposeError> {
        let option = LinearizerOption::from(ReadPolicy::ReadIndex);
        let option = option.with_wait_timeout(self.out.two_rounds());
        match self.raft.ensure_linearizable(option).await {
            Ok(id) => Ok(id.index().saturating_add(1)),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(to))) => {
                Err(not_leader(to.leader_id))
            }
            Err(other) => Err(unavailable(other.to_string())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_failure_hides_no_success_and_an_earlier_success_serves_no_reader() {
        let mut results = Results::default();
        results.record(1, Ok(70));
        results.record(2, Err(late(LEADER_POLL)));
        assert!(matches!(results.after(0), Some(Ok(70))));
        assert!(matches!(results.after(1), Some(Err(_))));
        assert!(results.after(2).is_none());
    }

    #[test]
    fn a_trace_context_goes_with_the_confirmation_that_serves_its_reader() {
        let name = |number: usize| -> TraceContext {
            let text = format!("00-{number:032x}-00f067aa0ba902b7-01");
            text.parse().unwrap()
        };
        let confirmations = Confirmations::default();
        assert_eq!(confirmations.ask(Some(name(1)), LEADER_POLL), 0);
        assert_eq!(confirmations.ask(None, LEADER_POLL), 0);
        assert_eq!(confirmations.begin(), (1, vec![name(1)], Some(LEADER_POLL)));
        assert_eq!(
            confirmations.ask(Some(name(2)), LEADER_POLL),
            1,
            "too late for that one"
        );
        assert_eq!(confirmations.begin(), (2, vec![name(2)], Some(LEADER_POLL)));
        for number in 1..=2 * TRACED_MAX {
            confirmations.ask(Some(name(number)), LEADER_POLL);
        }
        assert_eq!(confirmations.begin().1.len(), TRACED_MAX);
        assert_eq!(confirmations.begin(), (4, Vec::new(), None));
    }
}
