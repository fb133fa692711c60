//! One run of a copy, for any storage format: it waits for the lease, takes over, and runs the program while it may.

use super::Replication;
use super::engine::{Engine, Running, Takeover};
use super::freezer::Freezer;
use super::hand_over;
use super::lease::{Found, Holder, Lease};
use super::process;
use super::session::Session;
use super::standbys::Standbys;
use super::status::{Phase, State};
use crate::failure::{Exit, Failure, say};
use crate::options::Options;
use crate::processes;
use crate::program::{self, Signals, StopRequests};
use std::cell::Cell;
use std::convert::Infallible;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};
use synod_volume::Standing;
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_millis(50);
const SUPERSEDED_INTERVAL: Duration = Duration::from_secs(1);
/// A shorter wait for the cluster is no outage, even if `--commit-timeout` is shorter.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
/// How long a holder that hands over tries to commit what its program has not synced.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
const UNANSWERED: &str = "guard stopped before the cluster answered its last check. Committed writes are kept, \
    but later ones may be lost, with any output that waited for them.";
const HANDED_OVER: &str = "this copy's bucket is stuck, so it hands over to a standby that can use it. Committed writes \
    and the cache are kept. Check --bucket and its credentials, and start this copy again to make it a standby.";

/// Runs work that precedes the program. A request to stop ends it, with that signal's exit code.
pub(crate) async fn interruptible<T>(
    session: &Session,
    signals: &mut Signals,
    work: impl Future<Output = Result<T, Failure>>,
) -> Result<ControlFlow<u8, T>, Failure> {
    let result = tokio::select! {
        biased;
        why = session.stopped() => Err(why),
        result = Box::pin(work) => result.map(ControlFlow::Continue),
        code = signals.stop() => Ok(ControlFlow::Break(code)),
    };
    if !matches!(result, Ok(ControlFlow::Continue(_))) {
        // Threads that work for the dropped future must end too.
        session.stop(Exit::Failed.with("guard has ended"));
    }
    result
}

/// Runs the program on the engine's directory, and returns its exit code.
pub(crate) async fn supervise(
    engine: &impl Engine,
    session: &Session,
    options: &Options,
    replication: &Replication,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let supervisor = Supervisor {
        options,
        replication,
        session,
        lease: Lease::new(session, replication.lease),
        standbys: Standbys::new(session, replication.publishes),
        successor: Cell::new(None),
    };
    let result = match interruptible(session, signals, supervisor.take_over(engine)).await {
        Ok(ControlFlow::Continue(running)) => {
            let result = Box::pin(supervisor.attend(&running, signals)).await;
            // No process may outlive the mount, because it would write to the disk beneath.
            session.stop(Exit::Failed.with("guard has ended"));
            drop(running);
            if let Some(gate) = &session.gate {
                gate.clean_up();
            }
            result
        }
        Ok(ControlFlow::Break(code)) => Ok(code),
        Err(why) => Err(why),
    };
    session.status.set_phase(Phase::Stopping);
    if let Some(successor) = supervisor.successor.get() {
        supervisor.lease.pass_to(successor).await;
    }
    tokio::join!(supervisor.lease.revoke(), supervisor.standbys.withdraw());
    result
}

struct Supervisor<'a> {
    options: &'a Options,
    replication: &'a Replication,
    session: &'a Session,
    lease: Lease<'a>,
    standbys: Standbys<'a>,
    /// The lease of the standby to which this copy hands over.
    successor: Cell<Option<i64>>,
}

impl Supervisor<'_> {
    async fn take_over<E: Engine>(&self, engine: &E) -> Result<E::Running, Failure> {
        let status = &self.session.status;
        let (mut holder, mut delay) = match self.replication.waits {
            true => (Holder::Respect, Duration::ZERO),
            false => (Holder::Replace, Duration::ZERO),
        };
        loop {
            let acquire = async {
                sleep(delay).await;
                self.lease.acquire(holder).await
            };
            tokio::select! {
                acquired = Box::pin(acquire) => acquired?,
                why = Box::pin(engine.follow()) => return Err(why),
                never = Box::pin(self.standbys.announce()) => match never {},
                never = Box::pin(hand_over::volunteer(self.session, &self.lease, engine)) => match never {},
            }
            status.set_phase(Phase::Starting);
            let standing = status.standing();
            let takeover = tokio::select! {
                takeover = Box::pin(engine.take_over()) => takeover?,
                successor = Box::pin(hand_over::find_successor(self.session, &self.lease)) => {
                    self.successor.set(Some(successor));
                    return Err(Exit::Forked.with(HANDED_OVER));
                }
                never = Box::pin(self.lease.keep()) => match never {},
            };
            if let Takeover::Mounted(running) = takeover {
                if let Standing::Unconfirmed(number) = standing {
                    status.change_lease(|lease, _| lease.confirmed(number));
                }
                return Ok(running);
            }
            self.lease.revoke().await;
            (holder, delay) = (Holder::Respect, self.replication.lease);
        }
    }

    async fn attend(&self, running: &impl Running, signals: &mut Signals) -> Result<u8, Failure> {
        self.session.outlast_refusals();
        let requests = signals.stop_requests();
        tokio::select! {
            biased;
            why = self.session.stopped() => Err(why),
            why = Box::pin(running.maintain()) => Err(why),
            Err(why) = Box::pin(self.confirm(running)) => Err(why),
            code = Box::pin(self.serve_or_hand_over(running, signals)) => code,
            why = self.watch(&requests) => Err(why),
            never = Box::pin(self.lease.keep()) => match never {},
            never = Box::pin(self.standbys.watch()) => match never {},
        }
    }

    /// Checks the counter whenever the lease leaves a doubt.
    async fn confirm(&self, running: &impl Running) -> Result<Infallible, Failure> {
        let (status, mut confirmed) = (&self.session.status, Found::Unknown);
        loop {
            match (status.standing(), self.lease.found()) {
                (Standing::Unconfirmed(number), _) => {
                    running.confirm().await?;
                    status.change_lease(|lease, _| lease.confirmed(number));
                }
                // Only the program can free the space, so the counter stands in for the lease.
                (_, found @ Found::NoRoom(sent_ms)) if found != confirmed => {
                    running.confirm().await?;
                    confirmed = found;
                    if matches!(self.lease.found(), Found::NoRoom(_)) {
                        status.change_lease(|lease, now_ms| {
                            lease.taken(sent_ms);
                            if let Standing::Unconfirmed(number) = lease.standing(now_ms) {
                                lease.confirmed(number);
                            }
                        });
                    }
                }
                (_, Found::Other) => {
                    running.is_superseded().await?;
                    sleep(SUPERSEDED_INTERVAL).await;
                }
                (_, Found::Unknown | Found::Own | Found::NoRoom(_)) => sleep(POLL).await,
            }
        }
    }

    async fn serve_or_hand_over(
        &self,
        running: &impl Running,
        signals: &mut Signals,
    ) -> Result<u8, Failure> {
        let successor = tokio::select! {
            code = Box::pin(self.serve(running, signals)) => return code,
            found = Box::pin(hand_over::find_successor(self.session, &self.lease)) => found,
        };
        // The program cannot stop by itself, because its calls wait.
        processes::kill_all();
        self.session.status.fail();
        self.successor.set(Some(successor));
        drop(timeout(HAND_OVER_TIMEOUT, running.finish()).await);
        Err(Exit::Forked.with(HANDED_OVER))
    }

    async fn serve(&self, running: &impl Running, signals: &mut Signals) -> Result<u8, Failure> {
        let (status, options) = (&self.session.status, self.options);
        while !status.may_run() {
            if let Ok(code) = timeout(POLL, signals.stop()).await {
                return Ok(code);
            }
        }
        let gate = self.session.gate.as_deref();
        let pid = process::spawn_keeper(options, gate)?;
        // It starts after the spawn, which would wait for ever for a child that is stopped before its `exec`.
        let freezer = Freezer::start(status)?;
        let (code, stop) = program::wait_for_program(pid, signals).await?;
        processes::kill_all();
        let finish = async {
            // The program's end and its code are output too.
            if let Some(gate) = gate
                && gate.barrier.settle().await.is_err()
            {
                return Err(self.session.stopped().await);
            }
            if code != 0 && stop.is_none() {
                status.fail();
                say(&format!("the program ended with code {code}"));
            }
            drop(freezer);
            running.finish().await
        };
        tokio::select! {
            finished = finish => finished?,
            () = sleep(options.commit_timeout) => return Err(Exit::NotCommitted.with(UNANSWERED)),
            _ = signals.stop() => return Err(Exit::NotCommitted.with(UNANSWERED)),
        }
        let Some(gate) = gate else {
            return Ok(code);
        };
        tokio::select! {
            () = gate.drain() => Ok(code),
            interrupted = signals.stop() => Ok(interrupted),
        }
    }

    /// Reports each freeze, and ends a run that cannot follow a request to stop. A program that can work gets all the
    /// time that it takes, because its caller decides when to kill it.
    async fn watch(&self, requests: &StopRequests) -> Failure {
        let (status, limit) = (&self.session.status, self.options.commit_timeout);
        let (mut was_frozen, mut asked_at, mut count) = (false, None, 0);
        loop {
            sleep(POLL).await;
            let state = status.state();
            let is_frozen = matches!(state, State::Frozen | State::Blocked(_));
            if state == State::Frozen && !was_frozen {
                say("this copy cannot show that it holds the lease, so its program is frozen");
            } else if !is_frozen && was_frozen && status.phase() == Phase::Running {
                say("the program runs again");
            }
            was_frozen = is_frozen;
            let is_new = std::mem::replace(&mut count, requests.count()) != count;
            if is_new && self.replication.application.is_some() {
                status.leave();
            }
            if is_new && is_frozen && asked_at.is_none() {
                say(&format!(
                    "the program is frozen, and gets the signal when it resumes. Guard waits up to {} s, or until a second signal",
                    limit.as_secs()
                ));
            }
            let is_overdue = asked_at.is_some_and(|at: Instant| at.elapsed() >= limit)
                && status.stalled_for() >= limit.max(OUTAGE_MIN);
            if is_overdue || (is_new && is_frozen && count > 1) {
                return Exit::NotCommitted.with(
                    "the program could not stop, because its volume is unavailable, so guard has killed it. \
                     Committed writes are kept.",
                );
            }
            if is_new {
                asked_at.get_or_insert_with(Instant::now);
            }
        }
    }
}
