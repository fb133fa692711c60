//! One call of a method: its metadata, and its reads and writes, which wait for a leader.

mod permissions;

pub(crate) use permissions::permitted;

use crate::admission::{Class, Ticket};
use crate::error::{Error, INTERNAL, NO_LEADER, NOT_READY, Result, STOPPED, TIMED_OUT};
use crate::node::Access;
use crate::pb::ResponseHeader;
use crate::scope::Scope;
use crate::shared::{Health, Shared};
use crate::store::Store;
use crate::transport::Protocol;
use axum::http::header::USER_AGENT;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use synod_kv::{Command, Kv, Response};
use synod_log::ProposeError;
use synod_log::runtime;
use tokio::time::{Instant, sleep, timeout_at};

/// The pause between attempts doubles from the first of these to the second.
const BACKOFF_MIN: Duration = Duration::from_millis(5);
const BACKOFF_MAX: Duration = Duration::from_millis(200);
/// A call waits this long for the node to catch up. Then the client is better off with another node.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

// A name that is given as text would be parsed for every request.
static HAS_LEADER: HeaderName = HeaderName::from_static("hasleader");
static GATEWAY_HAS_LEADER: HeaderName = HeaderName::from_static("grpc-metadata-hasleader");
static GRPC_TIMEOUT: HeaderName = HeaderName::from_static("grpc-timeout");

pub(crate) struct Call {
    pub shared: Arc<Shared>,
    pub access: Arc<dyn Access>,
    /// `None` for the shared keyspace.
    namespace: Option<Arc<Scope>>,
    pub protocol: Protocol,
    /// The response is a stream, or a login. Go's client logs in for each stream, and an error there ends the stream.
    pub serves_stream: bool,
    /// The client's deadline, from `grpc-timeout`.
    pub deadline: Option<Instant>,
    /// The client prefers an error to waiting for a leader (`hasleader`).
    pub requires_leader: bool,
    /// python-etcd3's `watch_once` fails on a response without events, and that client never resumes a watch by itself.
    pub rejects_progress: bool,
    pub ticket: Arc<Ticket>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consistency {
    Linearizable,
    Serializable,
}

/// Paces the attempts of one read or write.
struct Retries {
    until: Instant,
    pause: Duration,
}

impl Retries {
    fn within(timeout: Duration) -> Self {
        let (until, pause) = (Instant::now() + timeout, BACKOFF_MIN);
        Self { until, pause }
    }

    /// Returns `false` if there is no time for another attempt.
    async fn pause(&mut self) -> bool {
        if Instant::now() + self.pause >= self.until {
            return false;
        }
        sleep(self.pause).await;
        self.pause = BACKOFF_MAX.min(2 * self.pause);
        true
    }
}

impl Call {
    pub(crate) fn new(shared: Arc<Shared>, access: Arc<dyn Access>, request: &Parts) -> Self {
        let protocol = Protocol::of(&request.headers);
        let has_leader = request.headers.get(match protocol {
            Protocol::Grpc => &HAS_LEADER,
            Protocol::Json => &GATEWAY_HAS_LEADER,
        });
        Self {
            ticket: Ticket::new(
                Arc::clone(&shared.admission),
                access.app(),
                access
                    .connection()
                    .or_else(|| request.extensions.get().cloned()),
            ),
            namespace: access.app().map(|app| shared.apps.open(app)),
            shared,
            access,
            protocol,
            serves_stream: false,
            deadline: grpc_timeout(&request.headers).and_then(|it| Instant::now().checked_add(it)),
            requires_leader: has_leader.is_some_and(|value| value == "true"),
            rejects_progress: request
                .headers
                .get(USER_AGENT)
                .is_some_and(|it| it.as_bytes().starts_with(b"grpc-python/")),
        }
    }

    /// A call for work that goes on after the client has left.
    pub(crate) fn detached(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            access: Arc::clone(&self.access),
            namespace: self.namespace.clone(),
            protocol: self.protocol,
            serves_stream: false,
            deadline: None,
            requires_leader: false,
            rejects_progress: self.rejects_progress,
            ticket: Arc::clone(&self.ticket),
        }
    }

    pub(crate) fn scope(&self) -> &Scope {
        self.namespace.as_deref().unwrap_or(&self.shared.scope)
    }

    fn readable_store(&self) -> Option<Store<'_>> {
        Some(self.shared.readable_log()?.of(self.scope().app))
    }

    pub(crate) fn header(&self, revision: i64) -> Option<ResponseHeader> {
        self.shared.header(revision)
    }

    pub(crate) fn check_leader(&self) -> Result<()> {
        match self.requires_leader {
            true => self.leader_error().map_or(Ok(()), Err),
            false => Ok(()),
        }
    }

    /// Go's client repeats a call after "no leader", but gives up a stream for good. So a stream outlasts an ordinary
    /// election, even if it opens during one, and a node that is starting never claims that there is no leader.
    pub(crate) fn leader_error(&self) -> Option<Error> {
        if self.shared.readable_log().is_none() {
            return Some(NOT_READY);
        }
        let has_none = match self.serves_stream {
            true => self.shared.is_leaderless(),
            false => self.shared.working_leader().is_none(),
        };
        has_none.then_some(NO_LEADER)
    }

    /// The caller's store, once this node has caught up.
    pub(crate) async fn log(&self) -> Result<Store<'_>> {
        match self.readable_store() {
            Some(log) => Ok(log),
            // The box keeps the future of an ordinary call small.
            None => Box::pin(self.wait_for_log()).await,
        }
    }

    async fn wait_for_log(&self) -> Result<Store<'_>> {
        let mut retries = Retries::within(CATCH_UP_TIMEOUT);
        loop {
            match self.readable_store() {
                Some(log) => return Ok(log),
                None if retries.pause().await => {}
                None => return Err(NOT_READY),
            }
        }
    }

    /// Replicates a command. It is sent again only if it was certainly not written.
    pub(crate) async fn write(&self, command: Command) -> Result<Response> {
        command.check()?;
        let log = self.log().await?;
        let command = self.attribute(log, command).await?;
        let mut retries = Retries::within(self.shared.settings.request_timeout);
        loop {
            // The clone shares the keys and values.
            match log.submit(command.clone()).await {
                Ok(response) => return Ok(self.acknowledge(response?)),
                Err(ProposeError::Unknown { why }) => {
                    tracing::debug!(why, "the outcome of an etcd write is unknown");
                    self.shared.proposals_failed.add(1);
                    return Err(TIMED_OUT);
                }
                Err(why) => self
                    .retry(&mut retries, why)
                    .await
                    .inspect_err(|_| self.shared.proposals_failed.add(1))?,
            }
        }
    }

    fn acknowledge(&self, response: Response) -> Response {
        self.ticket.mark_written();
        let revision = match &response {
            Response::Put(put) => put.revision,
            Response::Delete(delete) => delete.revision,
            Response::Txn(txn) => txn.revision,
            Response::Done { revision } => *revision,
            _ => return response,
        };
        let acknowledged = &self.scope().acknowledged;
        acknowledged.fetch_max(revision, Ordering::Relaxed);
        response
    }

    async fn retry(&self, retries: &mut Retries, why: ProposeError) -> Result<()> {
        if self.shared.health.borrow().is_stopping {
            return Err(STOPPED);
        }
        if let Some(reason) = why.pause_reason() {
            return Err(Error::paused(reason));
        }
        self.check_leader()?;
        if retries.pause().await {
            return Ok(());
        }
        tracing::debug!(%why, "an etcd request found no leader that could serve it");
        Err(self.leader_error().unwrap_or(TIMED_OUT))
    }

    /// The caller's store, once its local state is fresh enough for a read.
    pub(crate) async fn read(&self, consistency: Consistency) -> Result<Store<'_>> {
        let log = self.log().await?;
        match consistency {
            Consistency::Linearizable => self.barrier(log).await?,
            Consistency::Serializable => self.apply_own_writes(log).await,
        }
        Ok(log)
    }

    async fn barrier(&self, log: Store<'_>) -> Result<()> {
        let mut left = self.shared.settings.request_timeout;
        let mut retries = Retries::within(left);
        while let Err(why) = log.read_barrier(None, left).await {
            self.retry(&mut retries, why).await?;
            left = retries.until.saturating_duration_since(Instant::now());
        }
        Ok(())
    }

    /// An etcd member applies a write before it responds, so even its local reads see that write.
    async fn apply_own_writes(&self, log: Store<'_>) {
        let acknowledged = &self.scope().acknowledged;
        let revision = acknowledged.load(Ordering::Relaxed);
        let applied = wait_until(log, CATCH_UP_TIMEOUT, |kv| kv.revision() >= revision);
        if applied.await.is_err() {
            // The node is cut off, and local reads have to stay available.
            (acknowledged.compare_exchange(revision, 0, Ordering::Relaxed, Ordering::Relaxed)).ok();
        }
    }

    /// Runs a long read on a copy of the store, so that it holds up neither apply nor other tasks.
    pub(crate) async fn scan<R: Send + 'static>(
        &self,
        log: Store<'_>,
        read: impl FnOnce(&Kv) -> R + Send + 'static,
    ) -> Result<R> {
        let turn = self
            .shared
            .admission
            .scans
            .take(self.ticket.caller, Class::Small, 1)
            .await;
        // The thread keeps the turn and the call's memory, even if the client leaves.
        let (kv, held) = (log.read_local(Kv::clone), (turn, Arc::clone(&self.ticket)));
        let scanning = runtime::spawn_blocking(move || (read(&kv), held));
        Ok(scanning.await.map_err(|_| INTERNAL)?.0)
    }

    /// Runs work that has no end of its own, until the deadline or until the node can no longer serve it.
    pub(crate) async fn until_interrupted<T>(
        &self,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let mut health = self.shared.health.subscribe();
        let interrupted = async {
            let found = health.wait_for(|it| self.interruption(*it).is_some()).await;
            let why = found.ok().and_then(|it| self.interruption(*it));
            Err(why.unwrap_or(STOPPED))
        };
        tokio::select! {
            biased;
            why = within(self.deadline, interrupted) => why,
            result = work => result,
        }
    }

    fn interruption(&self, health: Health) -> Option<Error> {
        match health {
            _ if health.is_stopping => Some(STOPPED),
            _ if health.is_unreadable && self.shared.readable_log().is_none() => Some(NOT_READY),
            _ if health.is_leaderless && self.requires_leader => Some(NO_LEADER),
            _ => None,
        }
    }
}

/// Applies the client's deadline, if there is one.
pub(crate) async fn within<T>(
    deadline: Option<Instant>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    match deadline {
        Some(deadline) => timeout_at(deadline, work).await.unwrap_or(Err(TIMED_OUT)),
        None => work.await,
    }
}

/// Waits until the local state satisfies a condition.
pub(crate) async fn wait_until(
    log: Store<'_>,
    timeout: Duration,
    holds: impl Fn(&Kv) -> bool,
) -> Result<()> {
    let until = Instant::now() + timeout;
    while let Some(applied) = log.read_with_log(|kv, log| (!holds(kv)).then_some(log.applied_index))
    {
        let left = until.checked_duration_since(Instant::now());
        let next = log.wait_applied(applied + 1, left.ok_or(TIMED_OUT)?).await;
        next.map_err(|_| TIMED_OUT)?;
    }
    Ok(())
}

/// A number and a unit, as "gRPC over HTTP2" specifies.
fn grpc_timeout(headers: &HeaderMap) -> Option<Duration> {
    let (unit, digits) = headers.get(&GRPC_TIMEOUT)?.as_bytes().split_last()?;
    let unit = match unit {
        b'H' => Duration::from_secs(3600),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(str::from_utf8(digits).ok()?.parse().ok()?)
}
