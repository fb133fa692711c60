//! One run of a copy. It carries out the takeover and the hand-over, and runs the program in between.

use super::driver::{Driver, Order};
use super::freezer::Freezer;
use super::process::{self, WaitingRunner};
use super::requests::Requests;
use super::standbys::Standbys;
use crate::application;
use crate::copy::Replication;
use crate::copy::session::Session;
use crate::copy::status::Phase;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::processes;
use crate::program::{self, Signals, StopRequests};
use crate::volume::{Engine, Mounted};
use std::ops::ControlFlow;
use std::process::Stdio;
use std::time::{Duration, Instant};
use synod_agent::Agent;
use synod_api::types::CopyState;
use synod_volume::failover::Event;
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_millis(50);
/// A shorter wait for the cluster is no outage, even if `--commit-timeout` is shorter.
const OUTAGE_MIN: Duration = Duration::from_secs(2);
/// How long a holder that hands over tries to commit what its program has not synced.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(5);
const UNANSWERED: &str = "guard stopped before the cluster answered its last check. Committed writes are kept, \
    but later ones may be lost, with any output that waited for them.";
const HANDED_OVER: &str = "this copy's bucket is stuck, so it hands over to a standby that can use it. Committed writes \
    and the cache are kept. Check --bucket and its credentials, and start this copy again to make it a standby.";

/// Runs work that precedes the program. A request to stop ends it, with that signal's exit code.
pub(super) async fn interruptible<T>(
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

/// Runs the program on the volume, and returns its exit code.
pub(super) async fn supervise(
    engine: &Engine,
    session: &Session,
    options: &Options,
    replication: &Replication,
    signals: &mut Signals,
) -> Result<u8, Failure> {
    let requests = Requests::new(session, replication.lease);
    let mut driver = Driver::new(&requests, engine, replication);
    let (mut runner, mut compose_hash) = (None, None);
    if replication.application().is_some() {
        let info = async { anyhow::Ok(Agent::new(&options.socket)?.info().await?) };
        compose_hash = Some(info.await?.compose_hash);
        runner = Some(WaitingRunner::spawn(options, session.gate.as_deref())?);
    }
    let supervisor = Supervisor {
        runner,
        compose_hash,
        options,
        replication,
        session,
        standbys: Standbys::new(session, replication.publishes),
    };
    let takeover = supervisor.take_over(engine, &mut driver);
    let result = match interruptible(session, signals, takeover).await {
        Ok(ControlFlow::Continue(mounted)) => {
            let result = Box::pin(supervisor.attend(&mounted, &mut driver, signals)).await;
            // No process may outlive the mount, because it would write to the disk beneath.
            session.stop(Exit::Failed.with("guard has ended"));
            drop(mounted);
            result
        }
        Ok(ControlFlow::Break(code)) => Ok(code),
        Err(why) => Err(why),
    };
    if let Some(gate) = &session.gate {
        gate.clean_up();
    }
    session.status.set_phase(Phase::Stopping);
    tokio::join!(driver.stop(), supervisor.standbys.withdraw());
    result
}

struct Supervisor<'a> {
    options: &'a Options,
    replication: &'a Replication,
    session: &'a Session,
    standbys: Standbys<'a>,
    runner: Option<WaitingRunner>,
    /// The version of a whole application.
    compose_hash: Option<[u8; 32]>,
}

impl Supervisor<'_> {
    async fn take_over(
        &self,
        engine: &Engine,
        driver: &mut Driver<'_>,
    ) -> Result<Mounted, Failure> {
        loop {
            let order = tokio::select! {
                order = Box::pin(driver.next_order(None)) => order?,
                why = Box::pin(engine.follow()) => return Err(why),
                Some(why) = async { Some(self.runner.as_ref()?.failure().await) } => return Err(why),
                never = Box::pin(self.standbys.announce()) => match never {},
            };
            assert!(order == Order::TakeOver, "only a holder hands over");
            self.session.status.set_phase(Phase::Starting);
            let mounted = tokio::select! {
                mounted = Box::pin(engine.take_over()) => mounted?,
                order = Box::pin(driver.next_order(None)) => {
                    return order.and(Err(Exit::Forked.with(HANDED_OVER)));
                }
            };
            match mounted {
                Some(mounted) => {
                    driver.send(Event::Mounted, Some(&mounted));
                    return Ok(mounted);
                }
                None => driver.send(Event::Refused, None),
            }
        }
    }

    async fn attend(
        &self,
        mounted: &Mounted,
        driver: &mut Driver<'_>,
        signals: &mut Signals,
    ) -> Result<u8, Failure> {
        self.session.outlast_refusals();
        let requests = signals.stop_requests();
        tokio::select! {
            biased;
            why = self.session.stopped() => Err(why),
            code = Box::pin(self.serve_or_hand_over(mounted, driver, signals)) => code,
            why = self.watch(&requests) => Err(why),
            never = Box::pin(self.standbys.watch()) => match never {},
        }
    }

    async fn serve_or_hand_over(
        &self,
        mounted: &Mounted,
        driver: &mut Driver<'_>,
        signals: &mut Signals,
    ) -> Result<u8, Failure> {
        let order = tokio::select! {
            code = Box::pin(self.serve(mounted, signals)) => return code,
            order = Box::pin(driver.next_order(Some(mounted))) => order?,
        };
        assert!(order == Order::HandOver, "a copy takes over only once");
        // The program cannot stop by itself, because its calls wait.
        processes::kill_all();
        self.session.status.fail();
        tokio::select! {
            _ = timeout(HAND_OVER_TIMEOUT, mounted.finish()) => {}
            // The machine keeps the lease meanwhile.
            _ = Box::pin(driver.next_order(Some(mounted))) => {}
        }
        Err(Exit::Forked.with(HANDED_OVER))
    }

    /// An application starts on another version's data only once a snapshot of that is committed.
    fn is_version_admitted(&self, mounted: &Mounted) -> std::io::Result<bool> {
        if self.compose_hash.is_none_or(|it| mounted.admit_version(it)) {
            return Ok(true);
        }
        let is_stuck = self.session.status.warning().is_some();
        application::report_snapshot(is_stuck).map(|()| false)
    }

    async fn serve(&self, mounted: &Mounted, signals: &mut Signals) -> Result<u8, Failure> {
        let (status, options) = (&self.session.status, self.options);
        while !(status.may_run() && self.is_version_admitted(mounted)?) {
            if let Ok(code) = timeout(POLL, signals.stop()).await {
                return Ok(code);
            }
        }
        let gate = self.session.gate.as_deref();
        let pid = match &self.runner {
            Some(runner) => runner.pid,
            None => process::spawn_keeper(options, gate, Stdio::inherit())?,
        };
        // It starts after the spawn, which would wait for ever for a child that is stopped before its `exec`.
        let freezer = Freezer::start(status)?;
        self.runner.iter().for_each(WaitingRunner::release);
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
                tracing::info!("the program ended with code {code}");
            }
            drop(freezer);
            mounted.finish().await;
            Ok(())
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
            let is_frozen = matches!(state, CopyState::Frozen | CopyState::Blocked);
            if state == CopyState::Frozen && !was_frozen {
                tracing::info!(
                    "this copy cannot show that it holds the lease, so its program is frozen"
                );
            } else if !is_frozen && was_frozen && status.phase() == Phase::Running {
                tracing::info!("the program runs again");
            }
            was_frozen = is_frozen;
            let is_new = std::mem::replace(&mut count, requests.count()) != count;
            if is_new && self.replication.application().is_some() {
                status.leave();
            }
            if is_new && is_frozen && asked_at.is_none() {
                tracing::info!(
                    "the program is frozen, and gets the signal when it resumes. Guard waits up to {} s, or until a second signal",
                    limit.as_secs()
                );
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
